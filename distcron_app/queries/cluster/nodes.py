"""Cluster membership, deployments and unserved queues."""

import dataclasses
import itertools
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.db.models import Count, Exists, Q, QuerySet, Subquery, Value
from django.db.models.functions import Coalesce
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf import Config
from distcron_app.conf.config import get_valid_config
from distcron_app.database.instants import DatabaseNow, InstantField, database_now
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.nodes import STATE_LABELS, computed_state, seen_since_last_trigger
from distcron_app.models import AuditEntry, Deployment, Maintenance, Node, Run, Schedule
from distcron_app.models.node_controls import NodePause
from distcron_app.models.nodes import merge_queues, registered_here, served_queues
from distcron_app.models.wakeups import delayed_until
from distcron_app.queries.history.run_search import PAGE_SIZE

_MAX_DEPLOYMENTS = 500
# How long a sleeping node may take to wake and load its project. A run that has been due for longer
# than this is assumed to have failed to wake it.
_WAKING_TIME = timedelta(seconds=15)
# A rolling update starts a new container within this time of stopping the old one.
_HANDOVER_TIME = timedelta(minutes=2)


_NODE_COLUMNS = [field.attname for field in Node._meta.concrete_fields]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """The registered nodes at the database time ``now``.

    ``silent`` nodes have an expired lease but are not declared dead yet. ``gone`` has the most
    recently stopped or dead nodes, if requested. ``maintenance`` is None unless maintenance mode is
    on. ``changed`` is the id of the latest audit entry, for invalidating caches.

    With TRIGGER_INTERVAL_SECONDS, ``waiting`` has the nodes that no longer claim runs, but were
    seen since the last trigger. They count as schedulers until a trigger is missed. ``waiting``
    also includes the ``sleeping`` nodes. A sleeping node that has not woken in time, or was killed
    on this host, is ``silent`` instead.
    """

    now: datetime
    alive: tuple[Node, ...]
    silent: tuple[Node, ...]
    gone: tuple[Node, ...] = ()
    waiting: tuple[Node, ...] = ()
    sleeping: tuple[Node, ...] = ()
    # Registered Celery worker processes, which the other fields leave out.
    celery: tuple[Node, ...] = ()
    maintenance: Maintenance | None = None
    changed: int = 0
    # The current pauses, including those of names without a running node.
    pauses: tuple[NodePause, ...] = ()
    # The pause that each node obeys, by the node's id.
    paused: Mapping[UUID, NodePause] = dataclasses.field(default_factory=dict)

    @property
    def live(self) -> tuple[Node, ...]:
        """Return the nodes that are awake or asleep."""
        return (*self.alive, *self.sleeping)

    @property
    def schedulers(self) -> tuple[Node, ...]:
        """Return the nodes that are awake, or expected to wake or to be started again."""
        return (*self.alive, *self.waiting)

    @property
    def live_celery(self) -> list[Node]:
        return [worker for worker in self.celery if worker.expires_at > self.now]

    @property
    def claiming(self) -> list[Node]:
        """Return the nodes that take new runs: now, at their next trigger, or when they wake."""
        active = (node for node in self.alive if node.state == Node.State.ACTIVE)
        return [node for node in (*active, *self.waiting) if node.pk not in self.paused]

    def serving(self, queue: str) -> list[Node]:
        """Return the nodes that take new runs from this queue."""
        return [node for node in self.claiming if node.serves(queue)]

    @property
    def is_all_paused(self) -> bool:
        """Return whether pauses leave no node to take new runs."""
        return any(node.pk in self.paused for node in self.schedulers) and not self.claiming

    @property
    def alerts(self) -> list[tuple[str, list[str]]]:
        """Return each problem that live nodes report, with the names of those nodes."""
        names_by_alert: dict[str, list[str]] = {}
        for node in self.reporting:
            if node.alert:
                names_by_alert.setdefault(node.alert, []).append(node.name)
        return [*names_by_alert.items()]

    @property
    def reporting(self) -> list[Node]:
        """Return the nodes whose alert counts: those alive, and others whose problem will last."""
        return list(dict.fromkeys([*self.alive, *self.unable_to_alert, *self.holding_copy]))

    @property
    def holding_copy(self) -> list[Node]:
        """Return the schedulers that hold the work in a copied database."""
        return [node for node in self.schedulers if node.holds_copied_work]

    @property
    def unable_to_alert(self) -> list[Node]:
        """Return the schedulers that report that they cannot detect problems or record alerts."""
        return [node for node in dict.fromkeys(self.schedulers) if node.cannot_alert]

    @property
    def without_locks(self) -> list[Node]:
        return [node for node in self.alive if node.has_lock_outage]

    @property
    def alive_count(self) -> int:
        """Count the nodes that are awake or asleep, except retired ones, which take no new runs."""
        return sum(not node.retired_at for node in self.live)

    @property
    def has_scheduler(self) -> bool:
        """Return whether a node is alive and not retired, or is expected to start or wake."""
        return any(not node.retired_at for node in self.schedulers)

    @property
    def asleep_until(self) -> datetime | None:
        """Return when the next node wakes, or None if a node is awake or none sleeps."""
        return None if self.alive else min((node.wakes_at for node in self.sleeping), default=None)

    @property
    def is_out_of_reach(self) -> bool:
        """Return whether all nodes are asleep, and this process cannot wake one."""
        return delayed_until(self.live) is not None

    def delayed_start(self, run: Run) -> datetime | None:
        """Return when a sleeping node will wake for a due run, if the run has failed to wake it.

        Return None if the run is not waiting for a sleeping node, or if the node may still be
        waking.
        """
        if run.state != Run.State.QUEUED or run.due_at > self.now or self.maintenance:
            return None
        if any(node.serves(run.queue) for node in self.alive if node.pk not in self.paused):
            return None
        if self.now - run.due_at < _WAKING_TIME and not self.is_out_of_reach:
            return None
        return min(
            (node.wakes_at for node in self.sleeping if node.serves(run.queue)), default=None
        )

    @property
    def is_triggered(self) -> bool:
        """Return whether the project starts its nodes from cron or a platform's scheduler."""
        return bool(get_valid_config().trigger_interval_seconds)

    @property
    def last_seen_at(self) -> datetime | None:
        """Return the latest heartbeat of a scheduler."""
        return max((node.heartbeat_at for node in self.schedulers), default=None)

    @property
    def served(self) -> frozenset[str] | None:
        """Return the queues of the nodes that take new runs.

        None means every queue, or that there is no scheduler.
        """
        return merge_queues([node.queues for node in self.claiming]) if self.has_scheduler else None

    @property
    def assigned(self) -> frozenset[str] | None:
        """Like ``served``, but including the queues of paused nodes, since a pause is temporary."""
        return served_queues(self.alive, self.waiting) if self.has_scheduler else None

    @property
    def running(self) -> int:
        """Return the number of running jobs that live nodes last reported."""
        return sum(node.busy_slots for node in self.alive)

    @property
    def slots(self) -> int:
        """Return the live nodes' capacity. For a draining or paused node, only busy slots count."""
        return sum(
            node.busy_slots
            if node.state == Node.State.DRAINING or node.pk in self.paused
            else node.slots
            for node in self.live
        )


