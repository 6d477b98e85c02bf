"""Find stalled schedules: invalid, overdue or blocked ones, which have no failed run to show it.

Every page, command, metric and alert takes its verdict from ``classify_schedules()``.
"""

from __future__ import annotations

import enum
import functools
from collections import defaultdict
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

from django.db.models import (
    BigIntegerField,
    Case,
    Exists,
    F,
    OuterRef,
    Q,
    QuerySet,
    TextField,
    Value,
    When,
)
from django.db.models.functions import Coalesce, Least
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.conf import Config, Environment, current_environment, get_config
from distcron_app.database.compiled import Compiled, Placeholder, compiled
from distcron_app.database.instants import InstantField
from distcron_app.database.jit import without_jit
from distcron_app.db import connection
from distcron_app.errors import TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.tasks.django_tasks import is_task_job
from distcron_app.lazy import deferred
from distcron_app.lifecycle.arrays import array_literal, pk_in
from distcron_app.lifecycle.attempts.execution import timeout_at
from distcron_app.models import ChainLink, Incident, Node, Run, RunQuerySet, Schedule
from distcron_app.models.nodes import merge_queues
from distcron_app.models.runs import unindexed
from distcron_app.models.schedule_queryset import IS_OF_TASK
from distcron_app.queries.chains.lost_parents import LostParent, lost_parents, without_parent
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.monitoring.full_slots import FullSlots, SlotUsage
from distcron_app.queries.monitoring.held_up_tasks import blocking_calls
from distcron_app.queries.monitoring.moving_queues import awaiting_turn
from distcron_app.queries.monitoring.moving_tasks import have_different_queues, moving_calls
from distcron_app.queries.monitoring.queue_lines import leading_run_ids
from distcron_app.queries.monitoring.stranded_tasks import Stranded, find_stranded
from distcron_app.queries.monitoring.unsynced import unsynced_schedules
from distcron_app.queries.scheduling.reasons import translate_reason

if TYPE_CHECKING:
    from distcron_app.queries.locks import foreign
else:
    foreign = deferred("distcron_app.queries.locks.foreign")

Problem = Incident.Problem

# A timestamp further ahead than this means that the database clock was set back.
CLOCK_TOLERANCE = timedelta(minutes=1)
# A claimed run is allowed this many grace periods to start, because it may be waiting in a Celery
# queue that other tasks share, or for its worker to load.
_CLAIMED_GRACE_PERIODS = 10
_LOCK_WAIT_SECONDS = 2
# A queue has stopped if its active run takes three times as long as the last success or failure.
# That run may have been unusually short or long, so the excess is kept within these bounds.
_MIN_EXCESS, _MAX_EXCESS = timedelta(minutes=8), timedelta(hours=1)
# The schedule states that are checked for stalls. A finished (exhausted) schedule is included,
# because its last run may not have ended yet.
_WATCHED_STATES = (Schedule.State.ACTIVE, Schedule.State.EXHAUSTED)


class Cause(enum.IntEnum):
    """Why a schedule is stalled. If several causes apply, the first one is reported."""

    INVALID = enum.auto()
    UNSYNCED = enum.auto()
    LOST_PARENT = enum.auto()
    UNSERVED_QUEUE = enum.auto()
    FOREIGN_LOCK = enum.auto()
    UNCLAIMED = enum.auto()
    TIMEOUT = enum.auto()
    NOT_STARTED = enum.auto()
    CLOCK_STEP = enum.auto()
    SKIPPED = enum.auto()
    HELD_UP = enum.auto()
    STRANDED = enum.auto()


class Lateness(enum.Enum):
    """The verdict on a schedule that no node has claimed within the grace period."""

    STALLED = "overdue"
    IN_TURN = "in_turn"
    IN_MAINTENANCE = "in_maintenance"


