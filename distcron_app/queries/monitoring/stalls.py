"""Find the stalled schedules: invalid, overdue or blocked ones. ``waiting.causes`` has the rules.

Every page, command, metric and alert takes its verdict from ``classify_schedules()``.
"""

import enum
from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from django.db.models import BigIntegerField, F, QuerySet, Value
from django.utils.translation import gettext_lazy

from distcron_app.conf import Config, current_environment, get_config
from distcron_app.database.compiled import AMONG_IDS, compiled
from distcron_app.database.plans import without_jit
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.models import Incident, Node, Run, Schedule
from distcron_app.models.nodes import merge_queues
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.monitoring.queue_lines import leading_run_ids
from distcron_app.queries.waiting import causes, excuses
from distcron_app.queries.waiting.causes import CAUSES, NotStarted, Skipped, Stall, Unclaimed
from distcron_app.queries.waiting.obstacles import FullSlots, SlotUsage, obstacle_on_nodes

type _Suspects = dict[type[Stall], list[tuple[int, int]]]

_WAITING = (Unclaimed, NotStarted)
_WAITS_FOR_TASK = gettext_lazy(
    "Run %(run)s is waiting for the result of its task. If the task is gone, cancel that run. To "
    "limit the wait, give the schedule a timeout."
)
_STILL_RUNNING = gettext_lazy(
    "Run %s is still running. If it hangs, cancel it, and then force it to stop."
)
_IN_CELERY = gettext_lazy(
    "A run is waiting in the Celery queue %s. If another environment or project shares that queue, "
    "give each its own broker or queue."
)
_NODE_REPORTS = gettext_lazy(
    "The schedule is still running on node %(node)s, which reports: %(alert)s."
)


class Lateness(enum.Enum):
    """The verdict on a schedule that no node has claimed within the grace period."""

    STALLED = "overdue"
    IN_TURN = "in_turn"
    IN_MAINTENANCE = "in_maintenance"


class Verdicts(NamedTuple):
    """The result of ``classify_schedules()``, by schedule id.

    ``stalls`` has the stalled schedules, and ``late`` those that no node has claimed within the
    grace period. A schedule can be in both.
    """

    stalls: Mapping[int, Stall] = {}
    late: Mapping[int, Lateness] = {}

    def ids(self, problem: str) -> list[int]:
        """Return the ids of the schedules with this problem: invalid, overdue or blocked."""
        return [pk for pk, stall in self.stalls.items() if stall.problem == problem]

    def schedules(self, ids: Collection[int]) -> list[Schedule]:
        """Return these stalled schedules, including unsaved ones, in one query."""
        unsaved = [self.unsynced[pk] for pk in ids if pk < 0]
        return [*unsaved, *Schedule.objects.filter(pk__in=ids)]

    @property
    def unsynced(self) -> dict[int, Schedule]:
        stalls = self.stalls.items()
        return {pk: each.schedule for pk, each in stalls if isinstance(each, causes.Unsynced)}

    @property
    def unsynced_keys(self) -> list[str]:
        return sorted(schedule.key for schedule in self.unsynced.values())

    @property
    def full_slots(self) -> list[FullSlots]:
        """Return each set of runs that leaves no slot for stalled work."""
        found = filter(None, (stall.full_slots for stall in self.stalls.values()))
        return list({each.first_run_id: each for each in found}.values())

    def late_ids(self, lateness: Lateness) -> list[int]:
        return [pk for pk, each in self.late.items() if each is lateness]

    def state_of(self, pk: int) -> str:
        """Return "blocked" for a blocked schedule, the ``Lateness`` value of a late one, or ""."""
        if pk in self.stalls and self.stalls[pk].problem == Incident.Problem.BLOCKED:
            return Incident.Problem.BLOCKED.value
        return self.late[pk].value if pk in self.late else ""


