"""Recognize late work that is not stalled: it only waits for a busy queue or for a deploy."""

import functools
import itertools
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from django.db.models import Case, Count, Min, OuterRef, Q
from django.db.models.functions import Coalesce

from distcron_app.conf import Config
from distcron_app.database.bulk import inline_ids
from distcron_app.database.connection import connection
from distcron_app.database.plans import Derived
from distcron_app.errors import TimetableError
from distcron_app.jobs.workloads import TASKS, WORKLOADS, Workload, workload_of
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.attempts.execution import timeout_at
from distcron_app.models import Incident, Node, ParallelIncident, Run, RunQuerySet, Schedule
from distcron_app.models.environments import is_own_alert
from distcron_app.models.runs import IS_TASK, unindexed
from distcron_app.models.schedule_queryset import IS_OF_TASK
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
# A queue has stopped if its active run takes three times as long as the last success or failure.
# That run may have been unusually short or long, so the excess is kept within these bounds.
_MIN_EXCESS, _MAX_EXCESS = timedelta(minutes=8), timedelta(hours=1)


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


def awaiting_turn(
    schedule_ids: Collection[int], run_ids: Collection[int], members: Membership, config: Config
) -> set[tuple[int, int]]:
    """Return the late schedules and runs that are only waiting their turn in a busy queue.

    Each is a pair of the schedule's id and the run's id, which is 0 for a due schedule without a
    run. Work is waiting for its turn if a node that can run it has, within the grace period,
    started or finished a run that was due no later. Claims do not count, because a claimed run may
    never start.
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
    # Each workload has its own slots, so its progress says nothing about the other.
    in_turn: set[tuple[int, int]] = set()
    for workload in WORKLOADS:
        own = [each for each in waiting if workload_of(each.job) is workload]
        in_turn |= _in_turn(own, workload, nodes, now, grace)
    return in_turn


def awaiting_deploy(
    ids: Collection[int], members: Membership, config: Config
) -> tuple[set[int], set[int]]:
    """Return the schedules that may be waiting for new code: on nodes, and on Celery workers.

    That applies to schedules and tasks whose definition was stored within the deploy allowance,
    because old nodes may be leaving their runs to the new code.
    """
    for_nodes, for_celery = set[int](), set[int]()
    if not (ids and members.claiming):
        return for_nodes, for_celery
    recent = Schedule.objects.filter(
        pk_in(ids),
        ~Q(defined_in="") | IS_OF_TASK,
        updated_at__gt=members.now - timedelta(seconds=config.deploy_allowance_seconds),
    )
    grace = timedelta(seconds=config.allowed_delay_seconds())
    for each in recent.only("job", "queue", "updated_at", "next_run_at").order_by():
        was_late = each.next_run_at is not None and each.next_run_at < each.updated_at - grace
        if not was_late and any(
            node.started_at < each.updated_at or not node.may_run(each.job, each.queue)
            for node in members.serving(each.queue)
        ):
            for_nodes.add(each.pk)
        if each.queue in config.celery_queues:
            for_celery.add(each.pk)
    return for_nodes, for_celery


def with_refused_call(run_ids: Collection[int], members: Membership, config: Config) -> set[int]:
    """Return the tasks with a call among these runs that a node has left to the code of a deploy.

    Only such a call has an error before its first attempt.
    """
    if not (run_ids and members.claiming and TASKS.is_used):
        return set()
    since = members.now - timedelta(seconds=config.deploy_allowance_seconds)
    is_refused = Q(IS_TASK, attempt=0, due_at__gt=since) & ~Q(error="")
    calls = Run.objects.filter(pk_in(run_ids), unindexed(is_refused))
    return set(calls.order_by().values_list("schedule", flat=True))


def moving_calls(run_ids: Collection[int], nodes: Collection[Node], since: datetime) -> set[int]:
    """Return those of the overdue runs whose task has made progress that could reach them.

    That is a call that has ended after ``since`` on a node that may serve their queue, or one that
    has started since then and now waits for its retry.
    """
    runs = Run.objects.filter(unindexed(IS_TASK), pk__in=inline_ids(run_ids)).order_by()
    lines: dict[tuple[int, str], list[int]] = {}
    for pk, schedule_id, queue in runs.values_list("pk", "schedule_id", "queue"):
        lines.setdefault((schedule_id, queue), []).append(pk)
    moving: set[int] = set()
    # Usually there is no new retry at all, which saves a query for each task.
    has_retries = bool(lines) and _has_new_retry(since)
    for (schedule_id, queue), ids in lines.items():
        others = [node.pk for node in nodes if not node.serves(queue)]
        if _has_ended(schedule_id, since, others) or (
            has_retries and _has_new_retry(since, _of_task(schedule_id), unindexed(Q(queue=queue)))
        ):
            moving.update(ids)
    return moving


def with_moving_queue(first_ids: Mapping[int, int], since: datetime) -> set[int]:
    """Return the schedules whose given run still waits, while older ones keep starting."""
    if not first_ids:
        return set()
    own = Run.objects.filter(schedule=OuterRef("schedule"))
    active = own.active_by_index().annotate(at=Coalesce("first_started_at", "claimed_at"))
    waiting = Run.objects.filter(pk__in=list(first_ids.values()), state=Run.State.QUEUED)
    rows = waiting.order_by().annotate(turn=active.order_by("-at").values("at")[:1])  # type: ignore[misc]
    moving = set()
    for state in (Run.State.SUCCEEDED, Run.State.FAILED):
        times = map(own.filter(state=state).last_finished, ("started_at", "finished_at"))
        for pk, due_at, turn, began, end in rows.values_list("schedule", "due_at", "turn", *times):
            if _is_moving(due_at, turn, began, end, since):
                moving.add(pk)
    return moving


def within_timeout(ids: Collection[int], since: datetime) -> set[int]:
    """Return the ids of the schedules whose active runs are all still legitimately busy.

    Each run must be waiting for its worker to load, or have a timeout that had not expired at
    ``since``.
    """
    active = Run.objects.filter(schedule__in=ids, state__in=Run.ACTIVE_STATES).order_by()
    active = active.exclude(state=Run.State.CLAIMED, node=None)
    within, others = set(), set()
    for run in active.select_related("schedule").defer("arguments", "checkpoint", "result"):
        ends_at = since if run.state == Run.State.CLAIMED else timeout_at(run)
        if ends_at is not None and ends_at >= since:
            within.add(run.schedule_id or 0)
        else:
            others.add(run.schedule_id or 0)
    return within - others


def _in_turn(
    waiting: Sequence[_Waiting],
    workload: Workload,
    nodes: Sequence[Node],
    now: datetime,
    grace: timedelta,
) -> set[tuple[int, int]]:
    """Apply ``awaiting_turn()`` to the work of one workload."""
    oldest = now - _LONGEST_WAIT_PERIODS * grace
    hopeful = [each for each in waiting if each.due_at >= oldest and not each.is_lost]
    # A task with one run that has waited too long is stalled, whatever its later runs are doing.
    stalled = {each.schedule_id for each in waiting if each.due_at < oldest}
    if all(workload.has_calls and each.schedule_id in stalled for each in hopeful):
        return set()
    reached = _reached(workload, nodes, oldest, max(each.due_at for each in hopeful), now - grace)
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
    behind, alerted = _falling_behind(workload, waiting, oldest, now, grace), _alerted()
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
    workload: Workload, nodes: Sequence[Node], oldest: datetime, newest: datetime, since: datetime
) -> dict[UUID, datetime]:
    """Return how far back in the queue each node has recently taken work, by node id.

    That is the earliest due time, from ``oldest`` to ``newest``, among the runs that the node has
    started or finished after ``since``.
    """
    is_started = Q(state__in=Run.ACTIVE_STATES, started_at__gte=since)
    runs = _due_and_recent(workload, Q(due_at__gte=oldest, due_at__lte=newest), since).filter(
        is_started | Q(finished_at__gte=since, started_at__isnull=False),
        node__in=[node.pk for node in nodes],
    )
    return dict(runs.values_list("node").annotate(Min("due_at")))


def _due_and_recent(workload: Workload, is_due: Q, since: datetime) -> RunQuerySet:
    """Return the runs outside backfills that match ``is_due``, a range of due times.

    Runs that have not begun, or that ended before ``since``, may be left out.
    """
    runs = Run.objects.of(workload).filter(backfill=None).order_by()
    if not TASKS.is_used:
        return runs.filter(is_due)
    # A backlog of tasks fills the range, so look up the latest ends of each schedule instead.
    ended = Run.objects.filter(
        schedule__in=Schedule.objects.of(workload).values("pk"),
        state__in=(*Run.ENDED_STATES, *Run.BROKEN_STATES),
        finished_at__gte=since,
    )
    begun = Run.objects.active_by_index()
    ids = ended.order_by().values("pk").union(begun.order_by().values("pk"), all=True)
    return runs.filter(unindexed(is_due), pk__in=Derived(ids.order_by()))


def _falling_behind(
    workload: Workload,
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
    runs = _due_and_recent(workload, Q(due_at__gte=oldest, due_at__lt=now - grace), start)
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


def _has_ended(schedule_id: int, since: datetime, without_nodes: Collection[UUID]) -> bool:
    states = (*Run.ENDED_STATES, *Run.BROKEN_STATES)
    ended = Run.objects.filter(schedule=schedule_id, state__in=states, finished_at__gte=since)
    return ended.exclude(node__in=without_nodes).exists()


def _of_task(schedule_id: int) -> Q | Case:
    # Without statistics, SQLite would search the task's whole history by this condition.
    return (unindexed if connection.vendor == "sqlite" else Q)(Q(schedule=schedule_id))


def _has_new_retry(since: datetime, *conditions: Q | Case) -> bool:
    is_new = unindexed(Q(started_at__gte=since))
    # exists() would drop the index's order, and PostgreSQL might then read the whole table.
    return bool(Run.objects.in_lines().filter(is_new, *conditions, attempt__gt=0).values("pk")[:1])


def _is_moving(
    due_at: datetime,
    turn: datetime | None,
    began: datetime | None,
    end: datetime | None,
    since: datetime,
) -> bool:
    """Judge by the start of the active run (``turn``), and the times of an earlier one."""
    moved_at, usual = max(due_at, turn or due_at), timedelta()
    if began and end:
        moved_at, usual = max(moved_at, end), end - began
    excess = min(max(2 * usual, _MIN_EXCESS), _MAX_EXCESS)
    return moved_at > due_at and moved_at + usual + excess > since