_PROBLEMS = {Cause.INVALID: Problem.INVALID, Cause.UNCLAIMED: Problem.OVERDUE}
_WAITING = (Cause.UNCLAIMED, Cause.NOT_STARTED)
# The cause of a candidate that is NOT_STARTED if its task moves only on the nodes of other queues.
_ANY_OVERDUE_TASK = 0
_EXPECTED_IN_MAINTENANCE = (Cause.UNSERVED_QUEUE, Cause.FOREIGN_LOCK, Cause.HELD_UP, *_WAITING)
_DESCRIPTIONS = {
    Cause.UNSYNCED: gettext_lazy(
        "The definition in the nodes' code is not synced. Restart any nodes that run old code. "
        "Otherwise, run this with the deployed code: python manage.py schedulerctl sync"
    ),
    Cause.UNSERVED_QUEUE: gettext_lazy("No node serves the queue %(queue)s."),
    Cause.FOREIGN_LOCK: gettext_lazy(
        "The run waits for a lock that has outlived its run or belongs to another database. If "
        "this persists, give each database its own NAMESPACE."
    ),
    Cause.UNCLAIMED: gettext_lazy(
        "No node has claimed the scheduled run. Check that a node has the job %(job)s, a free "
        "slot and access to the locks."
    ),
    Cause.TIMEOUT: gettext_lazy("Run %(run)s has exceeded its timeout and is still running."),
    Cause.NOT_STARTED: gettext_lazy(
        "Run %(run)s is due but has not started. Check that a node or Celery worker has the job "
        "%(job)s and a free slot."
    ),
    Cause.CLOCK_STEP: gettext_lazy(
        "The database clock was set back, so the next run is scheduled too far in the future. "
        "If this persists, run: python manage.py schedulerctl replan %(key)s"
    ),
    Cause.SKIPPED: gettext_lazy(
        "Several scheduled runs in a row could not start. See run %(run)s for the reason."
    ),
    Cause.HELD_UP: gettext_lazy(
        "Later calls keep waiting for run %(run)s, which has no timeout. If it hangs, cancel it, "
        "and then force it to stop. Set run_timeout_seconds to the longest time that it may need."
    ),
}


_UNKNOWN_TASK = gettext_lazy(
    "No node has this task, so run %(run)s and any later ones keep waiting. Restart the nodes with "
    "code that has the task, or cancel its waiting runs."
)


class Stall(NamedTuple):
    """One stalled schedule. ``run_id`` is the run that shows the problem, if there is one."""

    schedule_id: int
    cause: Cause
    run_id: int | None
    # The name and alert of the node that is still running the schedule, if that node has an alert.
    node_alert: tuple[str, str] | None = None
    # The schedule's run that waits for a sent task, if it has one.
    waiting_run_id: int | None = None
    # The queue in which the run waits for a Celery worker, if it does.
    celery_queue: str = ""
    # The schedule's oldest run that a node is executing, if it keeps later runs from starting.
    running_run_id: int | None = None
    lost_parent: LostParent | None = None
    # The job of the run that has not started. The schedule's job may have changed since.
    job: str = ""
    # That run's queue, which for a task is chosen by each call.
    queue: str = ""
    # Whether that run is a task that none of the nodes has in its code.
    is_unknown_task: bool = False
    paused_nodes: tuple[Node, ...] = ()
    # The schedule, if it is not synced. This is an unsaved instance if the database does not have
    # it.
    unsynced: Schedule | None = None
    stranded: Stranded | None = None
    # The runs that leave no slot for this schedule. ``run_id`` is then one of them.
    full_slots: FullSlots | None = None

    @property
    def problem(self) -> Incident.Problem:
        """Return the kind of problem that the cause counts as: invalid, overdue or blocked."""
        return _PROBLEMS.get(self.cause, Problem.BLOCKED)

    def describe(self, schedule: Schedule) -> str:
        """Return the cause as a sentence in the active language."""
        if self.cause == Cause.INVALID:
            return translate_reason(schedule.state_reason) or _("invalid")
        if self.cause in (Cause.LOST_PARENT, Cause.STRANDED):
            return str(self.lost_parent or self.stranded)
        queue = self.queue if self.queue and schedule.is_task else schedule.queue
        values = {"queue": queue, "job": self.job or schedule.job, "run": self.run_id}
        description = _UNKNOWN_TASK if self.is_unknown_task else _DESCRIPTIONS[self.cause]
        text = str(self.full_slots or str(description) % (values | {"key": schedule.key}))
        paused = {node.name for node in self.paused_nodes if node.serves(queue)}
        for name in sorted(paused):
            text += " " + _("Node %(name)s is paused.") % {"name": name}
        if self.waiting_run_id is not None:
            remedy = _(
                "Run %(run)s is waiting for the result of its task. If the task is gone, cancel "
                "that run. To limit the wait, give the schedule a timeout."
            )
            text = f"{text} {remedy % {'run': self.waiting_run_id}}"
        if self.running_run_id is not None:
            remedy = _(
                "Run %s is still running. If it hangs, cancel it, and then force it to stop."
            )
            text = f"{text} {remedy % self.running_run_id}"
        if self.celery_queue:
            remedy = _(
                "A run is waiting in the Celery queue %s. If another environment or project "
                "shares that queue, give each its own broker or queue."
            )
            text = f"{text} {remedy % self.celery_queue}"
        if self.node_alert is None:
            return text
        report = _("The schedule is still running on node %(node)s, which reports: %(alert)s.")
        return f"{text} {report % {'node': self.node_alert[0], 'alert': self.node_alert[1]}}"


