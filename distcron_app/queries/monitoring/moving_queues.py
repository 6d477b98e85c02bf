"""Distinguish late work that is only waiting in a busy queue from work that is stalled.

Work is waiting for its turn if a node that can run it has, within the grace period, started or
finished a run that was due no later. Claims do not count, because a claimed run may never start.
"""

from __future__ import annotations

import functools
import itertools
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from django.db.models import Count, Min, Q, QuerySet

from distcron_app.conf import Config
from distcron_app.database.bulk import inline_ids
from distcron_app.database.plans import Derived
from distcron_app.errors import TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.tasks.django_tasks import is_task_job
from distcron_app.models import Incident, Node, ParallelIncident, Run, RunQuerySet, Schedule
from distcron_app.models.environments import is_own_alert
from distcron_app.models.runs import unindexed
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.timetable.rules import build

# Two periods, as multiples of the grace period. A queue is falling behind if its backlog has not
# shrunk within the first, the trend period. Work that has waited longer than the second counts as
# stalled, even if its queue is still moving.
_TREND_PERIODS = 10
_LONGEST_WAIT_PERIODS = 120
# The misfire policy "run_latest" merges the times that pass while a schedule waits into one run. If
# the wait is longer than the trend period and this many later times have passed, the schedule no
# longer counts as merely waiting its turn.
_STARVED_TIMES = 3


class _Waiting(NamedTuple):
    """A queued run, or a due schedule without one (``run_id`` 0)."""

    schedule_id: int
    run_id: int
    queue: str
    job: str
    due_at: datetime
    # True if the wait is so long that the schedule's misfire options will skip this scheduled time,
    # or merge several into one run.
    is_lost: bool = False


class _Work(NamedTuple):
    """The schedules whose runs share slots, and those runs."""

    schedules: QuerySet[Schedule]
    runs: RunQuerySet


def awaiting_turn(
    schedule_ids: Collection[int], run_ids: Collection[int], members: Membership, config: Config
) -> set[tuple[int, int]]:
    """Return the late schedules and runs that are only waiting their turn in a busy queue.

    Each is a pair of the schedule's id and the run's id, which is 0 for a due schedule without a
    run.
    """
    nodes = members.claiming
    if members.maintenance or not (nodes and (schedule_ids or run_ids)):
        return set()
    now, grace = members.now, timedelta(seconds=config.allowed_delay_seconds())
    # Leave out Celery queues. A node needs no free slot to send a run to the broker, so those runs
    # never wait for a turn.
    waiting = [
        each
        for each in _read_waiting(schedule_ids, run_ids, now, config)
        if each.queue not in config.celery_queues
    ]
    # Tasks have their own slots, so their progress says nothing about the other runs.
    tasks = [each for each in waiting if is_task_job(each.job)]
    others = [each for each in waiting if not is_task_job(each.job)]
    scheduled = _Work(Schedule.objects.without_tasks(), Run.objects.without_tasks())
    called = _Work(Schedule.objects.tasks(), Run.objects.tasks())
    in_turn = _in_turn(others, scheduled, nodes, now, grace)
    return in_turn | _in_turn(tasks, called, nodes, now, grace)


def _in_turn(
    waiting: Sequence[_Waiting],
    work: _Work,
    nodes: Sequence[Node],
    now: datetime,
    grace: timedelta,
) -> set[tuple[int, int]]:
    """Apply ``awaiting_turn()`` to work that shares its slots with ``work``."""
    oldest = now - _LONGEST_WAIT_PERIODS * grace
    hopeful = [each for each in waiting if each.due_at >= oldest and not each.is_lost]
    # A task with one run that has waited too long is stalled, whatever its later runs are doing.
    stalled = {each.schedule_id for each in waiting if each.due_at < oldest}
    if all(is_task_job(each.job) and each.schedule_id in stalled for each in hopeful):
        return set()
    reached = _reached(work, nodes, oldest, max(each.due_at for each in hopeful), now - grace)
    moving = [
        each
        for each in hopeful
        if any(
            node.pk in reached
            and reached[node.pk] <= each.due_at
            and node.may_run(each.job, each.queue)
            for node in nodes
        )
    ]
    if not moving:
        return set()
    behind, alerted = _falling_behind(work, waiting, oldest, now, grace), _alerted()
    return {
        (each.schedule_id, each.run_id)
        for each in moving
        if each.queue not in behind and each.schedule_id not in alerted
    }


def _alerted() -> set[int]:
    """Return the ids of the schedules with an open alert about a stall.

    These schedules still count as stalled if their queue moves again. Their alerts would otherwise
    be resolved and reopened each time that the queue moves and stops.
    """
    is_open = Q(is_own_alert(), alerted_at__isnull=False, cleared_at=None)
    first = Incident.objects.filter(is_open).values_list("schedule", flat=True)
    return set(first.union(ParallelIncident.objects.filter(is_open).values("schedule")))