@without_jit()
def classify_schedules(members: Membership, config: Config | None = None) -> Verdicts:
    """Find the stalled and the late schedules.

    This takes two queries, and more if those find schedules that may be stalled.
    """
    config = config or get_config()
    queue_lists = [node.queues for node in members.schedulers]
    suspects = _read_suspects(members.assigned, queue_lists, members.now, config)
    unsynced = causes.Unsynced.reported(members, config)
    if not any(suspects.values()):
        return Verdicts(unsynced)
    late = _excuse(suspects, members, config)
    stalls = unsynced | _confirm(suspects, members, config)
    excuse = Lateness.IN_MAINTENANCE if members.maintenance else Lateness.IN_TURN
    return Verdicts(stalls, {pk: Lateness.STALLED if pk in stalls else excuse for pk in late})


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
    return any(_read_suspects(merge_queues(queue_lists), queue_lists, now, config).values())


@compiled
def _served_queues() -> QuerySet[Any]:
    return Node.objects.accepting().order_by().values_list("queues", "unsynced")


def _read_suspects(
    queues: frozenset[str] | None, by_node: Collection[list[str]], now: datetime, config: Config
) -> _Suspects:
    """Return the suspects of each cause, given the queues of all nodes and those of each."""
    limits = causes.limits(now, config)
    scope = causes.Scope(
        environment=current_environment(),
        strict_levels=tuple(config.strict_levels),
        queues=queues,
        has_tasks=TASKS.is_used,
        has_split_tasks=TASKS.is_used and len(set(map(frozenset, by_node))) > 1,
    )
    suspects: _Suspects = {cause: [] for cause in CAUSES}
    for number, pk, run_id in sorted(set(_query(scope, limits))):
        suspects[CAUSES[number]].append((pk, run_id))
    if scope.has_tasks:
        blocking = causes.HeldUp.blocking_calls(limits["very_late"])
        suspects[causes.HeldUp] = sorted((run.schedule_id or 0, run.pk) for run in blocking)
    return suspects