class Verdicts(NamedTuple):
    """The result of ``classify_schedules()``, by schedule id.

    ``stalls`` has the stalled schedules, and ``late`` those that no node has claimed within the
    grace period. A schedule can be in both.
    """

    stalls: Mapping[int, Stall] = {}
    late: Mapping[int, Lateness] = {}

    def ids(self, problem: str) -> list[int]:
        """Return the ids of the schedules with this problem: invalid, overdue or blocked."""
        causes = {each for each in Cause if _PROBLEMS.get(each, Problem.BLOCKED) == problem}
        return [pk for pk, stall in self.stalls.items() if stall.cause in causes]

    def schedules(self, ids: Collection[int]) -> list[Schedule]:
        """Return these stalled schedules, including unsaved ones, in one query."""
        unsaved = [self.stalls[pk].unsynced for pk in ids if pk < 0]
        return [*filter(None, unsaved), *Schedule.objects.filter(pk__in=ids)]

    @property
    def unsynced_keys(self) -> list[str]:
        return sorted(stall.unsynced.key for stall in self.stalls.values() if stall.unsynced)

    @property
    def full_slots(self) -> list[FullSlots]:
        """Return each set of runs that leaves no slot for stalled work."""
        found = filter(None, (stall.full_slots for stall in self.stalls.values()))
        return list({each.first_run_id: each for each in found}.values())

    def late_ids(self, lateness: Lateness) -> list[int]:
        return [pk for pk, each in self.late.items() if each is lateness]

    def state_of(self, pk: int) -> str:
        """Return "blocked" for a blocked schedule, the ``Lateness`` value of a late one, or ""."""
        if pk in self.stalls and self.stalls[pk].problem == Problem.BLOCKED:
            return Problem.BLOCKED.value
        return self.late[pk].value if pk in self.late else ""


@without_jit()
def classify_schedules(members: Membership, config: Config | None = None) -> Verdicts:
    """Find the stalled and the late schedules.

    This takes two queries, and more if those find schedules that may be stalled.
    """
    config = config or get_config()
    nodes = (*members.alive, *members.waiting)
    serving = _Serving.of(members.assigned, [node.queues for node in nodes])
    rows = _read_candidates(serving, members.now, config)
    unsynced = {
        each.pk: Stall(each.pk, Cause.UNSYNCED, None, unsynced=each)
        for each in (() if members.maintenance else unsynced_schedules(members, config))
    }
    if not rows:
        return Verdicts(unsynced)
    candidates = defaultdict[int, list[tuple[int, int]]](list)
    for cause, pk, run_id in sorted(rows):
        candidates[cause].append((pk, run_id))
    _excuse_moving_tasks(candidates, nodes, _limits(members.now, config)["late"])
    _excuse_deploys(candidates, members, config)
    _excuse_refused_calls(candidates, members, config)
    stalls = unsynced | _confirm(candidates, members, config)
    excuse = Lateness.IN_MAINTENANCE if members.maintenance else Lateness.IN_TURN
    unclaimed = (pk for pk, _run in candidates[Cause.UNCLAIMED])
    return Verdicts(stalls, {pk: Lateness.STALLED if pk in stalls else excuse for pk in unclaimed})


def _excuse_moving_tasks(
    candidates: dict[int, list[tuple[int, int]]], nodes: Collection[Node], late: datetime
) -> None:
    """Keep among the NOT_STARTED ``candidates`` only the calls that their task is not reaching."""
    rows = sorted({*candidates[Cause.NOT_STARTED], *candidates.pop(_ANY_OVERDUE_TASK, ())})
    if rows and registry.has_tasks():
        moving = moving_calls([run_id for _pk, run_id in rows], nodes, late)
        candidates[Cause.NOT_STARTED] = [row for row in rows if row[1] not in moving]


