"""Validate the ``DISTCRON`` dict and convert it to a ``Config``."""

import dataclasses
from collections.abc import Callable, Iterator, Mapping
from email.utils import getaddresses
from typing import Any, get_args

from django.conf import settings
from django.utils.translation import gettext as _

from distcron_app.conf.channels import clean_channels, clean_events, is_email_address
from distcron_app.conf.defaults import Config
from distcron_app.conf.suggestions import unknown_setting_hint
from distcron_app.conf.validators import (
    clean_environments,
    clean_levels,
    clean_networks,
    clean_ping_urls,
    clean_queues,
    clean_redis_url,
    clean_strings,
    clean_url,
    reject_url_as_alias,
)
from distcron_app.errors import ConfigurationError

_CHOICES = {
    "LOCK_BACKEND": ("auto", "redis", "file", "memory", "none"),
    "WORKER_START_METHOD": ("auto", "fork", "spawn", "fresh"),
    "ENVIRONMENT_COLOR": ("grey", "red", "amber", "green", "blue"),
}


_FIELDS = {field.name.upper(): field for field in dataclasses.fields(Config)}
# The minimum and maximum of each numeric setting, in the setting's own unit.
_RANGES: dict[str, tuple[float, float]] = {
    "LOCK_TTL_SECONDS": (1, 3600),
    "NODE_LEASE_SECONDS": (1, 3600),
    "HEARTBEAT_SECONDS": (0.1, 1200),
    "MISFIRE_GRACE_SECONDS": (1, 86_400),
    "TRIGGER_INTERVAL_SECONDS": (0, 86_400),
    "PROCESSES": (1, 256),
    "TASK_PROCESSES": (1, 256),
    "THREADS": (1, 256),
    "ASYNC_CONCURRENCY": (1, 10_000),
    "CELERY_RESEND_SECONDS": (10, 604_800),
    "TASK_RESULT_SECONDS": (10, 2_592_000),
    "RESERVED_SLOTS": (0, 65_535),
    "RESERVED_PRIORITY": (-100, 100),
    "MAX_RETIRED_NODES": (1, 100),
    "WORKER_MAX_RUNS": (0, 1_000_000_000),
    "WORKER_MAX_MEMORY_MB": (0, 1_048_576),
    "CONNECTION_IDLE_SECONDS": (0, 60),
    "DRAIN_SECONDS": (0, 86_400),
    "BATCH_SIZE": (1, 10_000),
    "POLL_SECONDS": (0.05, 60),
    "OUTPUT_LIMIT_BYTES": (0, 64 * 1024 * 1024),
    "KEEP_DAYS": (0, 36_500),
    "KEEP_FAILED_DAYS": (0, 36_500),
    "KEEP_ONE_OFF_DAYS": (0, 36_500),
    "KEEP_SUCCEEDED": (0, 10_000_000),
    "KEEP_FAILED": (0, 10_000_000),
    "QUORUM_RETRIES": (0, 20),
    "QUORUM_RETRY_DELAY_MS": (1, 5000),
    "METRICS_SCHEDULES": (0, 2000),
    "NOTIFY_REMIND_HOURS": (1, 168),
    "NOTIFY_GATHER_SECONDS": (0, 3600),
    "BLOCKED_AFTER_SKIPS": (0, 1000),
    "PING_SECONDS": (1, 3600),
}
_CLEANERS: dict[str, Callable[[str, Any], Any]] = {
    "LOCK_LEVELS": clean_levels,
    "NOTIFY_CHANNELS": clean_channels,
    "NOTIFY_ON": clean_events,
    "REDIS_URL": clean_redis_url,
    "PING_URL": lambda key, value: clean_url(key, value, is_secret=True) if value else "",
    "PING_SCHEDULES": clean_ping_urls,
    "SITE_URL": lambda key, value: clean_url(key, value).rstrip("/") if value else "",
    "QUEUES": lambda key, value: clean_queues(clean_strings(key, value), key=key),
    "CELERY_QUEUES": lambda key, value: clean_queues(clean_strings(key, value), key=key),
    "DEFAULT_ENVIRONMENTS": clean_environments,
    "METRICS_CLIENTS": lambda key, value: clean_networks(key, clean_strings(key, value)),
}
_MIN_TOKEN_LENGTH = 16
_MAX_RELEASE_LENGTH = 100


def parse_settings(given: object) -> tuple[Config, list[ConfigurationError]]:
    """Return the parsed settings and all errors. If any value is invalid, use the defaults."""
    if not isinstance(given, Mapping):
        problem = ConfigurationError(
            "*",
            _("must be a dict, got %s.") % type(given).__name__,
            _("Use DISTCRON = {...}."),
        )
        return Config(), [problem]
    # Imported here because declaring a job must not load the database layer.
    from distcron_app.database.connection import db_alias

    values: dict[str, Any] = {"lock_database": db_alias(), "notify": _default_recipients()}
    errors: list[ConfigurationError] = []
    for key, value in given.items():
        try:
            values[str(key).lower()] = _clean(str(key), value)
        except ConfigurationError as error:
            errors.append(error)
    config = Config(**values) if not errors else Config()
    errors.extend(consistency_errors(config))
    return config, errors


