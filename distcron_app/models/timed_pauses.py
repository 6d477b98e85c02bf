"""Predict what a schedule runs once its timed pause is over."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, NamedTuple

from distcron_app import timetable
from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.lazy import deferred
from distcron_app.models.calendars import exclusions_of

if TYPE_CHECKING:
    from distcron_app.models.schedules import Schedule
    from distcron_app.timetable import calendars
else:
    calendars = deferred("distcron_app.timetable.calendars")


class Resumption(NamedTuple):
    """The end of a timed pause. The scheduled times strictly after ``at`` run as usual.

    ``catch_up`` has the missed times that still run, oldest first, each with its due time.
    """

    at: datetime
    catch_up: Mapping[datetime, datetime]


def resumes_at(schedule: Schedule, now: datetime | None = None) -> datetime | None:
    """Return when a node resumes the schedule, or None if it has no pause that ends by itself."""
    until: datetime | None = schedule.paused_until
    if schedule.state != schedule.State.PAUSED or until is None or schedule.waits_for_code:
        return None
    return max(until, now or utc_now())


def resumption(schedule: Schedule, now: datetime | None = None) -> Resumption | None:
    """Return the end of the schedule's timed pause, or None. May raise TimetableError."""
    at = resumes_at(schedule, now)
    if at is None:
        return None
    left = None if schedule.max_runs is None else max(0, schedule.max_runs - schedule.runs_planned)
    return Resumption(at, dict(itertools.islice(_catch_up(schedule, at), left)))


def _catch_up(schedule: Schedule, now: datetime) -> Iterator[tuple[datetime, datetime]]:
    """Yield the missed times that a node runs on resuming at ``now``, with their due times."""
    rate, deadline = schedule.catchup_per_minute, schedule.start_deadline_seconds

    def is_in_time(at: datetime) -> bool:
        return deadline is None or now <= schedule.spread(at) + timedelta(seconds=deadline)

    for plan in _plans(schedule, now):
        if plan.run is not None and is_in_time(plan.run):
            yield plan.run, max(now, schedule.spread(plan.run))
        for place, at in enumerate(filter(is_in_time, plan.then), 1):
            yield at, now + timedelta(minutes=1) / rate * place if rate else now


def _plans(schedule: Schedule, now: datetime) -> Iterator[timetable.Plan]:
    """Apply the misfire policy until no missed time is left."""
    if schedule.on_resume != schedule.OnResume.MISFIRE or schedule.planned_from is None:
        return
    allowed = schedule.timetable()
    if schedule.calendar is not None and schedule.calendar_action == schedule.Excluded.SKIP:
        exclusions = exclusions_of(schedule.calendar.pk, schedule.calendar.revision)
        allowed = calendars.Excluding(timetable=allowed, exclusions=exclusions)
    grace = get_config().allowed_delay_seconds(schedule.misfire_grace_seconds)
    window = schedule.catchup_window_seconds
    due = timetable.first_after(
        allowed, schedule.planned_from, starts_at=schedule.starts_at, ends_at=schedule.ends_at
    )
    while due is not None and due <= now:
        plan = timetable.plan(
            allowed,
            due_from=due,
            now=now,
            misfire_grace=timedelta(seconds=grace),
            misfire=schedule.misfire,
            catchup_window=None if window is None else timedelta(seconds=window),
            catchup_max=schedule.catchup_max,
            ends_at=schedule.ends_at,
        )
        yield plan
        due = plan.next