def _excuse_refused_calls(
    candidates: dict[int, list[tuple[int, int]]], members: Membership, config: Config
) -> None:
    """Remove the tasks with a call that a node has left to the code of a deploy.

    Only such a call has an error before its first attempt.
    """
    rows = candidates[Cause.NOT_STARTED]
    if rows and members.claiming and registry.has_tasks():
        since = members.now - timedelta(seconds=config.deploy_allowance_seconds)
        is_refused = Q(trigger=Run.Trigger.TASK, attempt=0, due_at__gt=since) & ~Q(error="")
        calls = Run.objects.filter(pk_in([run_id for _pk, run_id in rows]), unindexed(is_refused))
        excused = set(calls.order_by().values_list("schedule", flat=True))
        candidates[Cause.NOT_STARTED] = [row for row in rows if row[0] not in excused]


def _excuse_deploys(
    candidates: dict[int, list[tuple[int, int]]], members: Membership, config: Config
) -> None:
    """Remove from ``candidates`` the work that may only be late because a deploy is under way.

    That applies to schedules and tasks whose definition was stored within the deploy allowance,
    because old nodes may be leaving their runs to the new code.
    """
    # With Celery, also excuse skipped runs. While a run waits for a Celery worker with the new
    # code, its schedule skips the following runs.
    causes = (*_WAITING, Cause.SKIPPED) if config.celery_queues else _WAITING
    ids = {pk for cause in causes for pk, _run in candidates[cause]}
    if not (ids and members.claiming):
        return
    recent = Schedule.objects.filter(
        pk_in(ids),
        ~Q(defined_in="") | IS_OF_TASK,
        updated_at__gt=members.now - timedelta(seconds=config.deploy_allowance_seconds),
    )
    grace = timedelta(seconds=config.allowed_delay_seconds())
    excused: set[tuple[Cause, int]] = set()
    for each in recent.only("job", "queue", "updated_at", "next_run_at").order_by():
        was_late = each.next_run_at is not None and each.next_run_at < each.updated_at - grace
        nodes = [node for node in members.claiming if node.serves(each.queue)]
        if not was_late and any(
            node.started_at < each.updated_at or not node.may_run(each.job, each.queue)
            for node in nodes
        ):
            excused |= {(cause, each.pk) for cause in _WAITING}
        if each.queue in config.celery_queues:
            excused.add((Cause.SKIPPED, each.pk))
    for cause in causes:
        candidates[cause] = [row for row in candidates[cause] if (cause, row[0]) not in excused]


def _confirm(
    candidates: Mapping[int, list[tuple[int, int]]], members: Membership, config: Config
) -> dict[int, Stall]:
    """Check the possible stalls from ``_candidates()``, and return the real ones by schedule id.

    ``candidates`` maps each cause to pairs of a schedule id and a run id, or 0 if there is no run.
    """
    now, grace = members.now, timedelta(seconds=config.allowed_delay_seconds())
    in_turn = awaiting_turn(
        [pk for pk, _run in candidates[Cause.UNCLAIMED]],
        [run_id for _pk, run_id in candidates[Cause.NOT_STARTED]],
        members,
        config,
    )
    suspects: dict[int, dict[int, int]] = {cause: {} for cause in Cause}
    for cause in Cause:
        if members.maintenance and cause in _EXPECTED_IN_MAINTENANCE:
            continue
        for pk, run_id in candidates[cause]:
            if cause not in _WAITING or (pk, run_id) not in in_turn:
                suspects[cause].setdefault(pk, run_id)
    suspects[Cause.CLOCK_STEP] = dict.fromkeys(_delayed(list(suspects[Cause.CLOCK_STEP]), now), 0)
    if waiting := suspects[Cause.FOREIGN_LOCK]:
        suspects[Cause.FOREIGN_LOCK] = {pk: waiting[pk] for pk in foreign.held_up(waiting)}
    suspects[Cause.SKIPPED] = _skipping(
        list(suspects[Cause.SKIPPED]), config.blocked_after_skips, now - grace
    )
    lost = lost_parents(suspects[Cause.LOST_PARENT])
    suspects[Cause.LOST_PARENT] = dict.fromkeys(lost, 0)
    suspects[Cause.STRANDED] = {}
    stalls: dict[int, Stall] = {}
    for cause in Cause:
        for pk, run_id in suspects[cause].items():
            stalls.setdefault(pk, Stall(pk, cause, run_id or None, lost_parent=lost.get(pk)))
    stranded = find_stranded([run_id for _pk, run_id in candidates[Cause.STRANDED]], members)
    for pk, calls in stranded.items():
        if pk not in stalls or stalls[pk].run_id == calls.run_id:
            stalls[pk] = Stall(pk, Cause.STRANDED, calls.run_id, stranded=calls)
    _add_node_alerts(stalls, members)
    _add_running_runs(stalls)
    _add_unstarted_runs(stalls, members)
    _add_paused_nodes(stalls, members)
    _add_full_slots(stalls, members, config)
    return stalls


