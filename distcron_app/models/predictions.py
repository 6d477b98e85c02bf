"""Predict a schedule's runs, assuming that nodes are on time and that no runs overlap."""

from collections.abc import Iterator
from datetime import datetime

from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.timetable.forecast import Stretch, end_of_runs
from distcron_app.timetable.kinds import MICROSECOND
from distcron_app.timetable.planning import SchedulePlanner, SchedulingRules
from distcron_app.timetable.rules import runs_left
lazy from distcron_app.models.schedules import Schedule


class Prediction:
    """Iterates over a schedule's upcoming scheduled times. Any use may raise TimetableError.

    The times normally start at ``next_run_at``. If the schedule is paused until a set time, they
    start with the runs that follow its resume. Otherwise, ``from_now`` starts them after ``now``,
    whatever the schedule's state.
    """

    def __init__(
        self, schedule: Schedule, now: datetime | None = None, *, from_now: bool = False
    ) -> None:
        self._schedule = schedule
        self.resumes_at = resumes_at(schedule, now)
        self._after = self.resumes_at or (now if from_now else None)
        # Maps each time that is missed during the pause and runs after the resume to its due time,
        # oldest first.
        self.catch_up: dict[datetime, datetime] = {}
        if self.resumes_at:
            self._plan_catch_up(self.resumes_at)

    def __iter__(self) -> Iterator[datetime]:
        yield from self.catch_up
        yield from times_from(self._schedule, self.first, self.runs_left)

    @property
    def first(self) -> datetime | None:
        """Return the first regular scheduled time, which follows any runs in ``catch_up``."""
        schedule = self._schedule
        if self._after is not None:
            return schedule.first_after(self._after)
        return schedule.next_run_at if schedule.state == schedule.State.ACTIVE else None

    @property
    def runs_left(self) -> int | None:
        """Return how many runs ``max_runs`` allows after ``catch_up``, or None if unlimited."""
        return runs_left(self._schedule.max_runs, self._schedule.runs_planned + len(self.catch_up))

    def due_at(self, at: datetime) -> datetime:
        """Return when the run for ``at`` may start, after start jitter or a catch-up delay."""
        return self.catch_up.get(at) or self._schedule.spread(at)

    def is_beyond_limit(self, at: datetime) -> bool:
        """Return True if the runs before ``at`` use up ``max_runs``, without listing them."""
        left, first = self.runs_left, self.first
        if not left or first is None:
            return left == 0 and at not in self.catch_up
        before = Stretch(self._schedule.timetable(), first - MICROSECOND, at - MICROSECOND)
        if before.size < left:
            return False
        return bool(end_of_runs(before.without(self._schedule.skipped_days()), left))

    def _plan_catch_up(self, now: datetime) -> None:
        """Fill ``catch_up`` by planning as a node would if it resumed the schedule at ``now``."""
        schedule, rules = self._schedule, SchedulingRules.of(self._schedule)
        due = schedule.first_after(pending_after(schedule, now) or now)
        if due is None or due > now:
            return
        grace = get_config().allowed_delay_seconds(rules.misfire_grace_seconds)
        timetable, holidays = schedule.timetable(), schedule.skipped_days()
        planner = SchedulePlanner(schedule.pk, rules, timetable, holidays, grace)
        while due is not None and due <= now and self.runs_left != 0:
            step = planner.step(due, now, self.runs_left)
            if step.run is not None:
                self.catch_up[step.run] = max(now, schedule.spread(step.run))
            # Leave out the runs that the catch-up rate would hold in the queue until they expire.
            self.catch_up.update(run for run in step.queue if not planner.has_expired(*run))
            due = step.next


def resumes_at(schedule: Schedule, now: datetime | None = None) -> datetime | None:
    """Return when a node resumes the schedule, or None if it has no pause that ends by itself."""
    until: datetime | None = schedule.paused_until
    if schedule.state != schedule.State.PAUSED or until is None or schedule.waits_for_code:
        return None
    return max(until, now or utc_now())


def pending_after(paused: Schedule, now: datetime) -> datetime | None:
    """Return the time after which a resume applies the misfire policy to missed runs.

    Return None if the resume skips all missed runs.
    """
    start: datetime | None = paused.planned_from
    if paused.on_resume == paused.OnResume.MISFIRE:
        return start
    end = paused.pause_ended_at(now)
    return end and max(end, start or end)


def times_from(schedule: Schedule, at: datetime | None, runs: int | None) -> Iterator[datetime]:
    """Yield the scheduled times from ``at`` on, stopping after ``runs`` of them unless it is None.

    Times that the holiday calendar excludes are yielded too, but are not counted.
    """
    while at is not None and runs != 0:
        yield at
        if runs is not None and not schedule.excluded(at):
            runs -= 1
        at = schedule.first_after(at)
