"""System checks for lock settings that could make a job run twice, or not at all.

They read ``CACHES`` and build the connection pool, but never open a connection.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from django.conf import settings
from django.core.cache import DEFAULT_CACHE_ALIAS
from django.core.checks import CheckMessage, Error, Warning
from django.utils.module_loading import import_string
from django.utils.translation import gettext as _
lazy from django_redis import client as django_redis_client
lazy from redis import connection as redis_connection

from distcron_app.conf import Config
from distcron_app.database.connection import db_alias
from distcron_app.locks.levels import level_problem
from distcron_app.locks.lock_directory import directory_problem
from distcron_app.locks.redis_clients import (
    cache_locations,
    get_timeouts,
    is_redis_cache,
    is_url,
    setting_name,
)
lazy from distcron_app.locks import cluster

# These ids are retired and must not be reused: E012, E014, W011, W012 and W014.

_REDIS_CACHE = "django_redis.cache.RedisCache"
_CLUSTER_FACTORY = "distcron_app.locks.cluster.ClusterConnectionFactory"
# Warn about a Redis socket timeout above this. Up to this value, a hung Redis delays an iteration
# of the scheduler loop by only about one second.
_TIMEOUT_LIMIT_SECONDS = 1.0
# A lease is renewed every third of its TTL, so the TTL must span at least this many polls.
_RENEWALS_PER_TTL = 3
# The smallest quorum that tolerates a failure. With two instances, a majority needs both.
_MIN_INSTANCES = 3


def check_lock_settings(config: Config) -> Iterator[CheckMessage]:
    yield from _check_ttl(config)
    yield from _check_lock_database(config)
    if config.effective_lock_backend == "redis":
        yield from _check_redis(config.redis_source)
    yield from _check_ignored_alias(config)
    if config.quorum_aliases:
        yield from _check_quorum(config.quorum_aliases)
    if config.effective_lock_backend == "file":
        yield from _check_directory(config)


def caches_sharing_database(source: str) -> list[str]:
    """Return the aliases of the project's caches whose ``clear()`` would delete the locks."""
    lock_databases = _databases(
        {"LOCATION": source} if is_url(source) else settings.CACHES.get(source, {})
    )
    # The alias that holds the locks counts only if Django also uses it as a cache. Any other alias
    # that is configured for the locks is assumed to be dedicated to them.
    in_use = (DEFAULT_CACHE_ALIAS, settings.SESSION_CACHE_ALIAS, settings.CACHE_MIDDLEWARE_ALIAS)
    return [
        alias
        for alias, cache in settings.CACHES.items()
        if (alias != source or alias in in_use) and lock_databases & _databases(cache)
    ]


def _check_ignored_alias(config: Config) -> Iterator[CheckMessage]:
    falls_back = config.lock_backend == "auto" and config.effective_lock_backend == "file"
    if falls_back and config.redis_alias != Config().redis_alias:
        yield Warning(
            _("DISTCRON['REDIS_ALIAS'] is %r, which is not in CACHES. File locks are used instead.")
            % config.redis_alias,
            hint=_("Choose one of %s.") % ", ".join(settings.CACHES),
            id="distcron.W015",
        )


def _check_ttl(config: Config) -> Iterator[CheckMessage]:
    if config.lock_ttl_seconds < _RENEWALS_PER_TTL * config.poll_seconds:
        yield Warning(
            _(
                "DISTCRON['LOCK_TTL_SECONDS'] is %(ttl)g s, less than three times POLL_SECONDS "
                "(%(poll)g s). Leases may expire before the loop renews them."
            )
            % {"ttl": config.lock_ttl_seconds, "poll": config.poll_seconds},
            hint=_("Increase LOCK_TTL_SECONDS or decrease POLL_SECONDS."),
            id="distcron.W013",
        )