def may_have_stalls(now: datetime, config: Config) -> bool:
    """Return False only if no schedule is stalled, without reading a ``Membership``.

    Only nodes may call this function, because it relies on their connections having JIT compilation
    off.
    """
    # Unlike ``Membership.served``, this leaves out the queues of nodes that cron or the platform
    # will start again. That is safe, because it can only make this function return True needlessly.
    rows = _served_queues().rows()
    if not rows or any(unsynced for _queues, unsynced in rows):
        return True
    queue_lists = [queues for queues, _unsynced in rows]
    return bool(_read_candidates(_Serving.of(merge_queues(queue_lists), queue_lists), now, config))


@compiled
def _served_queues() -> QuerySet[Any]:
    return Node.objects.accepting().order_by().values_list("queues", "unsynced")


def _add_node_alerts(stalls: dict[int, Stall], members: Membership) -> None:
    """Attach the alerts of the nodes on which the stalled schedules are still running.

    An alert may explain why a run does not end, for example because another schedule blocks its
    event loop.
    """
    alerts = {node.pk: (node.name, node.alert) for node in members.alive if node.alert}
    held = {pk for pk, stall in stalls.items() if stall.cause in (Cause.TIMEOUT, Cause.SKIPPED)}
    if alerts and held:
        running = Run.objects.filter(state=Run.State.RUNNING, node__in=alerts).order_by()
        for pk, node_id in running.values_list("schedule", "node"):
            if pk in held:
                stalls[pk] = stalls[pk]._replace(node_alert=alerts[node_id])


def _add_running_runs(stalls: dict[int, Stall]) -> None:
    if held := {pk for pk, stall in stalls.items() if stall.cause == Cause.SKIPPED}:
        running = Run.objects.filter(state=Run.State.RUNNING).order_by("-pk")
        for pk, run_id, node_id in running.values_list("schedule", "pk", "node"):
            if pk in held and node_id is None:
                stalls[pk] = stalls[pk]._replace(waiting_run_id=run_id)
            elif pk in held:
                stalls[pk] = stalls[pk]._replace(running_run_id=run_id)


def _add_paused_nodes(stalls: dict[int, Stall], members: Membership) -> None:
    nodes = (*members.alive, *members.waiting)
    if paused := tuple(node for node in nodes if node.pk in members.paused):
        for pk, stall in stalls.items():
            if stall.cause in _WAITING:
                stalls[pk] = stall._replace(paused_nodes=paused)


def _add_full_slots(stalls: dict[int, Stall], members: Membership, config: Config) -> None:
    waiting = [pk for pk, stall in stalls.items() if stall.cause in _WAITING]
    if not (waiting and members.claiming):
        return
    blocking = functools.cache(SlotUsage(members.claiming, config).blocking)
    schedules = Schedule.objects.filter(pk_in(waiting)).order_by()
    for pk, job, queue in schedules.values_list("pk", "job", "queue"):
        stall = stalls[pk]
        if full := blocking(stall.job or job, stall.queue or queue):
            stalls[pk] = stall._replace(full_slots=full, run_id=full.first_run_id)


def _add_unstarted_runs(stalls: dict[int, Stall], members: Membership) -> None:
    causes = (Cause.UNSERVED_QUEUE, Cause.NOT_STARTED, Cause.SKIPPED)
    if held := {pk for pk, stall in stalls.items() if stall.cause in causes and stall.run_id}:
        shown = {stalls[pk].run_id or 0 for pk in held}
        runs = Run.objects.order_by().values_list("schedule", "pk", "job", "queue", "state", "node")
        rows = runs.filter(state=Run.State.CLAIMED, node=None).union(runs.filter(pk_in(shown)))
        for pk, run_id, job, queue, state, node_id in rows.order_by():
            if pk in held and run_id in shown:
                serving = [node for node in members.claiming if node.serves(queue)]
                is_unknown = bool(serving) and not any(node.may_run(job, queue) for node in serving)
                stalls[pk] = stalls[pk]._replace(
                    job=job, queue=queue, is_unknown_task=is_unknown and is_task_job(job)
                )
            if pk in held and state == Run.State.CLAIMED and node_id is None:
                stalls[pk] = stalls[pk]._replace(celery_queue=queue)


