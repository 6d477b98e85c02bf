"""Plan the schedules that lack a valid next run time, on nodes that may run different code.

The cost grows with the schedules, so each step gets only a slice of the main loop's time.
"""

import math
import operator
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

from django.db.models import OuterRef, QuerySet
from django.utils.translation import gettext_noop

from distcron_app.clock import Clock
from distcron_app.conf import Config, Environment, current_environment
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.database.rejections import escaped, rejection, write_apart
from distcron_app.database.rowlocks import first_unlocked, lock_available
from distcron_app.errors import ConfigurationError, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.background_validation import is_undecided
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.repairs import clock_steps
from distcron_app.locks.levels import get_level
from distcron_app.models import Run, Schedule, ScheduleQuerySet
from distcron_app.models.calendar_changes import forget_changed_calendars
from distcron_app.models.replanning import History

BATCH = 500
SLICE_SECONDS = 0.1

# Validation calls the job's own code, so an unchanged invalid schedule is not checked each sweep.
RECHECK_SECONDS = 15.0
# The state reason of a schedule whose claim or plan the database rejected. It is stored in English,
# so that every node recognizes it. Only another attempt shows whether the problem persists, so the
# schedule stays invalid for REJECTED_SECONDS, long enough to raise an alert.
REJECTED = gettext_noop("The database rejected a write for this schedule: %s")
REJECTED_SECONDS = 60.0
_REPAIR_SECONDS = 30.0
_REPAIR_BATCH = 100

# The columns that show whether a schedule changed after it was read. An edit, a claim or a change
# of its calendar alters at least one of them.
_CHANGE_MARKS = ("pk", "version", "fencing_token", "planned_from")


class TimeSlices:
    """Gives each step of one sweep a slice of time, and notes whether work is left over."""

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock or Clock()
        self._was_cut = False
        self.has_backlog = False

    def take[T](self, items: Sequence[T]) -> Iterator[T]:
        """Yield at least one of the items, and more until the slice or the batch is used up."""
        self._was_cut, deadline = len(items) >= BATCH, None
        for item in items[:BATCH]:
            if deadline is not None and self._clock.monotonic() >= deadline:
                self._was_cut = True
                return
            yield item
            # Start the slice after the first item, which also pays for the batch's shared queries.
            deadline = deadline or self._clock.monotonic() + SLICE_SECONDS

    def record(self, changed_count: int) -> None:
        """End a step, and set ``has_backlog`` if ``take()`` had to leave items out.

        A step that changed nothing does not count, because it would only repeat the same items.
        """
        self.has_backlog |= self._was_cut and changed_count > 0


@compiled
def _unplanned(environment: Environment) -> ScheduleQuerySet:
    return Schedule.objects.unplanned().here(environment)


def plan_unplanned(slices: TimeSlices | None = None) -> tuple[str, ...]:
    """Plan active schedules that were written without ``save()``; return the invalid keys."""
    unplanned = _unplanned(current_environment())
    if not unplanned.exists():
        return ()
    return plan_batch(unplanned.queryset, slices or TimeSlices(), from_now=False)


def plan_batch(
    schedules: ScheduleQuerySet, slices: TimeSlices, *, from_now: bool
) -> tuple[str, ...]:
    """Compute the next run time of a batch of ``schedules``; return the invalid keys."""
    ids = first_unlocked(plannable(schedules).order_by("pk"), BATCH)
    rows = list(schedules.filter(pk__in=ids).prefetch_related("calendar").order_by("pk"))
    forget_changed_calendars(row.calendar_id for row in rows)
    now, history, planned = database_now(), History(rows), []
    for schedule in slices.take(rows):
        start = schedule.planning_start(now, history)
        schedule.plan_next(max(now, start) if from_now else start)
        planned.append(schedule)
    return _keys(_store_plans(planned, schedules, slices), Schedule.State.INVALID)


def plannable(schedules: ScheduleQuerySet) -> ScheduleQuerySet:
    """Exclude the schedules whose job is registered on other nodes and not on this one."""
    return schedules.exclude(job__in=nodes.registered_jobs().difference(registry.names()))


def _store_plans(
    planned: Sequence[Schedule], among: ScheduleQuerySet, slices: TimeSlices
) -> list[Schedule]:
    """Store the schedules' new next run times, and return the schedules that were stored.

    Rows that are locked, have changed since the read or have left ``among`` are skipped.
    """
    stored: list[Schedule] = []

    def write(part: Sequence[Schedule]) -> None:
        with atomic():
            unchanged = _lock_unchanged(part, among)
            Schedule.objects.write_plans(unchanged)
        stored.extend(unchanged)

    def settle(schedule: Schedule, cause: str) -> None:
        was_invalid = schedule.state == Schedule.State.INVALID
        schedule.state = Schedule.State.INVALID
        reason = escaped(schedule.state_reason) if was_invalid else REJECTED % cause
        schedule.state_reason = reason[:500]
        write([schedule])

    if planned:
        write_apart(planned, write, settle)
    slices.record(len(stored))
    return stored


def _lock_unchanged(schedules: Sequence[Schedule], among: ScheduleQuerySet) -> list[Schedule]:
    rows = among.filter(pk__in=[schedule.pk for schedule in schedules]).order_by("pk")
    current = set(lock_available(rows).values_list(*_CHANGE_MARKS))
    return [each for each in schedules if operator.attrgetter(*_CHANGE_MARKS)(each) in current]