def _check_lock_database(config: Config) -> Iterator[CheckMessage]:
    """Check, without a query, that LOCK_DATABASE can hold the locks that need it.

    If the default database has no session locks, that is not an error for the built-in "critical"
    level, which is then simply not offered.
    """
    alias = config.lock_database
    if alias not in settings.DATABASES:
        yield Error(
            _("DISTCRON['LOCK_DATABASE'] is %(alias)r, which is not in DATABASES.")
            % {"alias": alias},
            hint=_("Choose one of %s.") % ", ".join(settings.DATABASES),
            id="distcron.E024",
        )
        return
    custom_levels = [name for name, parts in config.lock_levels if "database" in parts]
    for name in custom_levels:
        problem = level_problem(name, config)
        if problem:
            yield Error(
                f"DISTCRON['LOCK_LEVELS']: {problem}",
                hint=_("Set DISTCRON['LOCK_DATABASE'] to a PostgreSQL or MariaDB alias."),
                id="distcron.E023",
            )
    problem = level_problem("critical", config)
    if alias != db_alias() and not custom_levels and problem:
        yield Error(
            f"DISTCRON['LOCK_DATABASE']: {problem}",
            hint=_("Set DISTCRON['LOCK_DATABASE'] to a PostgreSQL or MariaDB alias."),
            id="distcron.E025",
        )


def _check_directory(config: Config) -> Iterator[CheckMessage]:
    if problem := directory_problem(config.lock_path):
        # A problem with the default directory is only a warning. The project did not choose that
        # directory, and an error would block the project's other commands.
        level = Error if config.lock_directory else Warning
        yield level(
            _("DISTCRON['LOCK_DIRECTORY']: %(problem)s. File locks will not work.")
            % {"problem": problem},
            hint=_(
                "Use a directory on a local disk, with mode 700 for one user or 2770 for a group."
            ),
            id="distcron.E018",
        )


def _check_quorum(aliases: Sequence[str]) -> Iterator[CheckMessage]:
    for alias in dict.fromkeys(aliases):
        cache = settings.CACHES.get(alias, {})
        if _is_cluster(cache) or "SentinelClient" in _options(cache).get("CLIENT_CLASS", ""):
            yield Error(
                _(
                    "DISTCRON['QUORUM_ALIASES']: CACHES[%(alias)r] uses Redis Cluster or Sentinel. "
                    "A failover can lose locks while the instance keeps its vote."
                )
                % {"alias": alias},
                hint=_("Use a single server (redis://host:port/db) without automatic failover."),
                id="distcron.E022",
            )
            continue
        yield from _check_redis(alias, setting="QUORUM_ALIASES")
        yield from _check_servers(alias, cache)
        yield from _check_shared_database(alias, cache)
        yield from _check_sessions(alias)
    yield from _check_instance_count(len(aliases))
    yield from _check_distinct_servers(aliases)


def _check_instance_count(count: int) -> Iterator[CheckMessage]:
    if count < _MIN_INSTANCES:
        yield Error(
            _(
                "DISTCRON['QUORUM_ALIASES'] lists %(count)d Redis instances. With fewer "
                "than three, a single failure makes all locks unavailable."
            )
            % {"count": count},
            hint=_("List three or five independent servers."),
            id="distcron.E019",
        )
    elif count % 2 == 0:
        yield Error(
            _(
                "DISTCRON['QUORUM_ALIASES'] lists %(count)d Redis instances. They tolerate "
                "no more failures than %(fewer)d instances, and split votes are more "
                "likely."
            )
            % {"count": count, "fewer": count - 1},
            hint=_("Use an odd number of instances."),
            id="distcron.E020",
        )


def _check_distinct_servers(aliases: Sequence[str]) -> Iterator[CheckMessage]:
    alias_by_server: dict[str, str] = {}
    for alias in aliases:
        for server in map(_server, cache_locations(settings.CACHES.get(alias, {}))):
            if server in alias_by_server:
                yield Error(
                    _(
                        "DISTCRON['QUORUM_ALIASES']: %(alias)r and %(other)r point to the same "
                        "Redis server, %(server)s. If it fails, two votes are lost."
                    )
                    % {"alias": alias, "other": alias_by_server[server], "server": server},
                    hint=_(
                        "Use a separate server for each alias. A different database number is "
                        "not enough."
                    ),
                    id="distcron.E021",
                )
            alias_by_server.setdefault(server, alias)