class _Serving(NamedTuple):
    """The queues that have a node (None is all), and whether nodes for tasks differ in them."""

    queues: frozenset[str] | None
    has_tasks: bool
    has_split_tasks: bool

    @classmethod
    def of(cls, queues: frozenset[str] | None, by_node: Collection[list[str]]) -> _Serving:
        has_tasks = registry.has_tasks()
        return cls(queues, has_tasks, has_tasks and have_different_queues(by_node))


def _limits(now: datetime, config: Config) -> dict[str, Any]:
    """Return the parameters of ``_candidates()``.

    They are plain values rather than SQL expressions, so that the query planner can estimate how
    few rows they select.
    """
    claimed_seconds = _CLAIMED_GRACE_PERIODS * config.misfire_grace_seconds
    return {
        "late": now - timedelta(seconds=config.allowed_delay_seconds()),
        "very_late": now - timedelta(seconds=config.allowed_delay_seconds(claimed_seconds)),
        "ahead": now + CLOCK_TOLERANCE,
        # The nodes of another database can hold a lock of the same name. Report a wait for such a
        # lock after a few seconds instead of the usual grace period, because the wait lasts as long
        # as that database's job.
        "locked_out": now - timedelta(seconds=config.allowed_delay_seconds(_LOCK_WAIT_SECONDS)),
    }


def _read_candidates(serving: _Serving, now: datetime, config: Config) -> list[tuple[Any, ...]]:
    """Return (cause, schedule id, run id or 0) for each schedule that may be stalled."""
    limits = _limits(now, config)
    blocking = blocking_calls(limits["very_late"]) if registry.has_tasks() else ()
    held_up = [(Cause.HELD_UP, run.schedule_id, run.pk) for run in blocking]
    return _query_candidates(serving, limits, config) + held_up


def _query_candidates(
    serving: _Serving, limits: Mapping[str, Any], config: Config
) -> list[tuple[Any, ...]]:
    # If one schedule has many queued runs, check only the first ones. If any of its queued runs is
    # stalled, the first ones are stalled too.
    ids = leading_run_ids(limits["late"])
    levels, environment = tuple(config.strict_levels), current_environment()
    if ids is None:
        return _all_candidates(serving, levels, environment).rows(**limits)
    if connection.vendor == "postgresql":
        query = _candidates_in_array(serving, levels, environment)
        return query.rows(ids=array_literal(ids), **limits)
    leading, begun = Run.objects.filter(pk_in(ids)), Run.objects.active_by_index()
    return Compiled(_candidates(serving, levels, environment, leading, begun)).rows(**limits)


@compiled
def _candidates_in_array(
    serving: _Serving, levels: tuple[str, ...], environment: Environment
) -> Any:
    leading = Run.objects.filter(pk_in(Placeholder("ids", TextField())))
    return _candidates(serving, levels, environment, leading, Run.objects.active_by_index())


@compiled
def _all_candidates(serving: _Serving, levels: tuple[str, ...], environment: Environment) -> Any:
    return _candidates(serving, levels, environment, Run.objects.all())


