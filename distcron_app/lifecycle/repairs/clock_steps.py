"""Repair schedules and runs that were written while the database clock was ahead.

Occurrences that were skipped as misfires are still in the future, and are planned again.
Occurrences that ran early keep their rows, so the unique key prevents a second run.
"""

import copy
from datetime import date, datetime, timedelta

from django.db.models import F, OuterRef, Q

from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.models import Attempt, Run, RunDay, Schedule, ScheduleQuerySet
from distcron_app.models.relations import unprotected
from distcron_app.timetable import rules

# Clock corrections below this are ignored, because they delay a run by no more than that.
CLOCK_TOLERANCE = timedelta(seconds=5)
_MAX_EARLY_RUNS = 10_000
_TOO_LATE = Q(state=Run.State.SKIPPED, reason__in=Run.MISSED_REASONS)


def last_occurrence(run: Run) -> datetime:
    """Return the last scheduled time that a row stands for; a skipped row may cover many."""
    last = (run.details or {}).get("last_at")
    first: datetime = run.scheduled_at
    return datetime.fromisoformat(last) if last else first


def schedules_ahead(now: datetime) -> ScheduleQuerySet:
    """Return the schedules whose last run or planning time is wrongly in the future.

    That happens if they were written while the database clock was ahead.
    """
    limit = now + CLOCK_TOLERANCE
    # One skipped run can stand for a range of times, and its scheduled_at is the first of them,
    # which may be in the past. Check its finish time (decided_at) too, to find a range that was
    # recorded while the clock was ahead.
    runs = Run.objects.filter(schedule=OuterRef("pk"))
    return Schedule.objects.alias(
        last_at=runs.last_scheduled("scheduled_at"), decided_at=runs.last_scheduled("finished_at")
    ).filter(Q(last_at__gt=limit) | Q(decided_at__gt=limit) | Q(planned_from__gt=limit))


def rewind(schedule: Schedule, *, force: bool = False) -> bool:
    """Move a locked schedule back to its first future scheduled time that has not run.

    Return True if it moved. Unless ``force`` is set, the schedule is not moved if runs for future
    times may have been pruned, because those times would run again.
    """
    now, before = database_now(), schedule.next_run_at
    row = Schedule.objects.filter(pk=schedule.pk)
    if schedule.state not in (Schedule.State.ACTIVE, Schedule.State.EXHAUSTED):
        return False
    if schedule.state == Schedule.State.ACTIVE and (before is None or before <= now):
        return False
    planned = copy.copy(schedule)
    planned.state, planned.state_reason = Schedule.State.ACTIVE, ""
    planned.plan_next(now)
    if planned.next_run_at is None:
        return False
    planned.next_run_at = _first_not_run(planned, now)
    if planned.next_run_at is None or (before is not None and before <= planned.next_run_at):
        return False
    if not force and _may_have_pruned_runs(schedule, now):
        return False
    _reopen_skipped(schedule, now)
    row.write_plan(planned)
    row.filter(planned_from__gt=now).update(planned_from=now)
    schedule.refresh_from_db()
    return True


def rewind_open_runs() -> None:
    """Bring the due and claim times of open runs back to the present."""
    now = database_now()
    limit = now + CLOCK_TOLERANCE
    queued = Run.objects.filter(state=Run.State.QUEUED, due_at__gt=limit, backfill=None)
    # Move only runs that should be due immediately. Runs with start jitter, and catch-up and
    # backfill runs, are due in the future on purpose.
    due_at_once = Q(reason__in=[Run.Reason.OVERLAP, Run.Reason.RECOVERY, Run.Reason.AGAIN]) | Q(
        Q(scheduled_at=None) | Q(scheduled_at=F("due_at")), reason=Run.Reason.NONE
    )
    with atomic():
        queued.filter(due_at_once).update(due_at=now)
        Run.objects.executing().filter(claimed_at__gt=limit).update(claimed_at=now)
        failed_ahead = Attempt.objects.filter(
            run__in=queued.filter(reason=Run.Reason.RETRY),
            number=F("run__attempt"),
            ended_at__gt=limit,
        )
        for pk, run_id, ended_at, due_at in failed_ahead.values_list(
            "pk", "run", "ended_at", "run__due_at"
        ):
            # This attempt failed while the clock was ahead. Make its retry due after the same
            # backoff, counted from now. Move the attempt's times too, so that the next call does
            # not move the retry again.
            if queued.filter(pk=run_id, due_at=due_at).update(due_at=now + (due_at - ended_at)):
                Attempt.objects.filter(pk=pk).update(started_at=now, ended_at=now)


def _first_not_run(schedule: Schedule, now: datetime) -> datetime | None:
    early = schedule.runs.filter(scheduled_at__gt=now).exclude(_TOO_LATE)
    times = early.order_by("scheduled_at").values_list("scheduled_at", flat=True)
    taken = set(times[:_MAX_EARLY_RUNS])
    candidate: datetime | None = schedule.next_run_at
    while candidate is not None and candidate in taken:
        candidate = schedule.first_after(candidate)
    if len(taken) == _MAX_EARLY_RUNS and candidate is not None and candidate > max(taken):
        return None
    return candidate


def _may_have_pruned_runs(schedule: Schedule, now: datetime) -> bool:
    # Pruned runs leave only daily totals. A run ends after its scheduled time and is counted under
    # the day on which it ended, so totals from the day that the clock jumped to, or later, show
    # that runs for future times may have been pruned.
    return RunDay.objects.filter(schedule=schedule, day__gte=_jumped_to(schedule, now)).exists()


def _jumped_to(schedule: Schedule, now: datetime) -> date:
    """Return the day to which the clock jumped, or today if there is no sign of a jump.

    That is the last day of the skipped range that covers the next scheduled time. Nothing ran
    before that day.
    """
    upcoming = schedule.first_after(now)
    covering = schedule.runs.filter(scheduled_at__lte=upcoming).order_by("-scheduled_at").first()
    return (now if covering is None else max(now, last_occurrence(covering))).date()


def _reopen_skipped(schedule: Schedule, now: datetime) -> None:
    """Remove the records of missed runs for times after ``now``, so that those times run.

    A skipped range that reaches beyond ``now`` is shortened.
    """
    skipped = Run.objects.filter(_TOO_LATE, schedule=schedule)
    unprotected(skipped.filter(scheduled_at__gt=now)).delete()
    run = skipped.filter(scheduled_at__lte=now).order_by("-scheduled_at").first()
    if run is None or last_occurrence(run) <= now:
        return
    rest = rules.span(schedule.timetable(), after=run.scheduled_at, until=now)
    last, count = (run.scheduled_at, 1) if rest is None else (rest.last, rest.count + 1)
    run.details = (run.details or {}) | {"last_at": last.isoformat(), "count": count}
    run.finished_at = now
    run.save(update_fields=["details", "finished_at"])