def _query(scope: causes.Scope, limits: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    # If one schedule has many queued runs, check only the first ones. If any of its queued runs is
    # stalled, the first ones are stalled too.
    ids = leading_run_ids(limits["late"])
    return _search(scope, among_ids=ids is not None).rows(ids=ids or (), **limits)


@compiled
def _search(scope: causes.Scope, *, among_ids: bool) -> Any:
    runs = [Run.objects.filter(AMONG_IDS)] if among_ids else []
    return _union(causes.Search(scope, *runs))


def _union(search: causes.Search) -> Any:
    """Return a query for (position in ``CAUSES``, schedule id, run id or 0) of each suspect."""
    parts = []
    for number, cause in enumerate(CAUSES):
        for rows in cause.suspects(search):
            is_run = rows.model is Run
            columns = {
                "stall_cause": Value(number),
                "stall_schedule": F("schedule_id" if is_run else "pk"),
                "stall_run": F("pk") if is_run else Value(0, BigIntegerField()),
            }
            parts.append(rows.order_by().annotate(**columns).values_list(*columns))
    return parts[0].union(*parts[1:], all=True).order_by()


def _excuse(suspects: _Suspects, members: Membership, config: Config) -> list[int]:
    """Remove the suspects that have an excuse, and return the ids of the late schedules."""
    rows = suspects[NotStarted]
    if rows and TASKS.is_used:
        late = causes.limits(members.now, config)["late"]
        moving = excuses.moving_calls([run_id for _pk, run_id in rows], members.schedulers, late)
        rows = [row for row in rows if row[1] not in moving]
    # With Celery, a deploy also excuses skipped runs. While a run waits for a Celery worker with
    # the new code, its schedule skips the following runs.
    skipped = suspects[Skipped] if config.celery_queues else []
    ids = {pk for pk, _run in (*suspects[Unclaimed], *rows, *skipped)}
    for_nodes, for_celery = excuses.awaiting_deploy(ids, members, config)
    suspects[Skipped] = [row for row in suspects[Skipped] if row[0] not in for_celery]
    unclaimed = [pk for pk, _run in suspects[Unclaimed] if pk not in for_nodes]
    rows = [row for row in rows if row[0] not in for_nodes]
    refused = excuses.with_refused_call([run_id for _pk, run_id in rows], members, config)
    rows = [row for row in rows if row[0] not in refused]
    in_turn = excuses.awaiting_turn(unclaimed, [run_id for _pk, run_id in rows], members, config)
    suspects[Unclaimed] = [(pk, 0) for pk in unclaimed if (pk, 0) not in in_turn]
    suspects[NotStarted] = [row for row in rows if row not in in_turn]
    return unclaimed


def _confirm(suspects: _Suspects, members: Membership, config: Config) -> dict[int, Stall]:
    stalls: dict[int, Stall] = {}
    for cause, rows in suspects.items():
        if rows and not (members.maintenance and cause.is_expected_in_maintenance):
            for stall in cause.confirm(rows, members, config):
                first = stalls.setdefault(stall.schedule_id, stall)
                # A call that is tied to another environment would not start here in any case.
                if cause is causes.Stranded and first.run_id == stall.run_id:
                    stalls[stall.schedule_id] = stall
    _add_unstarted_runs(stalls, members)
    _add_running_runs(stalls, members)
    _add_obstacles(stalls, members, config)
    return stalls


def _add_unstarted_runs(stalls: Mapping[int, Stall], members: Membership) -> None:
    kinds = (causes.UnservedQueue, NotStarted, Skipped)
    held = {pk: each for pk, each in stalls.items() if isinstance(each, kinds) and each.run_id}
    if not held:
        return
    runs = Run.objects.order_by().values_list("schedule", "pk", "job", "queue", "state", "node")
    shown = runs.filter(pk_in({each.run_id or 0 for each in held.values()}))
    rows = runs.filter(state=Run.State.CLAIMED, node=None).union(shown).order_by()
    for pk, run_id, job, queue, state, node_id in rows:
        if pk in held and run_id == held[pk].run_id:
            held[pk].job, held[pk].queue = job, queue
            held[pk].obstacle = obstacle_on_nodes(members, job, queue)
        if pk in held and state == Run.State.CLAIMED and node_id is None:
            held[pk].notes[_IN_CELERY] = queue


def _add_running_runs(stalls: Mapping[int, Stall], members: Membership) -> None:
    """Name the oldest runs that keep later ones from starting, and the alerts of their nodes.

    An alert may explain why a run does not end, for example because another schedule blocks its
    event loop.
    """
    alerting = {node.pk: node for node in members.alive if node.alert}
    held = {pk: stall for pk, stall in stalls.items() if stall.is_caused_by_run}
    if not any(alerting or isinstance(stall, Skipped) for stall in held.values()):
        return
    running = Run.objects.filter(state=Run.State.RUNNING).order_by("-pk")
    for pk, run_id, node_id in running.values_list("schedule", "pk", "node"):
        stall = held.get(pk)
        if isinstance(stall, Skipped) and node_id is None:
            stall.notes[_WAITS_FOR_TASK] = {"run": run_id}
        elif isinstance(stall, Skipped):
            stall.notes[_STILL_RUNNING] = run_id
        if stall and (node := alerting.get(node_id)):
            stall.notes[_NODE_REPORTS] = {"node": node.name, "alert": node.alert}


def _add_obstacles(stalls: Mapping[int, Stall], members: Membership, config: Config) -> None:
    """Add what keeps the nodes from taking the work that waits for one."""
    waiting = {pk: stall for pk, stall in stalls.items() if isinstance(stall, _WAITING)}
    paused = tuple(node for node in members.schedulers if node.pk in members.paused)
    for stall in waiting.values():
        stall.paused_nodes = paused
    if not (waiting and members.claiming):
        return
    slots = SlotUsage(members.claiming, config)
    schedules = Schedule.objects.filter(pk_in(list(waiting))).order_by()
    for pk, own_job, own_queue in schedules.values_list("pk", "job", "queue"):
        stall = waiting[pk]
        # Name these runs even if the node awaits its trigger, which may wait for them to end.
        if full := slots.blocking(stall.job or own_job, stall.queue or own_queue):
            stall.full_slots, stall.run_id = full, full.first_run_id