def _candidates(
    serving: _Serving,
    levels: tuple[str, ...],
    environment: Environment,
    leading: RunQuerySet,
    begun: RunQuerySet | None = None,
) -> Any:
    """Return a query for the schedules and runs that may be stalled.

    ``levels`` are the strict lock levels. Only the open runs in ``leading`` are checked. With a
    backlog, ``begun`` has the active runs.
    """
    late = Placeholder("late", InstantField())
    very_late = Placeholder("very_late", InstantField())
    ahead = Placeholder("ahead", InstantField())
    locked_out = Placeholder("locked_out", InstantField())
    here = Schedule.objects.here(environment)
    active = here.filter(state=Schedule.State.ACTIVE)
    # With a backlog, the leading runs are found by id. SQLite would read the whole backlog instead
    # if it saw a condition on the state.
    where: Any = Q if begun is None else unindexed
    runs = leading.filter(schedule__state__in=_WATCHED_STATES)
    runs = runs.monitored().own()
    overdue = runs.filter(where(Q(state=Run.State.QUEUED, due_at__lt=late)))
    claimed = runs.filter(
        Q(node=None) | Q(claimed_at__lt=very_late), state=Run.State.CLAIMED, due_at__lt=very_late
    )
    future = Run.objects.filter(due_at__gt=ahead, scheduled_at__gt=ahead)
    # Only a schedule with an active run, a concurrency key or a start deadline can have its runs
    # held up. Check only those, because reading the history of every schedule would be slow.
    has_begun = Q(state__in=Run.ACTIVE_STATES) | Q(state=Run.State.QUEUED, attempt__gt=0)
    started = leading.active() if begun is None else leading.filter(unindexed(has_begun))
    busy = here.filter(pk__in=started.values("schedule"))
    constrained = active.filter(~Q(concurrency_key="") | Q(start_deadline_seconds__isnull=False))
    strict = active.filter(lock_level__in=levels, next_run_at__lt=locked_out)
    strict_runs = (
        leading.here()
        .monitored()
        .begun_or_due()
        .not_held()
        .filter(
            where(Q(state__in=[Run.State.QUEUED, Run.State.CLAIMED], due_at__lt=locked_out)),
            node=None,
            schedule__lock_level__in=levels,
        )
    )
    parts = [
        _rows(Cause.LOST_PARENT, without_parent(here)),
        _rows(Cause.FOREIGN_LOCK, strict),
        _rows(Cause.FOREIGN_LOCK, strict_runs, run="pk"),
        _rows(Cause.UNSERVED_QUEUE, Schedule.objects.unserved(serving.queues)),
        _rows(Cause.UNSERVED_QUEUE, _unserved_tasks(overdue, serving.queues), run="pk"),
        _rows(Cause.UNCLAIMED, active.filter(next_run_at__lt=late)),
        _rows(Cause.TIMEOUT, runs.over_limit(), run="pk"),
        _rows(Cause.NOT_STARTED, _unclaimed(overdue, late, begun), run="pk"),
        _rows(Cause.NOT_STARTED, claimed, run="pk"),
        _rows(Cause.CLOCK_STEP, active.filter(planned_from__gt=ahead)),
        _rows(Cause.CLOCK_STEP, active.filter(pk__in=future.values("schedule"))),
        _rows(Cause.SKIPPED, _last_held_up(busy)),
        _rows(Cause.SKIPPED, _last_held_up(constrained)),
    ]
    if serving.has_tasks:
        is_tied = Q(state=Run.State.QUEUED, due_at__lt=late, requested_in__isnull=False)
        tied = leading.tasks().filter(where(is_tied), schedule__state__in=_WATCHED_STATES)
        parts.append(_rows(Cause.STRANDED, tied.exclude(requested_in=environment.name), run="pk"))
    if serving.has_split_tasks:
        calls = overdue.tasks().exclude(schedule__state_at__gt=late).startable(begun)
        parts.append(_rows(_ANY_OVERDUE_TASK, calls, run="pk"))
    invalid = _rows(Cause.INVALID, here.filter(state=Schedule.State.INVALID))
    return invalid.union(*parts, all=True).order_by()


def _rows(cause: int, queryset: Any, run: str = "") -> Any:
    columns = {
        "stall_cause": Value(int(cause)),
        "stall_schedule": F("schedule_id" if queryset.model is Run else "pk"),
        "stall_run": F(run) if run else Value(0, BigIntegerField()),
    }
    return queryset.order_by().annotate(**columns).values_list(*columns)


def _unserved_tasks(overdue: Any, served: frozenset[str] | None) -> Any:
    """Return the overdue tasks whose queue has no node, even if other calls of theirs do run."""
    if served is None:
        return overdue.none()
    return overdue.tasks().exclude(queue__in=served)


def _unclaimed(overdue: Any, late: Placeholder, active: RunQuerySet | None) -> Any:
    """Return the ``overdue`` runs that have not started although no other run is in the way."""
    # If a run waited for an earlier run or during a pause, its grace period starts when that wait
    # ended.
    overdue = overdue.begun_or_due().exclude(schedule__state_at__gt=late)
    own = Run.objects.filter(schedule=OuterRef("schedule"))
    # Use one index lookup for each state instead of NOT EXISTS, for which MySQL may read the whole
    # table.
    for state in (Run.State.SUCCEEDED, Run.State.CANCELLED, *Run.BROKEN_STATES):
        ended_at = Coalesce(own.filter(state=state).last_finished("finished_at"), "due_at")
        overdue = overdue.alias(**{f"{state}_at": ended_at}).filter(**{f"{state}_at__lt": late})
    return overdue.startable(active)