def read_membership(*, include_stopped: bool = False) -> Membership:
    """Return the registered nodes and, with ``include_stopped``, one page of stopped ones.

    Every page calls this function, so it normally takes one query. It takes one more for each of
    these cases: there are no nodes, maintenance mode is on, or the audit log is empty. It takes two
    more if nodes are paused.
    """
    config = get_valid_config()
    rows = list(_nodes(include_stopped, config))
    nodes = [Node.from_db(None, _NODE_COLUMNS, row[4:]) for row in rows]
    # The cluster state is selected as extra columns of the node rows. If there are no nodes, select
    # those columns with a row of the audit log instead.
    rows = rows or list(_with_cluster_state(AuditEntry.objects.order_by(), ())[:1])
    state = rows[0][:4] if rows else (database_now(), True, 0, False)
    now, check_maintenance, changed, has_pauses = state
    pauses = tuple(NodePause.objects.on().order_by("name", "environment")) if has_pauses else ()
    celery = tuple(node for node in nodes if node.is_celery and node.state in Node.MEMBER_STATES)
    nodes = [node for node in nodes if not node.is_celery]
    members = [node for node in nodes if node.is_registered]
    live = dict.fromkeys(node for node in members if node.is_alive_at(now))
    sleeping = tuple(node for node in live if node.wakes_at is not None)
    triggered = (node for node in nodes if _awaits_trigger(node, now, config))
    others = (node for node in nodes if not node.is_registered)
    return Membership(
        now=now,
        alive=tuple(node for node in live if node.wakes_at is None),
        silent=tuple(node for node in members if node not in live),
        gone=tuple(sorted(others, key=lambda node: node.heartbeat_at, reverse=True)[:PAGE_SIZE]),
        waiting=tuple(dict.fromkeys([*sleeping, *triggered])),
        sleeping=sleeping,
        celery=celery,
        maintenance=Maintenance.objects.on().first() if check_maintenance else None,
        changed=changed or 0,
        pauses=pauses,
        paused=_by_node(pauses) if pauses else {},
    )


