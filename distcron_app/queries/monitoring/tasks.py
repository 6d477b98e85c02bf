"""The state of Django's tasks: their open runs, the Tasks page's rows and the overview's totals."""

import dataclasses
from collections import defaultdict
from collections.abc import Collection
from datetime import datetime
from typing import Any, NamedTuple

from django.db.models import Count, Min, Q, QuerySet

from distcron_app.database.plans import count_rows, read_rows, without_jit
from distcron_app.jobs.workloads import TASKS
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.models.runs import IS_AWAITED_TASK, IS_TASK, unindexed
from distcron_app.queries.history.durations import recent_medians
from distcron_app.queries.history.statistics import RECENT_PERIOD

# The overview counts queued and successful tasks only up to this number.
MAX_COUNT = 10_000
# MySQL may otherwise choose an index by the state alone, and read the runs of any age.
_ENDED_INDEX = "distcron_run_ended"


class TaskLoad(NamedTuple):
    """One task's open runs.

    ``waiting`` runs are due, the first since ``oldest_at``. ``deferred`` runs wait for their
    ``run_after`` or their next attempt.
    """

    waiting: int = 0
    deferred: int = 0
    oldest_at: datetime | None = None
    running: int = 0

    def plus(self, other: TaskLoad) -> TaskLoad:
        return TaskLoad(
            self.waiting + other.waiting,
            self.deferred + other.deferred,
            min(filter(None, (self.oldest_at, other.oldest_at)), default=None),
            self.running + other.running,
        )


@without_jit()
def read_task_loads(now: datetime) -> dict[int, TaskLoad]:
    """Return the load of each task with open runs, by schedule id. No finished run is read."""
    # Filter by environment only if necessary, because the queue's index lacks that column.
    runs = Run.objects.here() if Schedule.objects.are_restricted() else Run.objects.all()
    runs, is_due = runs.of(TASKS), Q(due_at__lte=now)
    # Group in the order of the queue's index. By schedule alone, SQLite would read the history.
    queued = runs.in_lines().order_by().values_list("attempt", "trigger", "schedule")
    rows = queued.annotate(
        waiting=Count("pk", filter=is_due),
        deferred=Count("pk", filter=~is_due),
        oldest_at=Min("due_at", filter=is_due),
    )
    loads: dict[int, TaskLoad] = defaultdict(TaskLoad)
    for _attempt, _trigger, pk, waiting, deferred, oldest_at in rows:
        loads[pk] = loads[pk].plus(TaskLoad(waiting, deferred, oldest_at))
    # A claimed call still waits, for a slot or for the calls before it.
    is_claimed = Q(state=Run.State.CLAIMED)
    claims = runs.filter(state__in=Run.ACTIVE_STATES).order_by().values_list("schedule")
    for pk, waiting, oldest_at, running in claims.annotate(
        waiting=Count("pk", filter=is_claimed),
        oldest_at=Min("due_at", filter=is_claimed),
        running=Count("pk", filter=~is_claimed),
    ):
        loads[pk] = loads[pk].plus(TaskLoad(waiting, 0, oldest_at, running))
    return dict(loads)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskRow:
    """One task's runs. Lost ones count as failed.

    ``succeeded`` and ``failed`` cover the last day, and ``all_failed`` the whole history. The
    last day's failures that count as their schedules' are in ``awaited_failed`` instead.
    """

    schedule: Schedule
    is_in_code: bool
    load: TaskLoad
    succeeded: int
    failed: int
    all_failed: int
    awaited_failed: int
    median_seconds: float | None

    @property
    def needs_attention(self) -> bool:
        return bool(self.failed) or self.schedule.state != Schedule.State.ACTIVE


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskTotals:
    """The numbers of all tasks together. ``queued`` and ``succeeded`` are exact up to MAX_COUNT."""

    queued: int
    running: int
    succeeded: int
    failed: int
    # These count tasks instead of runs.
    paused: int
    failing: int
    blocked: int


def task_rows(now: datetime) -> list[TaskRow]:
    """Return the tasks by name.

    A task that has left the code is included only while it has open runs or recent failures.
    """
    jobs = {job.name for job in TASKS.jobs}
    schedules = list(Schedule.objects.of(TASKS).order_by("name", "pk"))
    ids, since = [each.pk for each in schedules], now - RECENT_PERIOD
    broken = Run.objects.filter(schedule__in=ids).failures()
    loads, medians = read_task_loads(now), recent_medians(ids)
    succeeded = _by_task(_succeeded(ids, since))
    failed = _by_task(broken.filter(finished_at__gte=since))
    all_failed = _by_task(broken.filter(finished_at__isnull=False))
    awaited = Run.objects.filter(IS_AWAITED_TASK, schedule__in=ids, state__in=Run.BROKEN_STATES)
    awaited_failed = _by_task(awaited.filter(finished_at__gte=since))
    return [
        TaskRow(
            schedule=each,
            is_in_code=each.job in jobs,
            load=loads.get(each.pk, TaskLoad()),
            succeeded=succeeded.get(each.pk, 0),
            failed=failed.get(each.pk, 0),
            all_failed=all_failed.get(each.pk, 0),
            awaited_failed=awaited_failed.get(each.pk, 0),
            median_seconds=medians.get(each.pk),
        )
        for each in schedules
        if each.job in jobs or each.pk in loads or each.pk in failed
    ]


def count_queued() -> int:
    """Count the queued tasks, but no more than ``MAX_COUNT`` + 1."""
    # With an equality, SQLite would sort the runs although the index has their order.
    return _capped(Run.objects.in_lines().filter(unindexed(IS_TASK))).count()


def count_succeeded(schedule_ids: Collection[int], now: datetime) -> int:
    """Count these tasks' successes of the last day, but no more than ``MAX_COUNT`` + 1."""
    runs = _succeeded(schedule_ids, now - RECENT_PERIOD).order_by()
    return count_rows(_capped(runs), _ENDED_INDEX)


def _capped(runs: RunQuerySet) -> QuerySet[Any, Any]:
    return runs.values("schedule")[: MAX_COUNT + 1]


def _succeeded(schedule_ids: Collection[int], since: datetime) -> RunQuerySet:
    runs = Run.objects.filter(schedule__in=schedule_ids, state=Run.State.SUCCEEDED)
    return runs.filter(finished_at__gte=since)


def _by_task(runs: Any) -> dict[int, int]:
    # Count finished_at rather than the id, because it is in the index.
    counts = runs.order_by().values_list("schedule").annotate(Count("finished_at"))
    return dict(read_rows(counts, _ENDED_INDEX))