def _history() -> Any:
    """Return the runs of the outer query's schedule that started or were held up, newest first."""
    runs = Run.objects.of_schedule(OuterRef("pk")).filter(trigger__in=Run.AUTOMATIC_TRIGGERS)
    # A run is held up if it has the reason "overlap" or "expired". Other skips, such as holidays,
    # neither extend nor end a streak of held-up runs.
    held_up = Q(reason__in=[Run.Reason.OVERLAP, Run.Reason.EXPIRED])
    return runs.filter(Q(attempt__gt=0) | held_up)


def _last_held_up(queryset: Any) -> Any:
    # Leave out schedules that have only manual runs, because the search for an automatic run would
    # scan their whole history.
    is_follower = Exists(ChainLink.objects.filter(follower=OuterRef("pk")).order_by())
    is_automatic = ~Q(kind=Schedule.Kind.MANUAL) | Q(runs_planned__gt=0) | Q(is_follower)
    last_attempt = Case(When(is_automatic, then=_history().newest("attempt")))
    return queryset.alias(last_attempt=last_attempt).filter(last_attempt=0)


def _skipping(suspects: Collection[int], limit: int, since: datetime) -> dict[int, int]:
    """Return the schedules among ``suspects`` whose runs keep failing to start.

    That is so if none of the last ``limit`` runs has started, and none since ``since``. The result
    maps each schedule's id to that of its newest run.
    """
    if not (suspects and limit):
        return {}
    runs = _history()
    active: Any = Schedule.objects.filter(
        pk__in=set(suspects) - _within_timeout(suspects, since), state__in=_WATCHED_STATES
    )
    rows = list(
        active.exclude(state_at__gt=since)
        .alias(
            by_count=runs.newest(skip=limit - 1),
            by_age=runs.filter(due_at__lt=since).newest(),
        )
        .annotate(first=Least("by_count", "by_age"))
        # Avoid NOT EXISTS here, because PostgreSQL turns it into a scan of all runs.
        .alias(started=runs.filter(attempt__gt=0, id__gte=OuterRef("first")).newest())
        .filter(by_count__isnull=False, by_age__isnull=False, started__isnull=True)
        .order_by("pk")
        .values_list("pk", runs.newest(), "first")
    )
    moving = _with_moving_queue({pk: first for pk, _newest, first in rows}, since)
    return {pk: newest for pk, newest, _first in rows if pk not in moving}


def _with_moving_queue(first_ids: Mapping[int, int], since: datetime) -> set[int]:
    """Return the schedules whose given run still waits, while older ones keep starting."""
    if not first_ids:
        return set()
    own = Run.objects.filter(schedule=OuterRef("schedule"))
    active = own.active_by_index().annotate(at=Coalesce("first_started_at", "claimed_at"))
    waiting = Run.objects.filter(pk__in=list(first_ids.values()), state=Run.State.QUEUED)
    rows = waiting.order_by().annotate(turn=active.order_by("-at").values("at")[:1])
    moving = set()
    for state in (Run.State.SUCCEEDED, Run.State.FAILED):
        times = map(own.filter(state=state).last_finished, ("started_at", "finished_at"))
        for pk, due_at, turn, began, end in rows.values_list("schedule", "due_at", "turn", *times):
            if _is_moving(due_at, turn, began, end, since):
                moving.add(pk)
    return moving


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


def _within_timeout(ids: Collection[int], since: datetime) -> set[int]:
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


def _delayed(ids: Collection[int], now: datetime) -> set[int]:
    """Return the ids of the schedules whose ``next_run_at`` is later than it should be."""
    schedules = Schedule.objects.select_related("calendar").in_bulk(ids)
    return {pk for pk, schedule in schedules.items() if _is_delayed(schedule, now)}


def _is_delayed(schedule: Schedule, now: datetime) -> bool:
    try:
        expected = schedule.first_after(now + CLOCK_TOLERANCE)
    except TimetableError:
        return False
    return bool(expected and schedule.next_run_at and schedule.next_run_at > expected)
