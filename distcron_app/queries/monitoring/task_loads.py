"""Count the open runs of each task, for the metrics and ``schedulerctl list --tasks``."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from django.db.models import Count, Min, Q

from distcron_app.database.plans import without_jit
from distcron_app.models import Run, Schedule


class TaskLoad(NamedTuple):
    """One task's open runs.

    ``waiting`` runs are due, the first since ``oldest_at``. ``deferred`` runs wait for their
    ``run_after`` or their next attempt.
    """

    waiting: int = 0
    deferred: int = 0
    oldest_at: datetime | None = None
    running: int = 0


@without_jit()
def read_task_loads(now: datetime) -> dict[int, TaskLoad]:
    """Return the load of each task with open runs, by schedule id. No finished run is read."""
    # Filter by environment only if necessary, because the queue's index lacks that column.
    runs = Run.objects.here() if Schedule.objects.are_restricted() else Run.objects.all()
    runs, is_due = runs.tasks(), Q(due_at__lte=now)
    # Group in the order of the queue's index. By schedule alone, SQLite would read the history.
    queued = runs.in_lines().order_by().values_list("attempt", "trigger", "schedule")
    rows = queued.annotate(
        waiting=Count("pk", filter=is_due),
        deferred=Count("pk", filter=~is_due),
        oldest_at=Min("due_at", filter=is_due),
    )
    loads: dict[int, TaskLoad] = {}
    for _attempt, _trigger, pk, waiting, deferred, oldest_at in rows:
        load = loads.get(pk, TaskLoad())
        oldest_at = min(filter(None, (oldest_at, load.oldest_at)), default=None)
        loads[pk] = TaskLoad(load.waiting + waiting, load.deferred + deferred, oldest_at)
    active = runs.filter(state__in=Run.ACTIVE_STATES).order_by().values_list("schedule")
    for pk, count in active.annotate(Count("pk")):
        loads[pk] = loads.get(pk, TaskLoad())._replace(running=count)
    return loads