def _default_recipients() -> tuple[str, ...]:
    """Return the addresses in ADMINS, or none with DEBUG, like Django's own error emails."""
    if settings.DEBUG:
        return ()
    # Django still accepts a (name, address) pair in place of an address.
    admins = settings.ADMINS or ()
    entries = [str(each[-1] if isinstance(each, tuple | list) else each) for each in admins]
    addresses = (address for each in entries for _name, address in getaddresses([each]))
    return tuple(dict.fromkeys(filter(is_email_address, addresses)))


def _clean(key: str, value: Any) -> Any:
    if key not in _FIELDS:
        fix = unknown_setting_hint(key, _FIELDS)
        raise ConfigurationError(key, _("is not a known setting."), fix)
    if key in ("REDIS_ALIAS", "QUORUM_ALIASES"):
        reject_url_as_alias(key, value)
    if key in _CLEANERS:
        return _CLEANERS[key](key, value)
    is_list = isinstance(_FIELDS[key].default, tuple)
    return clean_strings(key, value) if is_list else _clean_scalar(key, value)


def _clean_scalar(key: str, value: Any) -> Any:
    default = _FIELDS[key].default
    if value is None and default is None:
        return None
    kind = (get_args(_FIELDS[key].type) or [type(default)])[0]
    accepted: tuple[type, ...] = (int, float) if kind is float else (kind,)
    # bool is a subclass of int, but True is not a valid number here.
    if not isinstance(value, accepted) or isinstance(value, bool) != isinstance(default, bool):
        raise ConfigurationError(
            key,
            _("must be %(type)s, got %(value)r (%(given)s).")
            % {"type": accepted[-1].__name__, "value": value, "given": type(value).__name__},
            _("The default is %r.") % (default,),
        )
    if value not in _CHOICES.get(key, (value,)):
        raise ConfigurationError(
            key,
            _("%r is not a valid value.") % value,
            _("Choose one of %s.") % ", ".join(_CHOICES[key]),
        )
    low, high = _RANGES.get(key, (None, None))
    number: Any = value
    if low is not None and high is not None and not low <= number <= high:
        raise ConfigurationError(
            key,
            _("must be between %(low)g and %(high)g, got %(value)r.")
            % {"value": value, "low": low, "high": high},
            _("The default is %r.") % (default,),
        )
    return value


def consistency_errors(config: Config) -> Iterator[ConfigurationError]:
    """Yield the errors that involve several settings, or that have rules of their own."""
    if config.reserved_slots >= config.slots:
        yield ConfigurationError(
            "RESERVED_SLOTS",
            _("reserving %(reserved)d of %(slots)d slots leaves none for other runs.")
            % {"reserved": config.reserved_slots, "slots": config.slots},
            _("Reserve fewer slots, or increase PROCESSES."),
        )
    if config.heartbeat_seconds * 2 > config.node_lease_seconds:
        yield ConfigurationError(
            "HEARTBEAT_SECONDS",
            _(
                "%(heartbeat)g s leaves no time to retry a heartbeat within "
                "NODE_LEASE_SECONDS (%(lease)g s)."
            )
            % {"heartbeat": config.heartbeat_seconds, "lease": config.node_lease_seconds},
            _("Set it to at most half of NODE_LEASE_SECONDS."),
        )
    unknown = [name for name in config.notify if name not in config.channels]
    if unknown := [name for name in unknown if not is_email_address(name)]:
        yield ConfigurationError(
            "NOTIFY",
            _("%r is neither a channel nor an email address.") % unknown[0],
            _("Channels in NOTIFY_CHANNELS: %s.") % (", ".join(config.channels) or _("none")),
        )
    if not config.namespace or not config.namespace.isascii() or set(config.namespace) & set("{} "):
        yield ConfigurationError(
            "NAMESPACE",
            _("%r is not a valid value.") % config.namespace,
            _("Use ASCII letters, digits, '-' and '_': it is part of every Redis key."),
        )
    if len(config.release) > _MAX_RELEASE_LENGTH:
        yield ConfigurationError(
            "RELEASE",
            _("is too long (%d characters).") % len(config.release),
            _("Use at most %d characters, such as a version number or a short commit hash.")
            % _MAX_RELEASE_LENGTH,
        )
    token = config.metrics_token
    if token and (len(token) < _MIN_TOKEN_LENGTH or not token.isascii() or " " in token):
        # Keep the token itself out of the logs.
        yield ConfigurationError(
            "METRICS_TOKEN",
            _("is too short or is not valid in an HTTP header (%d characters).") % len(token),
            _("Use at least %d ASCII characters without spaces.") % _MIN_TOKEN_LENGTH,
        )