def _by_node(pauses: Iterable[NodePause]) -> dict[UUID, NodePause]:
    """Map the id of each paused node to its pause.

    The database matches the names, as it does for claims, because its collation may ignore case.
    """
    by_id = {pause.pk: pause for pause in pauses}
    pause_id = Subquery(NodePause.objects.of_outer_node().values("pk"))
    rows = Node.objects.paused().values_list("pk", pause_id)
    return {node_id: by_id[pk] for node_id, pk in rows if pk in by_id}


def _awaits_trigger(node: Node, now: datetime, config: Config) -> bool:
    is_claiming = node.state == Node.State.ACTIVE and node.expires_at > now
    is_recent = (now - node.heartbeat_at).total_seconds() < config.allowed_delay_seconds()
    return bool(config.trigger_interval_seconds and is_recent and not is_claiming)


def _nodes(include_stopped: bool, config: Config) -> QuerySet[Any, Any]:
    condition = registered_here()
    if include_stopped:
        gone = (
            Node.objects.scheduling()
            .exclude(condition)
            .order_by("-heartbeat_at")
            .values("heartbeat_at")
        )
        last = Subquery(gone[PAGE_SIZE - 1 : PAGE_SIZE])
        epoch = Value(datetime.fromtimestamp(0, UTC), InstantField())
        condition |= Q(heartbeat_at__gte=Coalesce(last, epoch))
    if config.trigger_interval_seconds:
        condition |= seen_since_last_trigger(config)
    return _with_cluster_state(Node.objects.filter(condition), _NODE_COLUMNS)


def _with_cluster_state(rows: Any, columns: Iterable[str]) -> QuerySet[Any, Any]:
    """Select the time, the maintenance flag, the last audit id, the pause flag and ``columns``."""
    newest = AuditEntry.objects.order_by("-id").values("id")[:1]
    state = {"now": DatabaseNow(), "held": Exists(Maintenance.objects.on())}
    state |= {"changed": Subquery(newest), "has_pauses": Exists(NodePause.objects.on())}
    selected: QuerySet[Any, Any] = rows.annotate(**state).values_list(*state, *columns)
    return selected


def running_tasks() -> Counter[UUID]:
    """Count each node's running tasks, which have their own slots and are not in ``Node.running``.

    A project without tasks needs no query.
    """
    # Count in Python, because a GROUP BY could make the database read each node's history.
    active = Run.objects.in_use(TASKS).filter(state__in=Run.ACTIVE_STATES).order_by()
    # A Celery worker has no separate slots, so its ``running`` includes its tasks.
    active = active.exclude(queue__in=get_valid_config().celery_queues)
    rows = active.values_list("node", "state")
    return Counter(node for node, state in rows if state == Run.State.RUNNING)


