"""Import on first use, so that a process that runs no jobs does not pay for the scheduler.

``deferred()`` stands in for an import in a module that start-up loads. The real import stays beside
it, under ``if TYPE_CHECKING:``, for mypy and import-linter.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any

# How long a thread waits for ``_first_use`` before it imports without that lock. The limit breaks a
# deadlock: the waiting thread may hold one of Python's import locks, which the holder of
# ``_first_use`` needs. Python resolves a deadlock among its own locks, but not one that includes
# ``_first_use``.
_WAIT_SECONDS = 5.0
# Module prefixes that preload() skips. Nodes and their workers use these modules only through
# ordinary imports at the top of a module, never through a deferred one.
_NOT_FOR_NODES = (
    *(f"distcron_app.{name}." for name in ("admin", "checks", "forms", "transfer", "views")),
    "wcwidth.",
)
# Module prefixes that preload() skips unless Redis is used. These modules import redis-py, which
# takes a tenth of a node's start-up time.
_FOR_REDIS = (
    *(
        f"distcron_app.locks.{name}."
        for name in ("cluster", "redis", "redis_connection", "redlock")
    ),
    *("django_redis.", "redis."),
)
# preload() skips distcron_app.transfer, but imports this module anyway, because jobs reach it
# through ``distcron_app.schedules``. It imports everything else that ``schedules`` needs.
_FOR_JOBS = "distcron_app.transfer.upserts"

# Serializes deferred imports. Threads that enter a package through different modules could
# otherwise see it half initialized.
_first_use = threading.RLock()
_declared: set[str] = set()


class Deferred:
    """A lazy proxy that forwards calls and attribute access to the result of ``load()``.

    If it is stored as a class attribute, reading that attribute gives the real object.
    """

    __slots__ = ("_deferred_load",)

    def __init__(self, load: Callable[[], Any]) -> None:
        object.__setattr__(self, "_deferred_load", load)

    def __getattribute__(self, name: str) -> Any:
        # isinstance() reads __class__, and must not cause an import.
        if name in ("__class__", "__deepcopy__", "_deferred_load"):
            return object.__getattribute__(self, name)
        return getattr(self._deferred_load(), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._deferred_load(), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._deferred_load(), name)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._deferred_load()(*args, **kwargs)

    def __deepcopy__(self, memo: object = None) -> Deferred:
        # A copy is the same object, as for the functions and classes that this stands in for.
        return self

    __copy__ = __deepcopy__

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self._deferred_load()


def deferred(path: str) -> Any:
    """Return a proxy that imports ``"package.module"`` or ``"package.module:name"`` on use.

    Prefer the module. A proxy for a name can be called or be a class attribute, but does not work
    as a constant, or in ``isinstance()`` and ``except``.
    """
    module, _, name = path.partition(":")
    _declared.add(module)
    # Look the name up on each use. If it were cached, a first use during mock.patch() would keep
    # the mock.
    return Deferred(lambda: getattr(_import(module), name) if name else _import(module))


def resolve(value: Any) -> Any:
    """Return the real object behind a Deferred proxy, and any other value unchanged."""
    return value._deferred_load() if isinstance(value, Deferred) else value


def preload(*, uses_redis: bool = True, **_signal_arguments: object) -> None:
    """Import every deferred module that a node or a job can use.

    Workers then share those modules, and a deploy that replaces the package cannot mix two releases
    in one process.
    """
    skipped = _NOT_FOR_NODES if uses_redis else _NOT_FOR_NODES + _FOR_REDIS
    # A job may import the Python API inside its function, after a deploy has replaced the package.
    _import("distcron_app.schedules")
    seen: set[str] = set()
    while pending := sorted(_declared - seen):
        seen.update(pending)
        for name in pending:
            if name == _FOR_JOBS or not f"{name}.".startswith(skipped):
                _import(name)


@functools.cache
def _import(name: str) -> ModuleType:
    is_locked = _first_use.acquire(timeout=_WAIT_SECONDS)
    try:
        return import_module(name)
    finally:
        if is_locked:
            _first_use.release()
