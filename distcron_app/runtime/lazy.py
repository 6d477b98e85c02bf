"""Import on first use, so that a process that runs no jobs does not pay for the scheduler.

Modules do that with ``lazy import``. This one completes those imports for a node, and has a proxy
for a value that must be handed over before its module is imported, such as the view of a route.
"""

import sys
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any

# The libraries that distcron imports lazily, and that a node or a job can use.
_LIBRARIES = ("croniter", "django.core.management", "django.utils.log", "icalendar", "psutil")
# Module prefixes that preload() skips. Nodes and their workers use these modules only through
# ordinary imports at the top of a module, never through a lazy one.
_NOT_FOR_NODES = tuple(
    f"distcron_app.{name}."
    for name in ("admin", "checks", "contrib", "forms", "testing", "transfer", "views")
)
# Module prefixes that preload() skips unless Redis is used. These modules import redis-py, which
# takes a tenth of a node's start-up time.
_FOR_REDIS = tuple(
    f"distcron_app.locks.{name}." for name in ("cluster", "redis", "redis_connection", "redlock")
)
_REDIS_LIBRARIES = ("django_redis.cache", "django_redis.client", "redis")
_ALWAYS = (
    # A job may import the Python API inside its function, after a deploy has replaced the package.
    # The second module imports all that the API needs of ``transfer``.
    *("schedules", "transfer.upserts"),
    # ``apps`` imports these inside its functions.
    *("database.pending_migration", "lifecycle.pauses", "models.loading"),
    *("operations.permission_labels", "operations.roles", "queries.history.last_success"),
)


class Deferred:
    """A proxy that forwards calls and attribute access to the result of ``load()``."""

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

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._deferred_load()(*args, **kwargs)

    def __deepcopy__(self, memo: object = None) -> Deferred:
        # A copy is the same object, as for the functions that this stands in for.
        return self

    __copy__ = __deepcopy__


def resolve(value: Any) -> Any:
    """Return the real object behind a Deferred proxy, and any other value unchanged."""
    return value._deferred_load() if isinstance(value, Deferred) else value


def preload(*, uses_redis: bool = True, **_signal_arguments: object) -> None:
    """Import every lazily imported module that a node or a job can use.

    Workers then share those modules, and a deploy that replaces the package cannot mix two releases
    in one process. The project's own lazy imports stay lazy.
    """
    skipped = _NOT_FOR_NODES if uses_redis else _NOT_FOR_NODES + _FOR_REDIS
    libraries = _LIBRARIES + _REDIS_LIBRARIES if uses_redis else _LIBRARIES
    for name in _ALWAYS:
        import_module(f"distcron_app.{name}")
    seen: set[str] = set()
    while pending := sorted(sys.lazy_modules - seen):
        seen.update(pending)
        for name in pending:
            is_own = name.startswith("distcron_app.") and not f"{name}.".startswith(skipped)
            if is_own or name in libraries:
                # ``lazy from a import b`` adds "a.b", whether or not that is a module.
                import_if_present(name)


def import_if_present(name: str) -> ModuleType | None:
    """Import a module. Return None if it does not exist."""
    if not all(part.isidentifier() for part in name.split(".")):
        return None
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        # Ignore only the absence of this module itself, not that of one which it imports.
        if not f"{name}.".startswith(f"{error.name}."):
            raise
        return None
