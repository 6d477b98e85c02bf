"""Acquire the locks that precede a claim, and track which lock levels are unavailable.

At a strict level, nothing starts without its lock. At other levels, the lock only keeps claims that
would lose the race away from the database, so it can be bypassed.

A lost race costs no further call. Only a lock that is refused again for the same run is looked up,
and it is foreign, that is of another database, if two lookups in a row find no run of this database
that holds it.
"""

import dataclasses
import logging
import random
from collections.abc import Iterable, Sequence
from datetime import datetime

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.jobs.workloads import workload_of_trigger
from distcron_app.locks.base import Lease, LockInfo, new_owner_token
from distcron_app.locks.levels import Level
from distcron_app.queries.cluster.retired_nodes import finishing_locks
from distcron_app.queries.locks.foreign import CERTAIN_MS, is_in_use, still_without_run
from distcron_app.scheduler.due.types import DueSchedule, QueuedRun
from distcron_app.scheduler.liveness.leases import FindLevel, Grant

logger = logging.getLogger("distcron.dispatch")

# A lock counts as stuck, or as not set by a node, once it has delayed a run for its TTL plus this
# margin. At a non-strict level, it is then bypassed.
STUCK_MARGIN_SECONDS = 2.0
# How long a schedule is left alone after a lost lock race, before jitter.
BACKOFF_SECONDS = 0.3
_MAX_LOST_RACES = 10_000
# The delay between a lock level's error and the next probe of that level.
_RECHECK_SECONDS = 3.0
# The minimum time between two lookups of a lock, less than the shortest backoff after a lost race.
_LOOKUP_SECONDS = 0.2

# Identifies the run that wanted a lock: its id, or its time if it has not been created yet. Queued
# runs can share a due time, and the races that a node loses for different runs must not add up.
type RunMark = int | datetime
# How long a lock stays known as foreign, and is reported, after it was last seen.
REMEMBER_SECONDS = 60.0
_MAX_REFUSALS = 10_000


def backoff_seconds() -> float:
    """Return the backoff with jitter, so that the nodes do not collide again."""
    return BACKOFF_SECONDS * random.uniform(0.7, 1.3)  # noqa: S311


