"""Decide which failures are reported for the schedules whose ``alert_after`` is above 1.

Failures are counted in the history, so runs need no counter, and it does not matter which node ran
them or how many have ended since the last scan.
"""

from collections import defaultdict
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.db.models import Exists, OuterRef, Q

from distcron_app.database.bulk import inline_ids
from distcron_app.lifecycle.history.retention import PruneOptions, group_by_retention
from distcron_app.models import Run, Schedule
from distcron_app.models.failing import failure_streaks, is_counted
from distcron_app.models.runs import unindexed

# Limit the schedules per query, because each adds a condition and SQLite limits the depth of an
# expression.
_SCHEDULES_PER_QUERY = 200


def reportable_failures(
    first_runs: Mapping[int, int], limits: Mapping[int, int], task_starts: Mapping[int, datetime]
) -> set[int]:
    """Return the ids of the failures that have reached their limit, or that no run will follow.

    ``first_runs`` maps each schedule's id to the id of its first failure to decide on, and
    ``limits`` to its ``alert_after``. For tasks, ``task_starts`` has the time of that failure.
    """
    if not first_runs:
        return set()
    # Cap each ``alert_after`` at the number of failed runs that retention keeps. A longer streak
    # would be pruned before it was complete, and would never alert.
    limits = {
        pk: min(limits[pk], retention.failed or limits[pk])
        for retention, ids in group_by_retention(list(first_runs), PruneOptions()).items()
        for pk in ids
    }
    # Read the open runs before the outcomes, so that a last run that ends between the two queries
    # is seen by at least one of them.
    open_runs = Run.objects.open().filter(trigger__in=Run.AUTOMATIC_TRIGGERS)
    rows = (
        Schedule.objects.filter(pk__in=inline_ids(first_runs))  # type: ignore[misc]
        .annotate(has_open_run=Exists(open_runs.filter(schedule=OuterRef("pk"))))
        .values_list("pk", "state", "state_at", "state_by", "has_open_run", named=True)
    )
    schedules = {row.pk: row for row in rows.order_by()}
    reportable: set[int] = set()
    outcomes = _outcomes({pk: first_runs[pk] for pk in first_runs.keys() - task_starts}, limits)
    outcomes |= {pk: _task_outcomes(pk, at, limits[pk]) for pk, at in task_starts.items()}
    for pk, runs in outcomes.items():
        schedule = schedules.get(pk)
        for streak in failure_streaks(runs, schedule.state_at if schedule else None):
            # Sort by finish time, because concurrent runs end in any order.
            streak.sort(key=lambda run: run.finished_at)
            reportable.update(run.pk for run in streak[limits[pk] - 1 :])
        if (
            runs
            and runs[-1].state in Run.BROKEN_STATES
            and _is_final(schedule, runs[-1].finished_at)
        ):
            reportable.add(runs[-1].pk)
    return reportable


def _is_final(schedule: Any, failed_at: datetime) -> bool:
    """Return whether the latest failure must be reported because no further run will follow.

    ``schedule`` is None if it was deleted.
    """
    if schedule is None:
        return True
    if schedule.state == Schedule.State.PAUSED:
        # Do not report a failure that precedes a user's pause, because the pause acknowledges it.
        is_automatic = schedule.state_by == Schedule.SCHEDULER_ACTOR
        return bool(is_automatic or (schedule.state_at or failed_at) <= failed_at)
    return schedule.state != Schedule.State.ACTIVE and not schedule.has_open_run


def _task_outcomes(schedule_id: int, start: datetime, limit: int) -> list[Any]:
    """Return a task's outcomes in the order of their ends, from ``limit - 1`` before ``start``."""
    earlier: list[Any] = []
    later: list[Any] = []
    for state in (Run.State.SUCCEEDED, *Run.BROKEN_STATES):
        runs = Run.objects.filter(schedule=schedule_id, state=state).order_by("-finished_at")
        rows = runs.values_list("finished_at", "pk", "state", named=True)
        earlier += rows.filter(finished_at__lt=start)[:limit]
        later += rows.filter(finished_at__gte=start)
    return sorted(earlier, reverse=True)[: limit - 1][::-1] + sorted(later)


def _outcomes(first_runs: Mapping[int, int], limits: Mapping[int, int]) -> dict[int, list[Any]]:
    """Return each schedule's outcomes in id order, for counting streaks.

    The list starts up to ``limit - 1`` outcomes before the schedule's run in ``first_runs``.
    """
    counted = Run.objects.filter(unindexed(is_counted(Run) & Q(finished_at__isnull=False)))
    earlier = counted.of_schedule(OuterRef("schedule")).filter(pk__lte=OuterRef("pk"))
    ranges = []
    for limit in set(limits.values()):
        ids = [run_id for pk, run_id in first_runs.items() if limits[pk] == limit]
        firsts = Run.objects.filter(pk__in=inline_ids(ids)).order_by()
        starts = firsts.values_list("schedule", earlier.newest(skip=limit - 1))
        ranges += [Q(schedule=pk, pk__gte=start or 0) for pk, start in starts]
    outcomes = defaultdict[int, list[Any]](list)
    for index in range(0, len(ranges), _SCHEDULES_PER_QUERY):
        runs = counted.filter(Q(*ranges[index : index + _SCHEDULES_PER_QUERY], _connector=Q.OR))
        rows = runs.order_by().values_list("pk", "schedule", "state", "finished_at", named=True)
        for run in sorted(rows):
            outcomes[run.schedule].append(run)
    return outcomes
