"""The definition of a failing schedule, for pages, filters, the CLI, the API, checks and alerts.

A schedule's latest outcome is its succeeded, failed or lost run with the highest id, whatever
triggered it. The schedule is failing if that is a failure. The health check leaves out the
failures that a user has acknowledged. A schedule that does not run here is never failing.
A task's latest outcome is the one that ended last, because its calls start in any order. Outcomes
that are stored together can have the same time, and a failure then counts as the later one.

The functions take the models as arguments, because the models' querysets use them.
"""

from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import groupby
from typing import Any

from django.db.models import Case, Exists, F, OuterRef, Q, Subquery, Value, When
from django.db.models.functions import Coalesce, Greatest
from django.db.models.lookups import GreaterThanOrEqual

from distcron_app.clock import EPOCH
from distcron_app.database.instants import DatabaseNow, InstantField, UtcDay
from distcron_app.database.plans import IndexCondition
from distcron_app.jobs.task_calls import JOB_PREFIX
from distcron_app.jobs.workloads import TASKS

# How long the failure or missed run of a finished schedule, or the failure of a task, needs
# attention. Neither has a next run that is certain to clear the problem.
_FINISHED_PERIOD = timedelta(hours=24)


def outcomes(run_model: Any) -> Any:
    """Return the runs that succeeded, failed or were lost."""
    return run_model.objects.filter(state__in=("succeeded", *run_model.BROKEN_STATES))


def is_counted(run_model: Any) -> Q:
    """Return the condition for the runs that extend or end a streak of failures.

    These are the automatically triggered runs that succeeded, failed or were lost.
    """
    states = ("succeeded", *run_model.BROKEN_STATES)
    return Q(state__in=states, trigger__in=run_model.AUTOMATIC_TRIGGERS)


def failure_streaks(runs: Iterable[Any], state_at: datetime | None) -> list[list[Any]]:
    """Return the groups of consecutive failures in ``runs``.

    ``runs`` are one schedule's runs that match ``is_counted()``, sorted by id. A success ends a
    streak, and so does the schedule's last pause or resume at ``state_at``.
    """

    def kind(run: Any) -> tuple[bool, bool]:
        is_current = state_at is None or (run.finished_at or state_at) > state_at
        return run.state != "succeeded", is_current

    return [list(streak) for (has_failed, _), streak in groupby(runs, kind) if has_failed]


def latest_outcome(run_model: Any, schedule: OuterRef, *conditions: Q) -> Subquery:
    """Return a subquery for the id of a schedule's latest succeeded, failed or lost run."""
    latest: Subquery = outcomes(run_model).filter(*conditions).of_schedule(schedule).newest()
    return latest


def latest_task_failure(run_model: Any, schedule: OuterRef) -> Case:
    """Return an expression for the id of a task's latest outcome, or NULL if that is no failure."""

    def last(state: str, column: str) -> Any:
        runs = run_model.objects.filter(schedule=schedule, state=state)
        return (runs if state == "succeeded" else runs.not_awaited()).last_finished(column)

    succeeded, failed, lost = (
        Coalesce(last(state, "finished_at"), Value(EPOCH, InstantField()))
        for state in ("succeeded", "failed", "lost")
    )
    return Case(
        When(GreaterThanOrEqual(failed, Greatest(lost, succeeded)), then=last("failed", "pk")),
        When(GreaterThanOrEqual(lost, succeeded), then=last("lost", "pk")),
    )


def is_failing(schedule_model: Any) -> Any:
    """Return a filter for a queryset of schedules that matches the failing ones."""
    run_model, schedule = schedule_model.runs.rel.related_model, OuterRef(OuterRef("pk"))

    def is_open(latest: Any) -> Exists:
        return Exists(open_failures(run_model.objects.filter(pk=latest(run_model, schedule))))

    if not TASKS.is_used:
        return is_open(latest_outcome)
    of_task = When(job__startswith=JOB_PREFIX, then=is_open(latest_task_failure))
    return Case(of_task, default=is_open(latest_outcome))


def open_failures(latest: Any) -> Any:
    """Return the runs in ``latest`` that make their schedule count as failing.

    ``latest`` is a queryset of runs, each of which is its schedule's ``latest_outcome()``.
    """
    # Failures are kept longer than successes, so a later success may already be pruned. Look for
    # one in the daily totals, which remain.
    days = latest.model.schedule.field.related_model.pruned_days.rel.related_model
    pruned_success = days.objects.filter(
        schedule=OuterRef("schedule"), day__gt=UtcDay(OuterRef("finished_at")), succeeded__gt=0
    )
    is_broken = IndexCondition(F("state"), latest.model.BROKEN_STATES)
    return latest.monitored().filter(is_broken, ~Exists(pruned_success))


def unresolved_misses(run_model: Any) -> Any:
    """Return the missed runs that still need attention.

    A miss is resolved when a later run succeeds, fails or is lost, or when the schedule is paused.
    """
    counts = Q(schedule__state="active") | Q(
        schedule__state="exhausted", finished_at__gte=DatabaseNow(-_FINISHED_PERIOD)
    )
    is_current = Q(schedule__state_at=None) | Q(schedule__state_at__lt=F("finished_at"))
    # Nodes record the miss together with the missed runs that they do catch up. Those have higher
    # ids, but must not resolve the miss. Count only runs that were scheduled after the miss was
    # recorded, or have no scheduled time.
    is_later = Q(scheduled_at=None) | Q(scheduled_at__gt=OuterRef("finished_at"))
    later = latest_outcome(run_model, OuterRef("schedule"), Q(pk__gt=OuterRef("pk")), is_later)
    # Read the ids in a separate query. In a join, PostgreSQL may scan all misfires once for each
    # schedule.
    ids = list(run_model.objects.missed().order_by().values_list("pk", flat=True))
    missed = run_model.objects.filter(pk__in=ids).monitored().filter(counts, is_current)
    return missed.alias(later=later).filter(later__isnull=True)


def unacknowledged_failures(latest: Any) -> Any:
    """Return the ``open_failures()`` in ``latest`` that no user has acknowledged.

    Silencing the error or pausing the schedule acknowledges a failure; an automatic pause does not.
    """
    counts = (
        Q(schedule__state="active")
        | Q(
            schedule__state="paused",
            schedule__state_by=latest.model.schedule.field.related_model.SCHEDULER_ACTOR,
            schedule__auto_pause_after__isnull=False,
        )
        | Q(schedule__state="exhausted", finished_at__gte=DatabaseNow(-_FINISHED_PERIOD))
    )
    is_old_task = Q(trigger="task", finished_at__lt=DatabaseNow(-_FINISHED_PERIOD))
    return open_failures(latest).filter(counts).exclude(is_old_task).not_silenced()
