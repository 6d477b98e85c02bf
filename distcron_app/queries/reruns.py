"""Repeat an earlier run: the other runs for its scheduled time, and what has changed since."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime

from django.db.models import Exists, OuterRef, Q
from django.db.models.functions import Coalesce

from distcron_app.database.bulk import inline_ids
from distcron_app.database.exact_json import same_value
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.models.runs import unindexed

_TAKEN_STATES = (Run.State.SUCCEEDED, *Run.OPEN_STATES)
# Code can start any number of runs for one scheduled time. Only the newest are searched.
_MAX_RERUNS = 200


def is_time_taken(run: Run, at: datetime) -> bool:
    """Return whether ``run``, or another of its schedule for ``at``, has succeeded or still may.

    A new run for that time would get the same idempotency key.
    """
    if run.state in _TAKEN_STATES:
        return True
    return any(other.state in _TAKEN_STATES for other in _runs_for(run, at, "state"))


def find_rerun(run: Run) -> Run | None:
    """Return the run that made up for a failed, cancelled or lost one, or else one that still may.

    It has the same scheduled time. If it has other arguments and was due before ``run`` ended, it
    is separate work, such as the same report for another customer.
    """
    if run.state not in Run.RETRYABLE_STATES or run.schedule_id is None:
        return None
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
    """Count these runs for whose scheduled time a later manual run has succeeded. One query."""
    later = Run.objects.filter(
        unindexed(Q(state=Run.State.SUCCEEDED, due_at__gte=OuterRef("finished_at"))),
        schedule=OuterRef("schedule"),
        nominal_at=OuterRef("at"),
    )
    runs = Run.objects.filter(pk__in=inline_ids(run_ids))
    at = Coalesce("effective_at", "scheduled_at", "nominal_at", "due_at")
    return runs.alias(at=at).filter(Exists(later)).count()


def is_same_call(run: Run, other: Run | Schedule) -> bool:
    """Return whether both have the same job and the same arguments, secrets included."""
    return run.job == other.job and same_value(run.arguments, other.arguments)


def changed_arguments(run: Run, schedule: Schedule) -> list[str]:
    """Return the names of the arguments that differ, or none if the job differs too."""
    own, current = run.arguments, schedule.arguments
    if run.job != schedule.job or not (isinstance(own, dict) and isinstance(current, dict)):
        return []
    names = []
    for name in sorted(own | current):
        # In lists, the values are compared as JSON.
        if name not in own or name not in current or not same_value([own[name]], [current[name]]):
            names.append(name)
    return names


def _runs_for(run: Run, at: datetime, *columns: str) -> RunQuerySet:
    """Return the runs of the same schedule for a scheduled time. One may be returned twice."""
    runs = Run.objects.filter(schedule=run.schedule_id).only(*columns).order_by()
    # One part for each index. A condition on the state would invite a scan of all successes.
    return runs.filter(scheduled_at=at).union(
        runs.filter(nominal_at=at), runs.filter(effective_at=at), all=True
    )