class LockGate:
    """Acquires locks for claims. ``unavailable`` maps each failing level's name to the cause."""

    def __init__(self, config: Config, clock: Clock, find_level: FindLevel) -> None:
        self._ttl_seconds = config.lock_ttl_seconds
        self._stuck_seconds = (
            config.trigger_interval_seconds + config.lock_ttl_seconds + STUCK_MARGIN_SECONDS
        )
        self._clock = clock
        self._find_level = find_level
        self._levels: dict[str, Level] = {}
        self.unavailable: dict[str, str] = {}
        # The names of the levels whose backend's circuit breaker was seen open, which happens after
        # repeated errors. Such a level is available again when its breaker closes.
        self._open_breakers: set[str] = set()
        self._recheck_at: dict[str, float] = {}
        # By schedule id: the scheduled time that was lost, and the monotonic time to retry.
        self._lost_races: dict[int, tuple[datetime, float]] = {}
        self.refused = RefusedLocks(clock)

    def level(self, name: str) -> Level:
        """Return a lock level, cached. Raise ConfigurationError."""
        if name not in self._levels:
            self._levels[name] = self._find_level(name)
        return self._levels[name]

    def request_for_schedule(self, row: DueSchedule, owner_token: str) -> Grant:
        level = self.level(row.rules.lock_level)
        return Grant(level, row.lock_name, owner_token, is_exclusive=bool(row.cached.lock_name))

    def request_for_run(self, row: QueuedRun) -> Grant | None:
        """Return the lock to acquire, or None if the level is unusable and the run must wait."""
        try:
            level = self.level(row.lock_level)
        except ConfigurationError as error:
            self.unavailable[row.lock_level] = error.problem
            return None
        # Only the claim decides who gets a call without a limit, so its own lock would add nothing.
        is_free = row.active_limit is None and workload_of_trigger(row.trigger).has_calls
        name = "" if is_free and not level.is_strict else row.lock_name
        return Grant(level, name, new_owner_token(), is_exclusive=row.is_exclusive)

    def acquire(self, requests: Iterable[Grant]) -> dict[str, Grant]:
        """Try to acquire the locks, in one call per level. Return those won, by owner token."""
        by_level: dict[str, list[Grant]] = {}
        for request in requests:
            by_level.setdefault(request.level.name, []).append(request)
        acquired: dict[str, Grant] = {}
        for name, batch in by_level.items():
            leases = self._acquire_batch(batch[0].level, batch)
            for request in batch:
                if (lease := leases.get(request.name)) is not None:
                    acquired[request.owner_token] = request.with_lease(lease)
            logger.debug("locks level=%s wanted=%d won=%d", name, len(batch), len(leases))
        return acquired

    def record_refusals(self, refused: Iterable[tuple[Grant, RunMark]]) -> None:
        """Record the locks that another owner held, each with the run that wanted it.

        ``RefusedLocks`` uses them to detect locks that belong to another database.
        """
        self.refused.record(each for each in refused if each[0].level.name not in self.unavailable)

    def may_bypass(self, request: Grant, late_seconds: float) -> bool:
        """Return True if a run may be claimed although its lock was not acquired.

        That is never so at a strict level. At other levels, it is so if the run needs no lock, if
        the backend is unavailable, if the run is so late that the lock must be stuck, or if the
        lock belongs to another database.
        """
        return not request.level.is_strict and (
            not request.name
            or request.level.name in self.unavailable
            or late_seconds > self._stuck_seconds
            or self.refused.is_foreign(request)
        )

    def blocked_levels(self) -> list[str]:
        """Return the strict levels that are known to be unavailable.

        Their schedules are not even read, because they would crowd others out of the batch.
        """
        blocked: list[str] = []
        for name in list(self.unavailable):
            try:
                level = self.level(name)
            except ConfigurationError:
                blocked.append(name)
                continue
            if level.backend.state == "open":
                self._open_breakers.add(name)
                if level.is_strict:
                    blocked.append(name)
            elif name in self._open_breakers:
                self._open_breakers.remove(name)
                del self.unavailable[name]
        return blocked

    def recheck(self) -> None:
        """Ping the lock levels whose circuit breaker disagrees with ``unavailable``, and update it.

        The two can disagree because a single failed claim does not open the breaker, and failed
        renewals open it without a claim. The next claim would correct that, but it may be a day
        away.
        """
        for name, level in self._levels.items():
            if "file" in level.parts:
                # A file lock's probe succeeds even if the disk is full, so it proves nothing.
                continue
            agrees = (level.backend.state == "open") == (name in self.unavailable)
            if agrees or self._clock.monotonic() < self._recheck_at.get(name, 0.0):
                continue
            try:
                level.backend.ping()
            except LockUnavailable as error:
                self._record_error(name, error)
            else:
                self.unavailable.pop(name, None)
                self._open_breakers.discard(name)

    def back_off(self, row: DueSchedule) -> bool:
        """Record a lost race; return True if it is the first for this scheduled time."""
        scheduled_at, _retry_at = self._lost_races.get(row.pk, (None, 0.0))
        if len(self._lost_races) > _MAX_LOST_RACES:
            self._lost_races.clear()
        self._lost_races[row.pk] = (row.next_run_at, self._clock.monotonic() + backoff_seconds())
        return scheduled_at != row.next_run_at

    def is_backing_off(self, row: DueSchedule) -> bool:
        scheduled_at, retry_at = self._lost_races.get(row.pk, (None, 0.0))
        return scheduled_at == row.next_run_at and self._clock.monotonic() < retry_at

    def _acquire_batch(self, level: Level, requests: Sequence[Grant]) -> dict[str, Lease]:
        tokens = {request.name: request.owner_token for request in requests}
        try:
            leases = level.backend.acquire(tokens, int(self._ttl_seconds * 1000))
        except LockUnavailable as error:
            self._record_error(level.name, error)
            return {}
        self.unavailable.pop(level.name, None)
        return leases

    def _record_error(self, name: str, error: LockUnavailable) -> None:
        self.unavailable[name] = error.cause
        self._recheck_at[name] = self._clock.monotonic() + _RECHECK_SECONDS


@dataclasses.dataclass(slots=True)
class _Refusal:
    run: RunMark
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

    def record(self, refused: Iterable[tuple[Grant, RunMark]]) -> None:
        """Take note of refused locks, each with the run that wanted it. Raise DatabaseError."""
        now = self._clock.monotonic()
        if len(self._refusals) > _MAX_REFUSALS:
            self._refusals.clear()
        suspects: dict[Level, dict[str, _Refusal]] = {}
        for request, run in refused:
            key = (request.level.name, request.name)
            refusal = self._refusals.get(key)
            if refusal is None or not self._continues(refusal, run, now):
                self._refusals[key] = _Refusal(run, now)
            elif now - refusal.checked_at >= _LOOKUP_SECONDS:
                if refusal.run != run:
                    refusal.run, refusal.unowned_since = run, None
                suspects.setdefault(request.level, {})[request.name] = refusal
        finishing = finishing_locks() if suspects else set()
        for level, refusals in suspects.items():
            for name, refusal in refusals.items():
                refusal.is_finishing = name in finishing
            try:
                unowned = still_without_run(level.backend, level.backend.inspect(refusals).values())
            except LockUnavailable:
                continue
            for name, refusal in refusals.items():
                self._judge(refusal, level, unowned.get(name), now)

    def _continues(self, refusal: _Refusal, run: RunMark, now: float) -> bool:
        is_recent = now - refusal.checked_at < REMEMBER_SECONDS
        return is_recent and (refusal.is_foreign or refusal.is_finishing or refusal.run == run)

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