def _read_waiting(
    schedule_ids: Collection[int], run_ids: Collection[int], now: datetime, config: Config
) -> Iterator[_Waiting]:
    is_queued = unindexed(Q(state=Run.State.QUEUED))
    runs = Run.objects.filter(is_queued, pk__in=inline_ids(run_ids)).order_by()
    yield from itertools.starmap(
        _Waiting, runs.values_list("schedule", "pk", "queue", "job", "due_at")
    )
    schedules = Schedule.objects.filter(pk__in=inline_ids(schedule_ids), next_run_at__lt=now)
    options = ("misfire_grace_seconds", "catchup_window_seconds", "start_deadline_seconds")
    timing = ("kind", "interval_seconds", "cron_canonical", "timezone")
    rows = schedules.order_by().values_list(
        "pk", "queue", "job", "next_run_at", "misfire", *options, *timing
    )
    period = config.allowed_delay_seconds()
    count_times = functools.cache(_count_times)
    for pk, queue, job, due_at, misfire, grace, window, deadline, *rule in rows:
        allowed = config.allowed_delay_seconds(grace)
        limit = allowed if misfire == Schedule.Misfire.SKIP else window and max(window, allowed)
        seconds = (now - due_at).total_seconds()
        is_lost = seconds > (limit or seconds) or seconds > (deadline or seconds)
        may_starve = _TREND_PERIODS < seconds / period <= _LONGEST_WAIT_PERIODS
        if may_starve and not is_lost and misfire == Schedule.Misfire.RUN_LATEST:
            is_lost = count_times(due_at, now, *rule) >= _STARVED_TIMES
        yield _Waiting(pk, 0, queue, job, due_at, is_lost)


def _count_times(
    after: datetime, until: datetime, kind: str, interval_seconds: int | None, cron: str, zone: str
) -> float:
    """Estimate how many scheduled times an interval or cron schedule has in a period.

    Other kinds of schedule count as 0, because their times are at least a day apart.
    """
    if kind == Schedule.Kind.INTERVAL and interval_seconds:
        return (until - after).total_seconds() / interval_seconds
    try:
        rules = [build(kind=kind, cron=line, timezone=zone) for line in cron.splitlines()]
    except TimetableError:
        return 0
    return sum(rule.count(after, until) for rule in rules)


def _reached(
    work: _Work, nodes: Sequence[Node], oldest: datetime, newest: datetime, since: datetime
) -> dict[UUID, datetime]:
    """Return how far back in the queue each node has recently taken work, by node id.

    That is the earliest due time, from ``oldest`` to ``newest``, among the runs that the node has
    started or finished after ``since``.
    """
    is_started = Q(state__in=Run.ACTIVE_STATES, started_at__gte=since)
    runs = _due_and_recent(work, Q(due_at__gte=oldest, due_at__lte=newest), since).filter(
        is_started | Q(finished_at__gte=since, started_at__isnull=False),
        node__in=[node.pk for node in nodes],
    )
    return dict(runs.values_list("node").annotate(Min("due_at")))


def _due_and_recent(work: _Work, is_due: Q, since: datetime) -> RunQuerySet:
    """Return the runs outside backfills that match ``is_due``, a range of due times.

    Runs that have not begun, or that ended before ``since``, may be left out.
    """
    runs = work.runs.filter(backfill=None).order_by()
    if not registry.has_tasks():
        return runs.filter(is_due)
    # A backlog of tasks fills the range, so look up the latest ends of each schedule instead.
    ended = Run.objects.filter(
        schedule__in=work.schedules.values("pk"),
        state__in=(*Run.ENDED_STATES, *Run.BROKEN_STATES),
        finished_at__gte=since,
    )
    begun = Run.objects.active_by_index()
    ids = ended.order_by().values("pk").union(begun.order_by().values("pk"), all=True)
    return runs.filter(unindexed(is_due), pk__in=Derived(ids.order_by()))


def _falling_behind(
    work: _Work,
    waiting: Sequence[_Waiting],
    oldest: datetime,
    now: datetime,
    grace: timedelta,
) -> set[str]:
    """Return the queues that had overdue work throughout the trend period, and keep getting more.

    A queue keeps getting more if new work has taken at least half of the places that became free.
    This excludes a queue that is only working through a single burst.
    """
    start = now - _TREND_PERIODS * grace
    moments = [start + count * grace for count in range(_TREND_PERIODS)]
    is_missed = Q(state=Run.State.SKIPPED, reason__in=Run.MISSED_REASONS)
    counts = (
        Count(
            "schedule",
            distinct=True,
            filter=Q(due_at__lt=at - grace)
            & (Q(started_at__gt=at) | Q(is_missed, finished_at__gt=at)),
        )
        for at in moments
    )
    runs = _due_and_recent(work, Q(due_at__gte=oldest, due_at__lt=now - grace), start)
    # Reconstruct each queue's backlog at each of ``moments``: count the schedules that had an
    # overdue run then, which has since started or been skipped as missed. Work that is still
    # waiting is taken from ``waiting`` below.
    rows = runs.values_list("queue").annotate(**{f"at_{n}": each for n, each in enumerate(counts)})
    served = {queue: values for queue, *values in rows}
    first_due: dict[str, datetime] = {}
    arrived = defaultdict[str, set[int]](set)
    for each in waiting:
        first_due[each.queue] = min(each.due_at, first_due.get(each.queue, now))
        if each.due_at >= start - grace:
            arrived[each.queue].add(each.schedule_id)
    return {
        queue
        for queue, schedules in arrived.items()
        for values in [served.get(queue, [0] * _TREND_PERIODS)]
        if 2 * len(schedules) >= values[0]
        if all(n or first_due[queue] < at - grace for n, at in zip(values, moments, strict=True))
    }
