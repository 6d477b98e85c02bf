"""The schedules and queued runs that a node has read."""

from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from distcron_app.clock import EPOCH
from distcron_app.lifecycle import ScheduleSnapshot
from distcron_app.locks.base import occurrence_lock_name, run_lock_name
from distcron_app.models import TIMETABLE_FIELDS, is_exclusive, timetable_of
from distcron_app.models.policies import active_limit
from distcron_app.models.runs import takes_turns
from distcron_app.models.timetables import UsedCalendar, skipped_days
from distcron_app.queries.monitoring.queue_lines import Line
from distcron_app.timetable.calendars import Exclusions
from distcron_app.timetable.kinds import Timetable
from distcron_app.timetable.planning import SchedulingRules

_MICROSECOND = timedelta(microseconds=1)


class CachedSchedule(NamedTuple):
    """The parts of a schedule that its runs do not change."""

    digest: int | str
    version: int
    rules: SchedulingRules
    snapshot: ScheduleSnapshot
    # The rendered concurrency key, or "" if the schedule has none.
    scope: str
    # The lock that all runs of the schedule share, or "" if each scheduled time has its own.
    lock_name: str
    # When the schedule last changed, if it is defined in code.
    synced_at: datetime | None = None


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
    def scope(self) -> tuple[int, str]:
        return _scope(self.pk, self.cached.scope)

    @property
    def late_seconds(self) -> float:
        return (self.now - self.next_run_at).total_seconds()

    @property
    def lock_name(self) -> str:
        return self.cached.lock_name or occurrence_lock_name(self.pk, self.next_run_at)

    @property
    def calendar(self) -> UsedCalendar | None:
        if self.rules.calendar_id is None or self.calendar_revision is None:
            return None
        timezone = self.rules.columns[TIMETABLE_FIELDS.index("timezone")]
        return self.rules.calendar_id, self.calendar_revision, timezone

    @property
    def timetable(self) -> Timetable:
        return timetable_of(self.rules.columns, self.calendar, self.rules.calendar_action)

    @property
    def exclusions(self) -> Exclusions | None:
        return skipped_days(self.calendar, self.rules.calendar_action)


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
    is_jitter_pending: bool
    trigger: str
    recoveries: int
    # When the run's schedule last changed, if it is defined in code.
    synced_at: datetime | None = None

    @property
    def scope(self) -> tuple[int, str]:
        return _scope(self.schedule_id, self.concurrency_key)

    @property
    def line(self) -> Line:
        return Line(self.attempt, self.trigger, self.schedule_id)

    @property
    def active_limit(self) -> int | None:
        return active_limit(self.overlap, self.max_active)

    @property
    def is_exclusive(self) -> bool:
        return is_exclusive(self.overlap, self.max_active)

    @property
    def takes_turns(self) -> bool:
        return takes_turns(self.trigger, self.attempt, self.recoveries)

    @property
    def lock_name(self) -> str:
        return run_lock_name(
            self.schedule_id,
            self.due_at,
            self.concurrency_key,
            is_exclusive=self.is_exclusive,
            run_id=None if self.takes_turns else self.pk,
        )


def _scope(schedule_id: int, concurrency_key: str) -> tuple[int, str]:
    """Return the group to which a limit applies: the concurrency key, or else the schedule."""
    return (0, concurrency_key) if concurrency_key else (schedule_id, "")


def from_microseconds(microseconds: int) -> datetime:
    return EPOCH + _MICROSECOND * microseconds