def with_tasks(load: str, count: int) -> str:
    """Add the number of a node's active tasks, if it has any, to the text for its busy slots."""
    tasks = ngettext("+ %(count)s task", "+ %(count)s tasks", count) % {"count": count}
    return f"{load} ({tasks})" if count else load


def node_status(node: Node, now: datetime, *, is_paused: bool) -> tuple[str, str]:
    """Return the state to show for a node, and its label. ``now`` is the database's time."""
    state = computed_state(node, now)
    if is_paused and state in ("alive", "sleeping"):
        return "paused", _("paused")
    if state == "draining" and node.retired_at:
        return state, _("retired")
    return state, str(STATE_LABELS[state])


def cleanly_replaced(members: Membership) -> list[Node]:
    """Return the stopped nodes that have a successor and have lost no run.

    A successor is a node that started later and has the same name. A new container has a new name,
    so a node also counts if it began to serve the same queues at about the time of the stop.
    """
    nodes = (*members.live, *members.gone)
    # A node with a new name counts as the successor of a stopped node if it started at about the
    # time of the stop. Use only the first start under each name for that test. Otherwise, one host
    # that merely restarts would hide another host that has not come back.
    newest_first = sorted(nodes, key=lambda node: node.started_at, reverse=True)
    first_of_name = {node.name: node for node in newest_first}

    def has_successor(node: Node) -> bool:
        return any(
            other.started_at > node.started_at
            # A row that an early release stored has no environment.
            and node.environment in (other.environment, None)
            and (other.name == node.name or _took_over(first_of_name[other.name], node))
            for other in nodes
        )

    stopped = [node for node in members.gone if node.state == Node.State.LEFT]
    replaced = [node for node in stopped if has_successor(node)]
    lost = Run.objects.filter(state=Run.State.LOST, node__in=replaced).order_by()
    unclean = set(lost.values_list("node", flat=True))
    return [node for node in replaced if node.pk not in unclean]


def _took_over(new: Node, old: Node) -> bool:
    is_near = abs(new.started_at - old.expires_at) < _HANDOVER_TIME
    return is_near and new.queues == old.queues and new.host != old.host


def worked_side_by_side(one: Node, other: Node) -> bool:
    """Return whether two nodes took runs at the same time, rather than one replacing the other.

    A replaced node overlaps its successor during the handover, while it drains and, if it was
    killed, until its lease expires. None of these counts.
    """
    later_start: datetime = max(one.started_at, other.started_at)
    overlap = min(_took_runs_until(one), _took_runs_until(other)) - later_start
    are_active = one.state == other.state == Node.State.ACTIVE
    return overlap > (timedelta(0) if are_active else _HANDOVER_TIME)


def _took_runs_until(node: Node) -> datetime:
    drain = timedelta(seconds=node.drain_seconds or 0)
    ends = (node.heartbeat_at, node.retired_at, node.drain_until and node.drain_until - drain)
    earliest: datetime = min(filter(None, ends))
    return earliest


def deployments_since(members: Membership, since: datetime) -> list[Deployment]:
    """Return the release changes after ``since``, oldest first.

    No query is needed if all live nodes started before then.
    """
    if members.alive and all(node.started_at <= since for node in members.alive):
        return []
    changes = Deployment.objects.filter(at__gt=since).exclude(before="").order_by("-at", "-pk")
    oldest_first = list(changes[:_MAX_DEPLOYMENTS])[::-1]
    # Nodes that start together may each record the same deployment, so keep only the first entry.
    by_release = itertools.groupby(oldest_first, key=lambda deployment: deployment.release)
    return [next(same) for _release, same in by_release]


def unserved_queues(served: frozenset[str] | None) -> list[tuple[str, int]]:
    """Return the queues outside ``served`` with their numbers of active schedules."""
    counted = Schedule.objects.unserved(served).order_by("queue").values_list("queue")
    return list(counted.annotate(count=Count("pk")))
