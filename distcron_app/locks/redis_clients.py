"""Redis clients for locks and wake-up messages.

A *source* is a Redis URL, or the alias of a cache that uses django-redis or Django's own Redis
backend. An alias only supplies the address, credentials and connection options. The client has
a separate connection pool and bypasses the cache API, so the cache's serializer, compressor and
key function never see lock data, and the cache's own connections are not changed.
"""

import functools
import itertools
import re
import threading
from collections.abc import Callable, Mapping
from typing import Any

from django.conf import settings
from django.core.cache.backends.redis import RedisCache as BuiltinRedisCache
from django.core.cache.backends.redis import RedisCacheClient
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.utils.module_loading import import_string
from django.utils.translation import gettext as _
lazy import redis
lazy from django_redis import cache as django_redis_cache

from distcron_app.platforms import after_fork
from distcron_app.runtime.private_apis import has_private

_TIMEOUTS = ("socket_timeout", "socket_connect_timeout")
# The socket timeout. With one retry by the caller, a hung Redis delays a node by about a second.
_DEFAULT_TIMEOUT_SECONDS = 0.5
# These options are dropped. The lock backend retries by itself, safely by owner token, and retries
# inside redis-py would multiply the timeout.
_RETRY_OPTIONS = ("retry", "retry_on_timeout", "retry_on_error")
# The cache's encoding options are dropped too, because lock keys are always UTF-8.
_IGNORED_OPTIONS = (*_RETRY_OPTIONS, "decode_responses", "encoding", "encoding_errors")

_connectors: dict[str, _Connector] = {}
_mutex = threading.Lock()
_pool_numbers = itertools.count(1)


def get_client(source: str) -> Any:
    """Return this process's client for ``source``. Only a Cluster client connects right away."""
    return _connector(source).client


def get_timeouts(source: str) -> tuple[float | None, float | None]:
    """Return the socket and connect timeouts in seconds, without network access.

    Raise whatever the configured classes raise for invalid options.
    """
    options = _connector(source).connection_options()
    return options.get("socket_timeout"), options.get("socket_connect_timeout")


def is_url(source: str) -> bool:
    """Return True if ``source`` is a URL and not a cache alias."""
    return "://" in source


def setting_name(source: str) -> str:
    """Return the name of the setting that defines ``source``.

    Messages show this instead of the URL, which may hold a password.
    """
    return "DISTCRON['REDIS_URL']" if is_url(source) else f"CACHES[{source!r}]"


def is_redis_cache(cache: Mapping[str, Any]) -> bool:
    """Return True if this entry of ``CACHES`` uses a supported Redis backend."""
    try:
        backend = import_string(cache["BACKEND"])
    except ImportError, KeyError:
        return False
    return isinstance(backend, type) and issubclass(
        backend, django_redis_cache.RedisCache | BuiltinRedisCache
    )


def cache_locations(cache: Mapping[str, Any]) -> list[str]:
    """Return the servers of an entry of ``CACHES``. The first one is the primary."""
    location = cache.get("LOCATION") or ()
    if not isinstance(location, list | tuple | set):
        # Split only at a comma or semicolon that precedes another URL, because a password may
        # contain one.
        location = re.split(r"[;,]\s*(?=\w+://|$)", str(location))
    return [str(item).strip() for item in location if str(item).strip()]


class _Connector:
    """Creates a client on first use, because creating a Cluster client blocks and can fail."""

    def __init__(self, connect: Callable[[], Any], factory: object = None) -> None:
        self._connect = connect
        self._factory = factory
        self._client: Any = None

    @property
    def client(self) -> Any:
        if self._client is None:
            self._client = self._connect()
        return self._client

    def connection_options(self) -> Mapping[str, Any]:
        if cluster_timeouts := getattr(self._factory, "timeouts", None):
            return dict(zip(_TIMEOUTS, cluster_timeouts, strict=True))
        return dict(self.client.connection_pool.connection_kwargs)

    def close(self) -> None:
        if hasattr(self._client, "connection_pool"):
            self._client.connection_pool.disconnect()
        elif self._client is not None:
            self._client.disconnect_connection_pools()


def _connector(source: str) -> _Connector:
    with _mutex:
        if source not in _connectors:
            _connectors[source] = _from_url(source) if is_url(source) else _from_alias(source)
        return _connectors[source]


def _from_url(url: str) -> _Connector:
    # These options are only defaults: those in the URL's query string take precedence.
    pool = redis.ConnectionPool.from_url(url, **_pool_options({}))
    # Validate the URL's options by creating a connection object, which opens no socket.
    pool.connection_class(**pool.connection_kwargs)
    return _Connector(functools.partial(redis.Redis, connection_pool=pool))


def _from_alias(alias: str) -> _Connector:
    cache: Mapping[str, Any] = settings.CACHES.get(alias, {})
    locations = cache_locations(cache)
    if not is_redis_cache(cache) or not locations:
        raise ImproperlyConfigured(_("CACHES[%r] is not a Redis cache with a LOCATION") % alias)
    backend = import_string(cache["BACKEND"])
    options = cache.get("OPTIONS") or {}
    if issubclass(backend, BuiltinRedisCache):
        builtin = backend(locations[:1], {**cache, "OPTIONS": _pool_options(options)})
        # Django has no public accessor for the client that a subclass may have customized.
        if has_private(builtin, "_cache"):
            client = builtin._cache
        else:
            client = RedisCacheClient(locations[:1], **_pool_options(options))
        return _Connector(functools.partial(client.get_client, write=True))
    # Add a unique fragment to the URL, which redis-py ignores. django-redis shares pools by URL, so
    # this client would otherwise get the cache's own pool.
    location = f"{locations[0]}#distcron-{next(_pool_numbers)}"
    client = backend(location, {**cache, "OPTIONS": _django_redis_options(options)}).client
    return _Connector(functools.partial(client.get_client, write=True), client.connection_factory)


def _django_redis_options(options: Mapping[str, Any]) -> dict[str, Any]:
    pool = {name: options.get(name.upper()) for name in _TIMEOUTS}
    pool.update(options.get("CONNECTION_POOL_KWARGS") or {})
    result = {**options, "CONNECTION_POOL_KWARGS": _pool_options(pool)}
    if options.get("SENTINEL_KWARGS") is not None:
        result["SENTINEL_KWARGS"] = _pool_options(options["SENTINEL_KWARGS"])
    return result


def _pool_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of redis-py options, with default timeouts, no retries and raw replies."""
    kept = {name: value for name, value in options.items() if name not in _IGNORED_OPTIONS}
    return kept | {name: options.get(name) or _DEFAULT_TIMEOUT_SECONDS for name in _TIMEOUTS}


def _on_setting_changed(*, setting: str, **_kwargs: object) -> None:
    if setting == "CACHES":
        with _mutex:
            for connector in _connectors.values():
                connector.close()
            _connectors.clear()


def _reset_after_fork() -> None:
    # The child must not use its parent's sockets, or a mutex that another thread was holding.
    global _mutex
    _mutex = threading.Lock()
    _connectors.clear()


setting_changed.connect(_on_setting_changed)
after_fork(_reset_after_fork)
