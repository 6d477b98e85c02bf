"""Validation of Redis settings. Errors never repeat a URL, which may contain a password."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from django.utils.translation import gettext as _

from distcron_app.errors import ConfigurationError
from distcron_app.lazy import deferred

if TYPE_CHECKING:
    from redis import connection as redis_connection
else:
    redis_connection = deferred("redis.connection")


def clean_redis_url(key: str, value: object) -> str:
    """Return a valid Redis URL, or "" if the setting is None or empty."""
    if value is None or value == "":
        return ""
    if isinstance(value, str) and _is_valid(value.strip()):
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


def _is_valid(url: str) -> bool:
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
