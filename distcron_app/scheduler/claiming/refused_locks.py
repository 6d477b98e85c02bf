"""Distinguish a lost lock race from a foreign lock, which belongs to another database.

A lost race costs no further call. Only a lock that is refused again for the same run is looked up,
and it is foreign if two lookups in a row find no run of this database that holds it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from datetime import datetime

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import LockInfo
from distcron_app.locks.levels import Level
from distcron_app.queries.cluster.retired_nodes import finishing_locks
from distcron_app.queries.locks.foreign import CERTAIN_MS, is_in_use, without_run
from distcron_app.scheduler.liveness.leases import Grant

# The minimum time between two lookups of a lock, less than the shortest backoff after a lost race.
_LOOKUP_SECONDS = 0.2
# How long a lock stays known as foreign, and is reported, after it was last seen.
REMEMBER_SECONDS = 60.0
_MAX_REFUSALS = 10_000


@dataclasses.dataclass(slots=True)
class _Refusal:
    due_at: datetime
    checked_at: float
    # The time since which no lookup for this run has found the holder in this database.
    unowned_since: float | None = None
    # Whether the lock belongs to another database. The flag is kept for later runs, so that those
    # of a frequent schedule do not wait for the lock at all.
    is_foreign: bool = False
    is_finishing: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class Sharing:
    """Evidence that another database shares the lock backend: one of its locks blocked a run.

    ``seen_at`` is the monotonic time at which that was last seen.
    """

    level: Level
    holder: str
    seen_at: float


class RefusedLocks:
    """Tracks the locks that this node could not acquire, to find those of another database.

    Not thread-safe, except that any thread may read ``sharing``.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._refusals: dict[tuple[str, str], _Refusal] = {}
        self.sharing: Sharing | None = None

    def is_foreign(self, request: Grant) -> bool:
        refusal = self._refusals.get((request.level.name, request.name))
        return refusal is not None and refusal.is_foreign

    def is_finishing(self, request: Grant) -> bool:
        """Return whether the lock is held by a run on a retired, paused or long-draining node.

        That node no longer polls, so other nodes must apply the overlap policy for it.
        """
        refusal = self._refusals.get((request.level.name, request.name))
        return refusal is not None and refusal.is_finishing

    def record(self, refused: Iterable[tuple[Grant, datetime]]) -> None:
        """Take note of refused locks, each with its run's due time. Raise DatabaseError."""
        now = self._clock.monotonic()
        if len(self._refusals) > _MAX_REFUSALS:
            self._refusals.clear()
        suspects: dict[Level, dict[str, _Refusal]] = {}
        for request, due_at in refused:
            key = (request.level.name, request.name)
            refusal = self._refusals.get(key)
            if refusal is None or not self._continues(refusal, due_at, now):
                self._refusals[key] = _Refusal(due_at, now)
            elif now - refusal.checked_at >= _LOOKUP_SECONDS:
                if refusal.due_at != due_at:
                    refusal.due_at, refusal.unowned_since = due_at, None
                suspects.setdefault(request.level, {})[request.name] = refusal
        finishing = finishing_locks() if suspects else set()
        for level, refusals in suspects.items():
            for name, refusal in refusals.items():
                refusal.is_finishing = name in finishing
            try:
                unowned = without_run(level.backend.inspect(refusals).values())
            except LockUnavailable:
                continue
            for name, refusal in refusals.items():
                self._judge(refusal, level, unowned.get(name), now)

    def _continues(self, refusal: _Refusal, due_at: datetime, now: float) -> bool:
        is_recent = now - refusal.checked_at < REMEMBER_SECONDS
        return is_recent and (
            refusal.is_foreign or refusal.is_finishing or refusal.due_at == due_at
        )

    def _judge(self, refusal: _Refusal, level: Level, info: LockInfo | None, now: float) -> None:
        refusal.checked_at = now
        if info is None:
            refusal.unowned_since, refusal.is_foreign = None, False
        elif refusal.unowned_since is None:
            refusal.unowned_since = now
        else:
            refusal.is_foreign = True
        if info is not None and refusal.is_foreign:
            # Report a shared lock backend only if the foreign lock is being renewed and is at least
            # CERTAIN_MS old. If the other deployment retakes the lock for one short run after
            # another, it never gets that old, so it is also enough that this run has waited that
            # long.
            waited_ms = (now - (refusal.unowned_since or now)) * 1000
            if is_in_use(info) or (waited_ms >= CERTAIN_MS and info.is_renewed):
                self.sharing = Sharing(level, info.note, now)
