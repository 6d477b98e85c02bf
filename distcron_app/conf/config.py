"""Access to the current settings. They are read lazily, so that ``override_settings`` works."""

import functools
import sys
from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.signals import setting_changed

from distcron_app.conf.defaults import Config
from distcron_app.conf.environments import CopiedWork, Environment
from distcron_app.conf.parser import parse_settings
from distcron_app.errors import ConfigurationError

_copied: CopiedWork | None = None


@functools.lru_cache(maxsize=1)
def get_config() -> Config:
    """Return the current settings. Raise ConfigurationError for the first invalid one."""
    config, errors = parse_settings(_raw_settings())
    if errors:
        raise errors[0]
    return config


def get_valid_config() -> Config:
    """Return the settings, or the defaults if a value is invalid, without raising an error.

    This is for pages that must work in order to report the invalid settings.
    """
    try:
        return get_config()
    except ConfigurationError:
        return parse_settings(_raw_settings())[0]


def current_environment() -> Environment:
    """Return this process's environment, which decides the schedules that it runs."""
    config = get_valid_config()
    environment = Environment.labelled(config.environment, config.default_environments)
    return environment._replace(copied=_copied) if _copied else environment


def hold_copied_work(copied: CopiedWork | None) -> None:
    """Leave this work out of the process's environment from now on."""
    global _copied
    _copied = copied


def get_setting(key: str) -> Any:
    """Return one setting even if others are invalid, for code that runs before the checks.

    If the setting itself is invalid, return its default; the checks report the error.
    """
    given = _raw_settings()
    only = {key: given[key]} if isinstance(given, Mapping) and key in given else {}
    return getattr(parse_settings(only)[0], key.lower())


def is_set(key: str) -> bool:
    """Return whether the project has chosen a setting's value, even if that is the default."""
    given = _raw_settings()
    return isinstance(given, Mapping) and key in given


def is_testing() -> bool:
    """Return whether a test runner has set up Django's test environment."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def setting_errors(given: Mapping[str, Any] | None = None) -> list[ConfigurationError]:
    """Return all errors in ``settings.DISTCRON``, or in ``given``."""
    return parse_settings(_raw_settings() if given is None else given)[1]


def forget_config() -> None:
    """Read the settings again when they are next needed."""
    get_config.cache_clear()


def _raw_settings() -> Mapping[str, Any]:
    return getattr(settings, "DISTCRON", {})


def _on_setting_changed(*, setting: str, **_kwargs: object) -> None:
    if setting in ("DISTCRON", "CACHES", "DATABASE_ROUTERS", "ADMINS", "DEBUG"):
        forget_config()


setting_changed.connect(_on_setting_changed)