def _keys(schedules: Sequence[Schedule], state: str) -> tuple[str, ...]:
    return tuple(schedule.key for schedule in schedules if schedule.state == state)


def mark_invalid(schedules: ScheduleQuerySet, reason: str) -> bool:
    """Mark the schedules as invalid, and return whether any was marked.

    The reason is escaped if the database rejects it.
    """
    counts: list[int] = []
    if rejection(atomic()(lambda: counts.append(schedules.mark_invalid(reason)))):
        return bool(schedules.mark_invalid(escaped(reason)))
    return bool(counts[0])


class Reactivator:
    """Reactivates the invalid schedules that this node can run.

    Planning continues where it stopped, so the misfire policy applies to the runs missed meanwhile.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._recheck_at: dict[tuple[Any, ...], float] = {}

    def reactivate(self, slices: TimeSlices | None = None) -> tuple[str, ...]:
        """Check a batch of invalid schedules; return the keys of those that are active again."""
        slices, now = slices or TimeSlices(), self._clock.monotonic()
        due = self._due(now)[:BATCH]
        if not due:
            return ()
        invalid = Schedule.objects.filter(state=Schedule.State.INVALID)
        rows = _with_last_occurrence(invalid.filter(pk__in=[mark[0] for mark in due]))
        forget_changed_calendars(row.calendar_id for row, _after in rows.values())
        planned = []
        for mark in slices.take(due):
            self._recheck_at[mark] = now + RECHECK_SECONDS
            if mark[0] in rows and self._plan(*rows[mark[0]]):
                planned.append(rows[mark[0]][0])
        return _keys(_store_plans(planned, invalid, slices), Schedule.State.ACTIVE)

    def _due(self, now: float) -> list[tuple[Any, ...]]:
        """Return the invalid schedules that are due for another check, longest overdue first."""
        invalid = _invalid(self._config.queues, tuple(registry.names()), current_environment())
        rows = invalid.rows() if invalid.exists() else []
        self._recheck_at = {row: self._recheck_at.get(row, now + _delay(row[-1])) for row in rows}
        due = (row for row in rows if self._recheck_at[row] <= now)
        return sorted(due, key=self._recheck_at.__getitem__)

    def _plan(self, schedule: Schedule, after: datetime) -> bool:
        try:
            get_level(schedule.lock_level, config=self._config)
            job = registry.get(schedule.job)
        except ConfigurationError, UnknownJob:
            return False
        if is_undecided(job, schedule.arguments):
            return False
        schedule.state, schedule.state_reason = Schedule.State.ACTIVE, ""
        schedule.plan_next(after)
        return schedule.state != Schedule.State.INVALID


@compiled
def _invalid(
    queues: tuple[str, ...], jobs: tuple[str, ...], environment: Environment
) -> QuerySet[Any, Any]:
    invalid = (
        Schedule.objects.here(environment)
        .filter(state=Schedule.State.INVALID, job__in=jobs)
        .order_by()
    )
    served = invalid.filter(queue__in=queues) if queues else invalid
    return served.values_list("pk", "version", "fencing_token", "state_reason")


def _delay(reason: str) -> float:
    return REJECTED_SECONDS if reason.startswith(REJECTED % "") else 0.0


def _with_last_occurrence(schedules: ScheduleQuerySet) -> dict[int, tuple[Schedule, datetime]]:
    """Return each schedule by id, with the time from which its planning continues.

    Every scheduled run up to that time has already been created or skipped.
    """
    newest_id = Run.objects.filter(schedule=OuterRef("pk")).last_scheduled("pk")
    rows: list[Any] = list(schedules.annotate(newest_id=newest_id).prefetch_related("calendar"))
    newest = Run.objects.in_bulk([row.newest_id for row in rows if row.newest_id])
    found = {}
    for row in rows:
        start, run = row.planned_from or row.created_at, newest.get(row.newest_id)
        found[row.pk] = row, start if run is None else max(start, clock_steps.last_occurrence(run))
    return found


class ClockRepair:
    """Repairs schedules, runs and node leases that a clock step has left in the future.

    The search reads every schedule, so it runs only at startup, after a step, and for as long as
    future rows remain. It is repeated in that case because editing or resuming such a schedule
    would plan it after those rows again.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._search_at = -math.inf
        self._pending: list[int] = []

    def clock_stepped(self) -> None:
        """Make the next ``repair()`` search again."""
        self._search_at, self._pending = -math.inf, []

    def repair(self) -> tuple[str, ...]:
        """Repair a batch of schedules, after a search if one is due.

        Return the keys of the schedules whose next run time was moved back.
        """
        if not self._pending and self._clock.monotonic() >= self._search_at:
            self._search()
        if not self._pending:
            return ()
        batch, self._pending = self._pending[:_REPAIR_BATCH], self._pending[_REPAIR_BATCH:]
        with atomic():
            rows = lock_available(Schedule.objects.filter(pk__in=batch).order_by("pk"))
            return tuple(schedule.key for schedule in rows if clock_steps.rewind(schedule))

    def _search(self) -> None:
        # Set the next search time first, so that a failing search is not repeated in every sweep.
        self._search_at = self._clock.monotonic() + _REPAIR_SECONDS
        ahead = clock_steps.schedules_ahead(database_now())
        self._pending = list(ahead.order_by().values_list("pk", flat=True))
        nodes.rewind_leases(clock_steps.CLOCK_TOLERANCE)
        clock_steps.rewind_open_runs()
        if not self._pending:
            self._search_at = math.inf
