"""Keep the work that another transaction has locked out of a node's polls.

A claim skips locked rows, so they stay at the start of the index, where they would fill every
batch. Once a claim has found a locked row, polls read with SKIP LOCKED until that row is released.
SKIP LOCKED works for any number of rows, but briefly locks the rows that it reads, so polls do not
use it at other times.
"""

import math
from collections.abc import Callable, Collection, Mapping

from distcron_app.clock import Clock
from distcron_app.database.rowlocks import locked_keys
from distcron_app.lifecycle import pk_in
from distcron_app.models import Run, Schedule, ScopeLock, scope_bucket
from distcron_app.scheduler.contention import BlockedRows

# The longest wait between polls while rows are locked, which limits the delay after their release.
RECHECK_SECONDS = 0.25
# The most locked rows to remember. Polls use SKIP LOCKED until all of these have been released.
_WATCHED_ROWS = 16


class LockedWork:
    """Tracks the locks that block claims of due schedules or of queued runs. Not thread-safe.

    ``find_locked`` returns the ids with a locked row, without waiting. ``writes`` defers the ids
    whose claim timed out on a related row.
    """

    def __init__(self, clock: Clock, find_locked: Callable[[Collection[int]], set[int]]) -> None:
        self.writes = BlockedRows(clock)
        self._find_locked = find_locked
        self._watched: set[int] = set()
        # The ids of the ScopeLock rows that another transaction has locked. Each concurrency key is
        # hashed to one such row, its bucket.
        self._buckets: set[int] = set()

    @property
    def wait_seconds(self) -> float:
        """Return how long the node may wait before its next poll; infinity without locks."""
        is_waiting = self._watched or self._buckets or self.writes.waiting()
        return RECHECK_SECONDS if is_waiting else math.inf

    def examine(self, unclaimed: Mapping[int, str]) -> bool:
        """Record the locks that kept these ids unclaimed; return whether there are any.

        ``unclaimed`` maps each id to its concurrency key.
        """
        if not unclaimed:
            return False
        rows = self._find_locked(unclaimed)
        buckets = _locked_buckets({scope_bucket(key) for key in unclaimed.values() if key})
        self._watched = set([*self._watched, *rows][:_WATCHED_ROWS])
        self._buckets |= buckets
        return bool(rows or buckets)

    def refresh(self) -> None:
        """Forget the locks that were released. Takes no query unless some are known."""
        self._watched = self._watched and self._find_locked(self._watched)
        self._buckets = _locked_buckets(self._buckets)

    def read[T](
        self,
        fetch: Callable[[int, bool], list[T]],
        limit: int,
        identify: Callable[[T], tuple[int, str]],
    ) -> list[T]:
        """Return up to ``limit`` rows that could be claimed.

        ``fetch`` takes a limit and whether to skip locked rows. ``identify`` returns the id and the
        concurrency key of a row. Rows that wait for a lock in another table are dropped here, and
        more rows are read to replace them.
        """
        deferred, buckets, size = self.writes.waiting(), self._buckets, limit

        def waits(pk: int, key: str) -> bool:
            return pk in deferred or bool(key and scope_bucket(key) in buckets)

        while True:
            rows = fetch(size, bool(self._watched))
            free = (
                [row for row in rows if not waits(*identify(row))] if deferred or buckets else rows
            )
            if len(free) >= limit or len(rows) < size:
                return free[:limit]
            size *= 4


def locked_schedules(ids: Collection[int]) -> set[int]:
    """Return those of the schedules that are still due, and locked."""
    return locked_keys(Schedule.objects.due().filter(pk_in(ids)))


def locked_queued_runs(ids: Collection[int]) -> set[int]:
    """Return those of the runs that are still queued, and locked or of a locked schedule."""
    queued = Run.objects.filter(pk_in(ids), state=Run.State.QUEUED).order_by()
    schedule_ids = dict(queued.exclude(schedule=None).values_list("pk", "schedule_id"))
    if not schedule_ids:
        return set()
    schedules = locked_keys(Schedule.objects.filter(pk_in(set(schedule_ids.values()))))
    return locked_keys(queued) | {pk for pk, each in schedule_ids.items() if each in schedules}


def _locked_buckets(buckets: set[int]) -> set[int]:
    return locked_keys(ScopeLock.objects.filter(pk__in=buckets)) if buckets else set()
