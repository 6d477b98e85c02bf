"""Queries for reruns: other runs for the same scheduled time, and changes since the first."""

from collections.abc import Collection
from datetime import UTC, datetime

from django.db.models import BigIntegerField, Exists, OuterRef, Q
from django.db.models.functions import Coalesce

from distcron_app.database.bulk import inline_ids
from distcron_app.database.exact_json import same_value
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.models.runs import unindexed

TAKEN_STATES = (Run.State.SUCCEEDED, *Run.OPEN_STATES)
# Code can start any number of runs for one scheduled time. Only the newest are searched.
_MAX_RERUNS = 200


def find_repeated(schedule: Schedule, at: datetime, like: Run | None) -> Run | None:
    """Return the chained run that a manual run for the scheduled time ``at`` repeats, or None.

    The manual run inherits that run's parent. ``like`` is the run that is being run again, if any.
    If its scheduled time is ``at``, it is the only candidate. Otherwise the result is an
    unsuccessful chained run: the oldest that no run has made up for, or else the newest. If ``at``
    is a whole second, it matches any time within that second.
    """
    at = at.astimezone(UTC)
    if like is not None and (like.schedule_id, like.scheduled_time) == (schedule.pk, at):
        return like if like.has_parent else None
    # If the schedule has a scheduled run at that time, the manual run repeats that run, and so
    # inherits no parent.
    if Run.objects.filter(schedule=schedule.pk, scheduled_at=at).exists():
        return None
    last_at = at if at.microsecond else at.replace(microsecond=999_999)
    chained = Run.objects.own().filter(
        unindexed(Q(schedule=schedule.pk, parent__isnull=False)),
        effective_at__gte=at,
        effective_at__lte=last_at,
    )
    columns = ("state", "parent", *Run.SCHEDULED_TIME_FIELDS)
    runs = sorted(chained.only(*columns).order_by(), key=lambda run: run.pk)
    handled = {run.parent_id for run in runs if run.state in TAKEN_STATES}
    unsuccessful = [run for run in runs if run.state not in TAKEN_STATES]
    for run in unsuccessful:
        if run.parent_id not in handled:
            return run
    return unsuccessful[-1] if unsuccessful else None


def is_time_taken(run: Run, at: datetime) -> bool:
    """Return whether ``run``, or another run of its schedule for ``at``, succeeded or is open.

    A new run for that time would get the same idempotency key.
    """
    if run.state in TAKEN_STATES:
        return True
    return any(other.state in TAKEN_STATES for other in _runs_for(run, at, "state"))


def find_rerun(run: Run) -> Run | None:
    """Return the rerun that made up for an unsuccessful run, or else a rerun that is still open.

    A rerun has the same scheduled time and parent. A run with other arguments that was due before
    ``run`` ended is separate work, such as the same report for another customer.
    """
    if not (run.state in Run.RETRYABLE_STATES or run.is_skipped_child) or run.schedule_id is None:
        return None
    if run.workload.has_calls:
        return None  # Calls that were enqueued at the same time are separate work.
    others = _runs_for(run, run.scheduled_time, "state", "due_at", "job", "arguments")
    ended_at = run.finished_at or run.due_at
    pending = None
    for other in others.order_by("-id")[:_MAX_RERUNS]:
        if other.due_at < ended_at and not is_same_call(run, other):
            continue
        if other.state == Run.State.SUCCEEDED:
            return other
        if other.state in Run.OPEN_STATES:
            pending = other
    return pending


def count_made_up(run_ids: Collection[int]) -> int:
    """Count the runs that a later manual run with the same time and parent made up for.

    The later run must have succeeded. Takes one query.
    """
    parent = Coalesce("parent_id", 0, output_field=BigIntegerField())
    later = Run.objects.alias(after=parent).filter(  # type: ignore[misc]
        unindexed(Q(state=Run.State.SUCCEEDED, due_at__gte=OuterRef("finished_at"))),
        schedule=OuterRef("schedule"),
        nominal_at=OuterRef("at"),
        after=OuterRef("after"),
    )
    runs = Run.objects.filter(pk__in=inline_ids(run_ids))
    at = Coalesce("effective_at", "scheduled_at", "nominal_at", "due_at")
    return runs.alias(at=at, after=parent).filter(Exists(later)).count()


def is_same_call(run: Run, other: Run | Schedule) -> bool:
    """Return whether a run and another run or schedule have the same job and unmasked arguments."""
    return run.job == other.job and same_value(run.arguments, other.arguments)


def changed_arguments(run: Run, schedule: Schedule) -> list[str]:
    """Return the names of the arguments that differ between a run and its schedule.

    Return [] if their jobs differ.
    """
    own, current = run.arguments, schedule.arguments
    if run.job != schedule.job or not (isinstance(own, dict) and isinstance(current, dict)):
        return []
    names = []
    for name in sorted(own | current):
        # Wrap the values in lists so that same_value() compares them as JSON, where 1, 1.0 and true
        # are different values.
        if name not in own or name not in current or not same_value([own[name]], [current[name]]):
            names.append(name)
    return names


def _runs_for(run: Run, at: datetime, *columns: str) -> RunQuerySet:
    """Return the runs with the same schedule and parent for a time, possibly with duplicates."""
    runs = Run.objects.filter(schedule=run.schedule_id, parent=run.parent_id)
    runs = runs.only(*columns).order_by()
    # Each part of the union uses its own index. The state is not filtered here, because the
    # database might then scan all successful runs.
    return runs.filter(scheduled_at=at).union(
        runs.filter(nominal_at=at), runs.filter(effective_at=at), all=True
    )
