"""The schedules and queued runs that a node has read."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from distcron_app.clock import EPOCH
from distcron_app.lifecycle import ScheduleSnapshot
from distcron_app.locks.base import occurrence_lock_name, run_lock_name
from distcron_app.models import (
    Schedule,
    exclusions_of,
    is_exclusive,
    timetable_of,
)
from distcron_app.timetable import SHORTEST_CATCHUP, Timetable
from distcron_app.timetable.calendars import Exclusions
from distcron_app.timetable.spread import spread_instant

_MICROSECOND = timedelta(microseconds=1)


@dataclasses.dataclass(frozen=True, eq=False)
class SchedulingRules:
    """A schedule's timing and policies. Schedules with equal rules share one instance."""

    # POLICY_COLUMNS, in their order.
    lock_level: str
    overlap: str
    max_active: int | None
    misfire: str
    misfire_grace_seconds: int | None
    catchup_window_seconds: int | None
    catchup_max: int
    catchup_per_minute: int | None
    start_deadline_seconds: int | None
    max_runs: int | None
    ends_at: datetime | None
    calendar_id: int | None
    calendar_action: str
    spread_by: str
    spread_seconds: int
    spread_key: str
    # TIMETABLE_FIELDS, in their order.
    columns: tuple[Any, ...]

    @functools.cached_property
    def is_exclusive(self) -> bool:
        """Return True if at most one run may be active, so that one lock guards all runs."""
        return is_exclusive(self.overlap, self.max_active)

    @functools.cached_property
    def is_plain(self) -> bool:
        """Return True if no policy can affect a run that is on time."""
        return (
            self.calendar_id is None
            and self.spread_seconds == 0
            and self.start_deadline_seconds is None
            and self.max_runs is None
        )

    def may_be_late(self, late: timedelta) -> bool:
        """Return True if a single missed run is still executed after this delay."""
        window = self.catchup_window or SHORTEST_CATCHUP
        return self.misfire != Schedule.Misfire.SKIP and late <= window

    @property
    def catchup_window(self) -> timedelta | None:
        if self.catchup_window_seconds is None:
            return None
        return timedelta(seconds=self.catchup_window_seconds)


class CachedSchedule(NamedTuple):
    """The parts of a schedule that its runs do not change."""

    digest: int | str
    version: int
    rules: SchedulingRules
    snapshot: ScheduleSnapshot
    # The rendered concurrency key, or "" if the schedule has none.
    scope: str
    # The lock of all its runs, or "" if each scheduled time has its own.
    lock_name: str


class DueSchedule(NamedTuple):
    """A schedule that is due or soon will be. ``now`` is the database's time."""

    pk: int
    cached: CachedSchedule
    next_run_at: datetime
    fencing_token: int
    runs_planned: int
    calendar_revision: UUID | None
    now: datetime

    @property
    def key(self) -> str:
        return self.cached.snapshot.schedule_key

    @property
    def priority(self) -> int:
        return self.cached.snapshot.priority

    @property
    def rules(self) -> SchedulingRules:
        return self.cached.rules

    @property
    def late_seconds(self) -> float:
        return (self.now - self.next_run_at).total_seconds()

    @property
    def lock_name(self) -> str:
        return self.cached.lock_name or occurrence_lock_name(self.pk, self.next_run_at)

    @property
    def calendar(self) -> tuple[int, UUID] | None:
        if self.rules.calendar_id is None or self.calendar_revision is None:
            return None
        return self.rules.calendar_id, self.calendar_revision

    @property
    def timetable(self) -> Timetable:
        return timetable_of(self.rules.columns, self.calendar, self.rules.calendar_action)

    @property
    def exclusions(self) -> Exclusions | None:
        if self.calendar is None or self.rules.calendar_action != Schedule.Excluded.SKIP:
            return None
        return exclusions_of(*self.calendar)

    @property
    def runs_left(self) -> int | None:
        """Return how many runs may follow the current one, or None for no limit.

        The claim decides whether the current one counts, because only it sees overlaps.
        """
        if self.rules.max_runs is None:
            return None
        return max(0, self.rules.max_runs - self.runs_planned - 1)

    def has_expired(self, at: datetime) -> bool:
        """Return True if the start deadline of this scheduled time has passed."""
        seconds = self.rules.start_deadline_seconds
        return seconds is not None and self.now > self.with_jitter(at) + timedelta(seconds=seconds)

    def catchup_times(self, times: Sequence[datetime]) -> tuple[tuple[datetime, datetime], ...]:
        """Pair each missed scheduled time with its earliest start under the catch-up rate."""
        if not self.rules.catchup_per_minute:
            return tuple((at, self.now) for at in times)
        interval = timedelta(minutes=1) / self.rules.catchup_per_minute
        return tuple((at, self.now + interval * index) for index, at in enumerate(times, 1))

    def with_jitter(self, at: datetime) -> datetime:
        rules = self.rules
        return spread_instant(
            rules.spread_by, rules.spread_seconds, rules.spread_key or str(self.pk), at
        )


class QueuedRun(NamedTuple):
    """A queued run. ``now`` is the database's time."""

    pk: int
    schedule_id: int
    due_at: datetime
    attempt: int
    now: datetime
    priority: int
    concurrency_key: str
    lock_level: str
    overlap: str
    max_active: int | None
    job: str
    is_jitter_pending: bool = False

    @property
    def scope(self) -> tuple[int, str]:
        """Return the group in which runs take turns: the concurrency key, or else the schedule."""
        return (0, self.concurrency_key) if self.concurrency_key else (self.schedule_id, "")

    @property
    def lock_name(self) -> str:
        exclusive = is_exclusive(self.overlap, self.max_active)
        key = self.concurrency_key
        return run_lock_name(self.schedule_id, self.due_at, key, is_exclusive=exclusive)


def from_microseconds(microseconds: int) -> datetime:
    return EPOCH + _MICROSECOND * microseconds
