"""Waiting work: queued runs by queue and priority, unclaimed schedules, and backfills."""

import dataclasses
from collections import Counter
from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any

from django.db.models import Count, Min, Q
from django.utils.translation import ngettext

from distcron_app.database.bulk import inline_ids
from distcron_app.database.plans import Derived, without_jit
from distcron_app.jobs.workloads import SCHEDULES, Workload, workload_of_trigger
from distcron_app.lifecycle.task_runs import AWAITED_PRIORITY, PRIORITY_OFFSET
from distcron_app.models import Backfill, Run, Schedule
from distcron_app.models.runs import is_held
from distcron_app.queries.history.run_search import with_schedule_and_node
from distcron_app.timetable.text.phrases import group_digits

# The limit for each list in the backlog, which shows only its oldest entries.
MAX_ROWS = 20


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class QueueDepth:
    """The queued runs of one queue and priority, excluding backfills.

    ``waiting`` runs are due, the first since ``oldest_at``. ``paused`` runs are due too, but
    wait for a resume, and ``later`` runs are not due yet. Each workload has lines of its own.
    """

    queue: str
    priority: int
    waiting: int
    later: int
    oldest_at: datetime | None
    paused: int = 0
    workload: Workload = SCHEDULES

    @property
    def task_priority(self) -> int | None:
        """Return Django's priority, or None if schedules wait for these tasks, which go first."""
        return None if self.priority == AWAITED_PRIORITY else self.priority - PRIORITY_OFFSET


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """All waiting work. Lists of objects are limited to the oldest ``MAX_ROWS``.

    ``lines`` has the counts for each queue and priority, ``oldest`` the due runs that have waited
    longest, and ``unclaimed`` the schedules that are due but have no run yet.
    """

    lines: Sequence[QueueDepth]
    oldest: Sequence[Run]
    unclaimed: Sequence[Schedule]
    has_more_unclaimed: bool
    # Each active backfill with its number of waiting runs.
    backfills: Sequence[tuple[Backfill, int]]

    @property
    def waiting(self) -> int:
        """Return how many queued runs are due, excluding backfills and held runs.

        A held run is one that waits for its schedule to be resumed.
        """
        return sum(depth.waiting for depth in self.lines)

    @property
    def oldest_at(self) -> datetime | None:
        """Return the due time of the run that has waited longest."""
        return min((depth.oldest_at for depth in self.lines if depth.oldest_at), default=None)

    @property
    def is_empty(self) -> bool:
        return not (self.lines or self.unclaimed or self.backfills)


@without_jit()
def backlog(now: datetime) -> Backlog:
    """Return the backlog at the database time ``now``, in four queries."""
    queued = Run.objects.here().filter(state=Run.State.QUEUED)
    in_backfill = Q(backfill__isnull=False, attempt=0, reason="")
    # Look at a run's schedule only if that is paused, because there can be a flood of runs.
    paused = Schedule.objects.filter(state=Schedule.State.PAUSED).order_by().values("pk")
    is_later, is_paused = Q(due_at__gt=now), Q(Q(schedule__in=paused), is_held())
    is_due = ~(is_later | is_paused) & ~in_backfill
    rows: Any = (
        queued.order_by()
        .values("queue", "priority", "trigger", "backfill_id")
        .annotate(
            waiting=Count("pk", filter=is_due),
            later=Count("pk", filter=is_later & ~in_backfill),
            paused=Count("pk", filter=~is_later & is_paused & ~in_backfill),
            oldest_at=Min("due_at", filter=is_due),
            held=Count("pk", filter=in_backfill),
        )
    )
    lines: dict[tuple[str, int, Workload], QueueDepth] = {}
    held: Counter[int | None] = Counter()
    for row in rows:
        held[row.pop("backfill_id")] += row.pop("held")
        workload = workload_of_trigger(row.pop("trigger"))
        depth = QueueDepth(workload=workload, **row)
        if depth.waiting or depth.later or depth.paused:
            key = (depth.queue, depth.priority, workload)
            lines[key] = _merge(lines[key], depth) if key in lines else depth
    planned = Schedule.objects.here().filter(state=Schedule.State.ACTIVE, next_run_at__lte=now)
    unclaimed = list(planned.order_by("next_run_at", "id")[: MAX_ROWS + 1])
    active = Backfill.objects.active().here().select_related("schedule").order_by("id")
    # Start at the earliest due time, because the index of due times has the whole history.
    first_at = min(filter(None, (depth.oldest_at for depth in lines.values())), default=now)
    due = queued.filter(is_due, due_at__gte=first_at).order_by("due_at", "id")
    oldest = Run.objects.filter(pk__in=Derived(due.values("pk")[:MAX_ROWS])).order_by(
        "due_at", "id"
    )
    return Backlog(
        lines=sorted(lines.values(), key=lambda depth: (depth.queue, -depth.priority)),
        oldest=list(with_schedule_and_node(oldest)),
        unclaimed=unclaimed[:MAX_ROWS],
        has_more_unclaimed=len(unclaimed) > MAX_ROWS,
        backfills=[(backfill, held[backfill.pk]) for backfill in active[:MAX_ROWS]],
    )


def count_held(schedule_ids: Collection[int]) -> int:
    """Count the runs that wait for these schedules to be resumed."""
    return Run.objects.held().filter(schedule__in=inline_ids(schedule_ids)).count()


def describe_held(count: int) -> str:
    """Return a notice that ``count`` queued runs start after a resume, or "" if it is 0."""
    message = ngettext(
        "%s queued run has waited during the pause, and starts after the resume.",
        "%s queued runs have waited during the pause, and start after the resume.",
        count,
    )
    return message % group_digits(count) if count else ""


def _merge(first: QueueDepth, second: QueueDepth) -> QueueDepth:
    return dataclasses.replace(
        first,
        waiting=first.waiting + second.waiting,
        later=first.later + second.later,
        paused=first.paused + second.paused,
        oldest_at=min(filter(None, (first.oldest_at, second.oldest_at)), default=None),
    )
