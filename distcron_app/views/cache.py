"""Per-process cache for expensive dashboard queries."""

import dataclasses
import threading
import weakref
from collections.abc import Callable
from typing import Any

from distcron_app.clock import Clock
from distcron_app.jobs.task_calls import conceals_calls
from distcron_app.text.language import site_language


@dataclasses.dataclass(frozen=True, slots=True)
class CacheEntry[T]:
    """A cached value, and when it was loaded.

    ``at`` is a monotonic time. ``changed`` is the id of the latest audit entry at that time
    (``Membership.changed``). A higher id means that something has been changed since.
    """

    value: T
    at: float
    changed: int = 0


class QueryCache[T]:
    """Cache the result of ``load`` for ``seconds``, per language and view of tasks' calls.

    One thread reloads at a time, while other threads get the stale entry, however old. A caller may
    also pass the id of the latest audit entry (``Membership.changed``). If that id is higher than
    when the entry was loaded, the caller waits for a reload, so users always see their own changes.
    """

    def __init__(self, load: Callable[..., T], seconds: float, clock: Clock | None = None) -> None:
        self._load = load
        self._seconds = seconds
        self._clock = clock or Clock()
        self._entries: dict[tuple[str, bool], CacheEntry[T]] = {}
        self._lock = threading.Lock()
        _caches.add(self)

    def get(self, *args: Any, changed: int = 0) -> CacheEntry[T]:
        """Return the cached entry, calling ``load(*args)`` if needed. Errors propagate.

        ``args`` are not part of the cache key. ``changed`` is the id of the latest audit entry
        (``Membership.changed``), read before this call. An entry loaded at a lower id is reloaded.
        """
        key = site_language(), conceals_calls()
        entry = self._entries.get(key)
        if entry is not None and self._is_fresh(entry, changed):
            return entry
        must_wait = entry is None or entry.changed < changed
        if not self._lock.acquire(blocking=must_wait) and entry is not None:
            return entry
        try:
            # Another thread may have reloaded while this one waited.
            entry = self._entries.get(key)
            if entry is None or not self._is_fresh(entry, changed):
                entry = CacheEntry(self._load(*args), self._clock.monotonic(), changed)
                self._entries[key] = entry
            return entry
        finally:
            self._lock.release()

    def clear(self) -> None:
        self._entries.clear()

    def _is_fresh(self, entry: CacheEntry[T], changed: int) -> bool:
        is_recent = self._clock.monotonic() - entry.at < self._seconds
        return is_recent and entry.changed >= changed


_caches: weakref.WeakSet[QueryCache[Any]] = weakref.WeakSet()


def clear_caches() -> None:
    """Clear every ``QueryCache`` of this process, so that a user sees their action's result.

    A cache normally notices a change because the highest audit entry id (``Membership.changed``)
    has grown. That can miss this action: a concurrent change with a higher id may have committed
    first.
    """
    for cache in tuple(_caches):
        cache.clear()
