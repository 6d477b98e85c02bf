"""Validators for structured settings: lists, URLs, networks, queues and lock levels.

Each returns the value to store in ``Config``, or raises ConfigurationError for ``key``.
"""

import ipaddress
import re
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from django.core.validators import slug_re
from django.utils.translation import gettext as _
lazy from redis import connection as redis_connection

from distcron_app.conf.environments import environment_name, environments_problem
from distcron_app.errors import ConfigurationError

# A lock level that includes one of these backends is strict: none of its runs may start while the
# backend is unavailable.
STRICT_PARTS = frozenset({"redlock", "database"})
# The backends that a custom lock level can combine.
LEVEL_PARTS = ("redis", "redlock", "file", "memory", "database")
STANDARD = "standard"
_LEVEL_NAME = re.compile(r"[a-z][a-z0-9_-]{0,19}")
_QUEUE_NAME = re.compile(r"[A-Za-z0-9_-]{1,50}")
_HTTP_URL = re.compile(r"https?://[^\s/?#@]+([/?][!-~]*)?", re.ASCII)


def clean_strings(key: str, value: Any) -> tuple[str, ...]:
    """Validate a list of non-empty strings."""
    if isinstance(value, list | tuple) and all(isinstance(item, str) and item for item in value):
        return tuple(value)
    raise ConfigurationError(
        key,
        _("must be a list of strings, got %r.") % (value,),
        _('Example: ["one", "two"], or [] for none.'),
    )


def clean_url(key: str, value: Any, *, is_secret: bool = False) -> str:
    """Validate an HTTP or HTTPS URL. With ``is_secret``, the error does not include it."""
    if isinstance(value, str) and _HTTP_URL.fullmatch(value):
        return value
    problem = _("is not a valid URL.") if is_secret else _("%r is not a valid URL.") % (value,)
    raise ConfigurationError(key, problem, _("Use an absolute URL, such as https://example.com/…"))


def clean_networks(key: str, names: tuple[str, ...]) -> tuple[str, ...]:
    """Validate IP addresses and CIDR networks."""
    for name in names:
        try:
            ipaddress.ip_network(name)
        except ValueError:
            raise ConfigurationError(
                key,
                _("%r is not a valid value.") % name,
                _("Use an IP address or network, such as 10.0.0.7 or 10.0.0.0/24."),
            ) from None
    return names


def clean_queues(names: Sequence[str], key: str = "QUEUES") -> tuple[str, ...]:
    """Validate queue names and remove duplicates."""
    invalid = [name for name in names if not _QUEUE_NAME.fullmatch(name)]
    if invalid:
        raise ConfigurationError(
            key,
            _("%r is not a valid queue name.") % invalid[0],
            _("Use up to 50 letters, digits, '-' and '_'."),
        )
    return tuple(dict.fromkeys(names))


def clean_environments(key: str, value: Any) -> tuple[str, ...]:
    """Validate and normalize environment names, and remove duplicates."""
    names = tuple(dict.fromkeys(map(environment_name, clean_strings(key, value))))
    if problem := environments_problem(names):
        raise ConfigurationError(key, _("%r is not a valid value.") % (value,), problem)
    return names


def clean_levels(key: str, value: Any) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Validate custom lock levels and return (name, backends) pairs."""
    if not isinstance(value, Mapping):
        raise ConfigurationError(
            key,
            _("must be a dict that maps level names to lists of backends, got %r.") % (value,),
            _('Example: {"critical": ["redlock", "database"]}.'),
        )
    return tuple(
        (_clean_level_name(key, name), _clean_parts(key, name, value[name])) for name in value
    )


def _clean_level_name(key: str, name: object) -> str:
    if not isinstance(name, str) or not _LEVEL_NAME.fullmatch(name):
        raise ConfigurationError(
            key,
            _("%r is not a valid level name.") % (name,),
            _("Use up to 20 lowercase letters, digits, '-' and '_', starting with a letter."),
        )
    if name == STANDARD:
        raise ConfigurationError(
            key,
            _("the level %r cannot be redefined.") % name,
            _("Set LOCK_BACKEND, or choose another name."),
        )
    return name


def _clean_parts(key: str, name: str, value: Any) -> tuple[str, ...]:
    parts = clean_strings(key, value)
    unknown = [part for part in parts if part not in LEVEL_PARTS]
    if not parts or unknown or len(set(parts)) < len(parts):
        raise ConfigurationError(
            key,
            _("level %(name)r has an invalid list of backends: %(parts)r.")
            % {"name": name, "parts": list(parts)},
            _("List one or more of %s, without duplicates.") % ", ".join(LEVEL_PARTS),
        )
    return parts


def clean_ping_urls(key: str, value: Any) -> tuple[tuple[str, str], ...]:
    """Return pairs of schedule key and URL. Errors never contain a URL, which is a secret."""
    if not isinstance(value, Mapping) or not all(
        isinstance(name, str) and slug_re.match(name) for name in value
    ):
        raise ConfigurationError(
            key,
            _("must be a dict that maps schedule keys to URLs."),
            _('Example: {"invoices": "https://…"}.'),
        )
    return tuple(
        (name, clean_url(f"{key}.{name}", url, is_secret=True)) for name, url in value.items()
    )


def clean_redis_url(key: str, value: object) -> str:
    """Return a valid Redis URL, or "" if unset. Errors omit it, as it may contain a password."""
    if value is None or value == "":
        return ""
    if isinstance(value, str) and _is_redis_url(value.strip()):
        return value.strip()
    raise ConfigurationError(
        key,
        _("is not a valid Redis URL."),
        _(
            "Use redis://host:6379/0, rediss://host:6379/0 or unix:///path/to/socket, and "
            "percent-encode special characters in the password."
        ),
    )


def reject_url_as_alias(key: str, value: object) -> None:
    """Raise ConfigurationError if a setting for cache aliases contains a URL."""
    if "://" in str(value):
        raise ConfigurationError(
            key,
            _("expects a cache alias, not a URL."),
            _("Use a key of CACHES here, or set REDIS_URL for a single server."),
        )


def _is_redis_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        # redis-py is slow to import, so use its parser only for a URL with options or an unusual
        # scheme.
        if parts.query or not url.startswith(("redis://", "rediss://", "unix://")):
            redis_connection.parse_url(url)  # type: ignore[no-untyped-call]
        elif parts.scheme != "unix":
            _port = parts.port  # raises ValueError if the port is invalid
    except ValueError:
        return False
    if parts.scheme == "unix":
        return bool(parts.path)
    # Require a numeric path, because redis-py silently uses database 0 for any other.
    return not parts.fragment and re.fullmatch(r"(/[0-9]*)?/?", parts.path) is not None
