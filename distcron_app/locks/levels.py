"""Lock levels: named combinations of backends that a schedule can choose from.

At a non-strict level (one Redis, files, memory), locks only reduce contention, and nodes rely on
the database alone while the backend is unavailable. At a strict level (a quorum, a database lock),
nothing starts without the lock.
"""

import dataclasses
import threading
from collections.abc import Callable, Sequence
from typing import cast

from django.core.signals import setting_changed
from django.db import connections
from django.utils.translation import gettext as _

from distcron_app.conf import STANDARD, Config, get_config
from distcron_app.conf.config import is_testing
from distcron_app.conf.validators import STRICT_PARTS
from distcron_app.errors import ConfigurationError
from distcron_app.locks.base import LockBackend
from distcron_app.locks.breaker import CircuitBreaker
from distcron_app.locks.combined import CombinedLockBackend
from distcron_app.locks.database import DatabaseLockBackend
from distcron_app.locks.memory import MemoryLockBackend, NoLockBackend
from distcron_app.locks.redis_clients import get_timeouts, setting_name
from distcron_app.platforms import after_fork
lazy from distcron_app.locks import default_named, project_files, redis
lazy from distcron_app.locks.redlock import backend as redlock

# Databases with session-level locks.
_LOCKING_DATABASES = ("postgresql", "mysql")

_backends: dict[tuple[Config, tuple[str, ...], str], LockBackend] = {}
# Storage shared by all memory backends of this process.
_memory = MemoryLockBackend()
_mutex = threading.Lock()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Level:
    """A configured lock level: the names of its backends (``parts``), and their combination."""

    name: str
    parts: tuple[str, ...]
    backend: LockBackend

    @property
    def is_strict(self) -> bool:
        """Return True if no run at this level may start while its backend is unavailable."""
        return not STRICT_PARTS.isdisjoint(self.parts)


def get_level(name: str = STANDARD, *, note: str = "", config: Config | None = None) -> Level:
    """Return a lock level with this process's backend for it, without network access.

    Backends are cached by settings and ``note`` (the holder's label, by default the node's), and
    shared between threads. Raise ConfigurationError for an unknown or unusable level.
    """
    resolved = config or get_config()
    problem = level_problem(name, resolved)
    if problem:
        raise ConfigurationError("LOCK_LEVELS", problem, "")
    parts = resolved.levels[name]
    with _mutex:
        return Level(
            name=name, parts=parts, backend=_cached_backend(resolved, parts, note or resolved.label)
        )


def get_named_level(name: str, note: str) -> Level:
    """Like ``get_level()``, but for ``lock()``, which has no claim in the database to rely on."""
    config = get_config()
    level = get_level(name, note=note, config=config)
    if name != STANDARD or not adds_database_lock(config):
        return level
    # The key differs from that of the critical level, which has the same parts.
    key = (config, ("named",), note)
    with _mutex:
        if key not in _backends:
            database = cast(DatabaseLockBackend, _cached_backend(config, ["database"], note))
            _backends[key] = default_named.DefaultNamedBackend(level.backend, database)
        return Level(name=name, parts=(*level.parts, "database"), backend=_backends[key])


def adds_database_lock(config: Config) -> bool:
    """Return whether ``lock()`` takes a database lock too, because files reach only one host."""
    # A test has no other hosts, and may have no test database. A session would reach the real one,
    # and a minimum hold would keep the test database from being dropped.
    if config.has_chosen_locks or config.effective_lock_backend != "file" or is_testing():
        return False
    return connections[config.lock_database].vendor in _LOCKING_DATABASES


def part_backends(name: str, *, config: Config | None = None) -> dict[str, LockBackend]:
    """Return a level's backends by name, in acquisition order, without network access.

    Levels share backend instances, so a caller can query each backend once for all levels. Raise
    ConfigurationError like ``get_level()``.
    """
    resolved = config or get_config()
    parts = get_level(name, config=resolved).parts
    with _mutex:
        return {part: _cached_backend(resolved, [part], resolved.label) for part in parts}


def get_backend(config: Config | None = None) -> LockBackend:
    """Return the backend of the "standard" level."""
    return get_level(config=config).backend


def level_names(config: Config | None = None) -> tuple[str, ...]:
    """Return the usable levels, starting with the default."""
    resolved = config or get_config()
    return tuple(name for name in resolved.levels if not level_problem(name, resolved))