def _check_redis(source: str, *, setting: str = "REDIS_ALIAS") -> Iterator[CheckMessage]:
    if is_url(source):
        # A URL without options was fully validated with the settings, so avoid importing redis-py
        # to build its pool.
        if urlsplit(source).query:
            yield from _check_pool(source)
    elif source not in settings.CACHES:
        yield _alias_missing(source, setting)
    elif not is_redis_cache(cache := settings.CACHES[source]):
        yield Error(
            _(
                "CACHES[%(alias)r]['BACKEND'] is %(backend)r, which is not a Redis cache. Locks "
                "will not work."
            )
            % {"alias": source, "backend": cache.get("BACKEND")},
            hint=_("Use %(backend)s or Django's own RedisCache, or set DISTCRON['REDIS_URL'].")
            % {"backend": _REDIS_CACHE},
            id="distcron.E011",
        )
    else:
        # Skip the pool check if the client class is unsupported, as it would only repeat that
        # error.
        yield from list(_check_client_class(source, cache)) or _check_pool(source)


def _alias_missing(alias: str, setting: str) -> CheckMessage:
    if setting == "QUORUM_ALIASES":
        return Error(
            _(
                "CACHES[%(alias)r] is missing, but is listed in "
                "DISTCRON['QUORUM_ALIASES']. Quorum locks will not work."
            )
            % {"alias": alias},
            hint=_("Add the alias with the backend %(backend)s, or remove it from QUORUM_ALIASES.")
            % {"backend": _REDIS_CACHE},
            id="distcron.E010",
        )
    return Error(
        _(
            "CACHES[%(alias)r] is missing, but DISTCRON['LOCK_BACKEND'] is 'redis'. Locks will "
            "not work."
        )
        % {"alias": alias},
        hint=_("Set DISTCRON['REDIS_URL'], or set DISTCRON['REDIS_ALIAS'] to a Redis cache."),
        id="distcron.E010",
    )


def _check_servers(alias: str, cache: Mapping[str, Any]) -> Iterator[CheckMessage]:
    if len(cache_locations(cache)) > 1:
        yield Error(
            _(
                "CACHES[%(alias)r]['LOCATION'] lists several servers. They can disagree "
                "about a lock, so two nodes could hold it."
            )
            % {"alias": alias},
            hint=_("Use exactly one server for each quorum alias."),
            id="distcron.E015",
        )


def _check_client_class(alias: str, cache: Mapping[str, Any]) -> Iterator[CheckMessage]:
    options = _options(cache)
    client = options.get("CLIENT_CLASS", "django_redis.client.DefaultClient")
    redis_client = options.get("REDIS_CLIENT_CLASS", "redis.client.Redis")
    supported = (
        _is_subclass(client, django_redis_client.DefaultClient) and "ShardClient" not in client
    )
    if not supported or "Cluster" in redis_client:
        yield Error(
            _("CACHES[%(alias)r] uses %(client)s, which does not support multi-key lock scripts.")
            % {"alias": alias, "client": client if not supported else redis_client},
            hint=_(
                "Remove CLIENT_CLASS and REDIS_CLIENT_CLASS, or use the SentinelClient. For a "
                "Redis Cluster set CONNECTION_FACTORY to %(factory)s."
            )
            % {"factory": _CLUSTER_FACTORY},
            id="distcron.E017",
        )
    elif _is_cluster(cache):
        yield from _check_cluster(alias, cache)


def _check_cluster(alias: str, cache: Mapping[str, Any]) -> Iterator[CheckMessage]:
    client = _options(cache).get("CLIENT_CLASS", "")
    local = [location for location in cache_locations(cache) if location.startswith("unix://")]
    if "SentinelClient" in client or local:
        yield Error(
            _("CACHES[%(alias)r] combines Redis Cluster with %(other)s, which is not supported.")
            % {"alias": alias, "other": local[0] if local else client},
            hint=_("Remove CLIENT_CLASS, and set LOCATION to a cluster node (redis://host:port)."),
            id="distcron.E017",
        )
    elif any(number != 0 for _server, number in _databases(cache)):
        yield Error(
            _("CACHES[%(alias)r] selects a database number, but Redis Cluster only has database 0.")
            % {"alias": alias},
            hint=_("Set LOCATION to redis://host:port, and do not use this cluster for caching."),
            id="distcron.E017",
        )


