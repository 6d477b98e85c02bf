"""Renew and release the locks of a node's runs in batches.

The loop adds and releases leases; a background thread renews them.
"""

import dataclasses
import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import NamedTuple

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import Lease
from distcron_app.locks.levels import Level

logger = logging.getLogger("distcron.leases")

# Returns a lock level by its name; raises ConfigurationError for one that cannot be used.
type FindLevel = Callable[[str], Level]


class Grant(NamedTuple):
    """A lock that is requested or was acquired.

    ``lease`` is None until the lock is acquired. It stays None if the lock was bypassed because it
    was stuck or its backend was unavailable. An exclusive lock guards a whole schedule or
    concurrency key; any other guards one scheduled time. A run that needs no lock has no ``name``.
    """

    level: Level
    name: str
    owner_token: str
    lease: Lease | None = None
    is_exclusive: bool = True

    def with_lease(self, lease: Lease) -> Grant:
        return Grant(self.level, self.name, self.owner_token, lease, self.is_exclusive)


@dataclasses.dataclass(slots=True)
class _RunLock:
    schedule_id: int
    grant: Grant
    since: datetime
    due_at: datetime | None = None
    lost: bool = False


class LeaseRegistry:
    """Maps each run of this node to its lock. The successors of a run may share its lock.

    At a non-strict level a run may have no lease yet; ``renew`` then tries to acquire it.
    """

    def __init__(self, ttl_ms: int, *, clock: Clock | None = None) -> None:
        self._ttl_ms = ttl_ms
        self._clock = clock or Clock()
        self._lock = threading.Lock()
        self._entries: dict[int, _RunLock] = {}

    def hold(
        self,
        runs: Iterable[tuple[int, int, Grant]],
        *,
        since: datetime,
        due_at: Mapping[int, datetime] | None = None,
    ) -> None:
        """Register (run id, schedule id, grant) entries, claimed at the database time ``since``.

        ``due_at`` has the due times by run id, for ``start_delays()``.
        """
        with self._lock:
            for run_id, schedule_id, grant in runs:
                due = due_at[run_id] if due_at else None
                self._entries[run_id] = _RunLock(schedule_id, grant, since, due)

    def names(self) -> dict[str, datetime]:
        """Return the names of the exclusive locks, each with the time of its latest claim."""
        with self._lock:
            return {
                entry.grant.name: entry.since
                for entry in self._entries.values()
                if entry.grant.is_exclusive
            }

    def start_delays(self) -> dict[str, float]:
        """Return the seconds from each run's due time to its claim, by the name of its lock."""
        with self._lock:
            return {
                entry.grant.name: (entry.since - entry.due_at).total_seconds()
                for entry in self._entries.values()
                if entry.due_at
            }

    def names_of(self, run_ids: Iterable[int]) -> set[str]:
        """Return the names of the locks that these runs hold."""
        return {grant.name for grant in map(self.grant_of, run_ids) if grant is not None}

    def schedules(self) -> set[int]:
        """Return the ids of the exclusively locked schedules."""
        with self._lock:
            return {each.schedule_id for each in self._entries.values() if each.grant.is_exclusive}

    def grant_of(self, run_id: int) -> Grant | None:
        with self._lock:
            entry = self._entries.get(run_id)
            return None if entry is None else entry.grant

    def release_runs(self, run_ids: Iterable[int]) -> None:
        """Release the runs' leases with one call per level.

        An unavailable backend is not an error, because its keys expire.
        """
        with self._lock:
            removed = [self._entries.pop(run_id, None) for run_id in run_ids]
        self.release(entry.grant for entry in removed if entry is not None)

    def release(self, grants: Iterable[Grant]) -> None:
        """Release the leases that belong to no run, such as those of failed claims."""
        leased = {grant.owner_token: grant for grant in grants if grant.lease is not None}
        if any(grant.is_exclusive for grant in leased.values()):
            with self._lock:
                for entry in self._entries.values():
                    leased.pop(entry.grant.owner_token, None)
        by_level: dict[str, list[Grant]] = {}
        for grant in leased.values():
            by_level.setdefault(grant.level.name, []).append(grant)
        for batch in by_level.values():
            try:
                batch[0].level.backend.release([each.lease for each in batch if each.lease])
            except LockUnavailable as error:
                logger.info("release_failed count=%d error=%s", len(batch), error)

    def renew(self) -> dict[int, str]:
        """Extend all leases with one call per level; return the lost ones as run id to cause.

        At a non-strict level, a missing key is reacquired with the same owner token: the backend
        was wiped, but the database still assigns the run to this node. Such a lease is lost only if
        another owner holds the lock. At a strict level, a lease is lost if its lock was missing at
        all, or if the backend is unavailable and the lease would expire before the next renewal can
        fail.
        """
        with self._lock:
            current = {run_id: entry for run_id, entry in self._entries.items() if not entry.lost}
        by_level: dict[str, dict[int, _RunLock]] = {}
        for run_id, entry in current.items():
            if entry.grant.name:
                by_level.setdefault(entry.grant.level.name, {})[run_id] = entry
        lost: dict[int, str] = {}
        for batch in by_level.values():
            sent_at = self._clock.monotonic()
            try:
                lost |= self._store_renewals(batch, self._renew_level(batch))
            except LockUnavailable as error:
                logger.info("renew_failed error=%s", error)
                lost |= self._expire(batch, error.cause, sent_at)
        return lost

    def _renew_level(self, entries: Mapping[int, _RunLock]) -> dict[str, Lease]:
        level = next(iter(entries.values())).grant.level
        grants = {entry.grant.owner_token: entry.grant for entry in entries.values()}
        leases = [grant.lease for grant in grants.values() if grant.lease is not None]
        renewed = level.backend.renew(leases, self._ttl_ms) if leases else {}
        missing = {
            entry.grant.name: entry.grant.owner_token
            for entry in entries.values()
            if entry.grant.name not in renewed
        }
        if missing and not level.is_strict:
            renewed |= level.backend.acquire(missing, self._ttl_ms)
        return renewed

    def _store_renewals(
        self, entries: Mapping[int, _RunLock], leases: dict[str, Lease]
    ) -> dict[int, str]:
        lost: dict[int, str] = {}
        stray: list[Grant] = []
        with self._lock:
            for run_id, entry in entries.items():
                lease = leases.get(entry.grant.name)
                if lease is not None:
                    grant = entry.grant.with_lease(lease)
                    if self._entries.get(run_id) is entry:
                        entry.grant = grant
                    else:
                        # The run ended while its lease was being renewed, so release the new lease.
                        stray.append(grant)
                elif self._entries.get(run_id) is entry and entry.grant.lease is not None:
                    entry.lost = True
                    lost[run_id] = self._cause(entry.grant)
        self.release(stray)
        return lost

    def _expire(
        self, entries: Mapping[int, _RunLock], cause: str, sent_at: float
    ) -> dict[int, str]:
        now = self._clock.monotonic()
        # Estimate when the next renewal will have a result. It begins a third of the TTL from now,
        # and may take as long to fail as this one did.
        next_result_at = now + self._ttl_ms / 3000 + (now - sent_at)
        lost: dict[int, str] = {}
        with self._lock:
            for run_id, entry in entries.items():
                lease = entry.grant.lease
                if lease is None or not entry.grant.level.is_strict:
                    continue
                if lease.expires_at <= next_result_at:
                    entry.lost = True
                    lost[run_id] = f"lock {lease.name!r} could not be renewed, {cause}"
        return lost

    def _cause(self, grant: Grant) -> str:
        if grant.level.is_strict:
            return f"lock {grant.name!r} was lost at level {grant.level.name!r}"
        return f"lock {grant.name!r} is held by another owner"