def level_problem(name: str, config: Config | None = None) -> str:
    """Return why a level is unusable, or "". Checks only settings, not connectivity."""
    resolved = config or get_config()
    parts = resolved.levels.get(name)
    if parts is None:
        known = ", ".join(level_names(resolved))
        if name == "quorum":
            return _(
                "Lock level 'quorum': requires at least three Redis instances. List their "
                "cache aliases in DISTCRON['QUORUM_ALIASES'], or choose one of %s."
            ) % (known)
        return _("Lock level %(name)r: not defined. Choose one of %(known)s.") % {
            "name": name,
            "known": known,
        }
    if "database" in parts:
        problem = _database_problem(name, resolved.lock_database)
        if problem:
            return problem
    if "redlock" in parts and not resolved.quorum_aliases:
        return _("Lock level %r: uses 'redlock', but DISTCRON['QUORUM_ALIASES'] is empty.") % (name)
    return ""


def _database_problem(name: str, alias: str) -> str:
    if alias not in connections.settings:
        return _(
            "Lock level %(name)r: DISTCRON['LOCK_DATABASE'] is %(alias)r, which is not in "
            "DATABASES. Choose one of %(known)s."
        ) % {"name": name, "alias": alias, "known": ", ".join(connections.settings)}
    if connections[alias].vendor not in _LOCKING_DATABASES:
        return _(
            "Lock level %(name)r: requires session-level database locks, which "
            "%(database)s does not support. Use PostgreSQL or MariaDB, or the 'standard' "
            "level."
        ) % {"name": name, "database": connections[alias].display_name}
    return ""


def _cached_backend(config: Config, parts: Sequence[str], note: str) -> LockBackend:
    key = (config, tuple(parts), note)
    if key not in _backends:
        if len(parts) == 1:
            _backends[key] = _BUILDERS[parts[0]](config, note)
        else:
            _backends[key] = CombinedLockBackend(
                [_cached_backend(config, [part], note) for part in parts]
            )
    return _backends[key]


def _build_redis(config: Config, note: str) -> LockBackend:
    _require_client("REDIS_URL" if config.redis_url else "REDIS_ALIAS", config.redis_source)
    return CircuitBreaker(redis.RedisLockBackend(config.redis_source, config.namespace, note=note))


def _build_redlock(config: Config, note: str) -> LockBackend:
    for alias in config.quorum_aliases:
        _require_client("QUORUM_ALIASES", alias)
    backend = redlock.RedlockBackend(
        config.quorum_aliases,
        config.namespace,
        rejoin_ms=int(config.lock_ttl_seconds * 1000),
        retries=config.quorum_retries,
        retry_delay_ms=config.quorum_retry_delay_ms,
        note=note,
    )
    return CircuitBreaker(backend)


_BUILDERS: dict[str, Callable[[Config, str], LockBackend]] = {
    "redis": _build_redis,
    "redlock": _build_redlock,
    "file": lambda config, note: project_files.project_backend(config, note),
    "memory": lambda config, note: MemoryLockBackend(note=note, shared_with=_memory),
    "none": lambda config, note: NoLockBackend(),
    "database": lambda config, note: DatabaseLockBackend(
        config.lock_database, config.namespace, note=note
    ),
}


def _require_client(key: str, source: str) -> None:
    try:
        get_timeouts(source)
    except Exception as error:
        raise ConfigurationError(
            key,
            _("%(setting)s has no usable Redis client, %(kind)s: %(error)s.")
            % {"setting": setting_name(source), "kind": type(error).__name__, "error": error},
            _("Correct the address and options in %s.") % setting_name(source),
        ) from error


def close_backends() -> None:
    """Close this process's backends. They are recreated on next use."""
    with _mutex:
        for backend in _backends.values():
            backend.close()
        _backends.clear()


def _on_setting_changed(*, setting: str, **_kwargs: object) -> None:
    if setting in ("DISTCRON", "CACHES", "DATABASES"):
        close_backends()


def _reset_after_fork() -> None:
    # The child holds none of its parent's locks, and another thread may have held the mutex.
    global _memory, _mutex
    _memory = MemoryLockBackend()
    _mutex = threading.Lock()
    _backends.clear()


setting_changed.connect(_on_setting_changed)
after_fork(_reset_after_fork)