def _check_shared_database(alias: str, cache: Mapping[str, Any]) -> Iterator[CheckMessage]:
    lock_databases = _databases(cache)
    for other, other_cache in settings.CACHES.items():
        if other != alias and lock_databases & _databases(other_cache):
            yield Error(
                _(
                    "CACHES[%(alias)r] and CACHES[%(other)r] share a Redis database. "
                    "Calling cache.clear() on either releases all locks."
                )
                % {"alias": alias, "other": other},
                hint=_(
                    "Use a separate database number for CACHES[%(alias)r], such as redis://host/9."
                )
                % {"alias": alias},
                id="distcron.E013",
            )


def _check_sessions(alias: str) -> Iterator[CheckMessage]:
    in_cache = settings.SESSION_ENGINE in (
        "django.contrib.sessions.backends.cache",
        "django.contrib.sessions.backends.cached_db",
    )
    if in_cache and alias == settings.SESSION_CACHE_ALIAS:
        yield Error(
            _(
                "SESSION_CACHE_ALIAS is %(alias)r, which also holds the locks. Clearing it "
                "logs out all users and releases all locks."
            )
            % {"alias": alias},
            hint=_("Store sessions in another alias with a different database number."),
            id="distcron.E016",
        )


def _check_pool(source: str) -> Iterator[CheckMessage]:
    setting = setting_name(source)
    try:
        timeouts = get_timeouts(source)
    except Exception as error:  # noqa: BLE001
        # A class configured in CACHES can raise anything for invalid options.
        yield Error(
            _("%(setting)s cannot be used (%(error)s). Locks will not work.")
            % {"setting": setting, "error": f"{type(error).__name__}: {error}"},
            hint=_("Correct the address and options in %s.") % setting,
            id="distcron.E017",
        )
        return
    longest = max(seconds or 0 for seconds in timeouts)
    if longest > _TIMEOUT_LIMIT_SECONDS:
        yield Warning(
            _("%(setting)s has a socket timeout of %(seconds)g s. A hung Redis slows nodes down.")
            % {"setting": setting, "seconds": longest},
            hint=_("Use at most 1 s. With DISTCRON['REDIS_URL'], the default is 0.5 s."),
            id="distcron.W010",
        )


def _options(cache: Mapping[str, Any]) -> Mapping[str, Any]:
    return cache.get("OPTIONS") or {}


def _databases(cache: Mapping[str, Any]) -> set[tuple[str, int]]:
    """Return (server, database number) of each Redis location of one alias."""
    options = _options(cache)
    pool = options.get("CONNECTION_POOL_KWARGS") or {}
    default = options.get("db", options.get("DB", pool.get("db", 0)))
    others = options.get("CLUSTER_NODES", ()) if _is_cluster(cache) else ()
    return {(_server(f"redis://{host}:{port}"), 0) for host, port in others} | {
        (_server(location), int(_parse_location(location).get("db", default)))
        for location in cache_locations(cache)
        if location.startswith(("redis://", "rediss://", "unix://"))
    }


def _server(location: str) -> str:
    parsed = _parse_location(location)
    if "path" in parsed:
        return str(parsed["path"])
    host = str(parsed.get("host", "localhost"))
    local = host in ("localhost", "127.0.0.1", "::1")
    return f"{'localhost' if local else host.lower()}:{parsed.get('port', 6379)}"


def _parse_location(location: str) -> dict[str, Any]:
    try:
        return dict(redis_connection.parse_url(location))  # type: ignore[no-untyped-call]
    except ValueError:
        # The pool check reports an invalid URL. Only the host is needed here.
        return {"host": urlsplit(location).hostname or "localhost"}


def _is_cluster(cache: Mapping[str, Any]) -> bool:
    global_factory = getattr(settings, "DJANGO_REDIS_CONNECTION_FACTORY", "")
    factory = _options(cache).get("CONNECTION_FACTORY") or global_factory
    return _is_subclass(factory, cluster.ClusterConnectionFactory)


def _is_subclass(path: str, base: type) -> bool:
    try:
        imported = import_string(path)
    except ImportError:
        return False
    return isinstance(imported, type) and issubclass(imported, base)
