"""Node membership: registration, heartbeats, draining and failure detection.

Each node has a row with a lease, measured by the database clock and renewed by its heartbeat. A
node declared dead is fenced permanently: its heartbeats, claims and starts are rejected, and the
process has to register under a new id. The exception is a sleeping node that was presumed dead. It
had no runs, so it may continue with its row.
"""

import dataclasses
import os
import socket
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID, uuid4

from django.db.models import Case, F, Q, QuerySet, Value, When
from django.utils.translation import pgettext_lazy

import distcron_app
from distcron_app.conf import Config, current_environment, get_config
from distcron_app.conf.digests import settings_digests
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.rowlocks import lock_available, locked_keys
from distcron_app.jobs import registry
from distcron_app.lifecycle.node_controls import project_directory
from distcron_app.lifecycle.unsynced import find_unsynced
from distcron_app.locks import wakeup_pipes
from distcron_app.models import Deployment, Node, Run, RunTotal
from distcron_app.models.relations import unprotected
from distcron_app.timetable.zones import tzdata_version

# The values of ``computed_state`` for a node with a valid lease.
ALIVE = ("alive", "suspect", "draining", "sleeping")
STATE_LABELS = {
    "alive": Node.State.ACTIVE.label,
    "suspect": pgettext_lazy("state", "suspect"),
    "draining": Node.State.DRAINING.label,
    "sleeping": pgettext_lazy("state", "sleeping"),
    "left": Node.State.LEFT.label,
    "dead": Node.State.DEAD.label,
}
# A node is suspect after this many heartbeat intervals: one heartbeat is overdue, but the lease has
# not expired yet.
_SUSPECT_INTERVALS = 1.5
_ALERT_LENGTH = 300
_MAX_INTEGER = 2**31 - 1
_PROCESS_FIELDS = [
    field.name for field in Node._meta.concrete_fields if field.name not in ("id", "started_at")
]
# The maximum number of stopped nodes' rows that ``continue_stopped()`` tries to take over. It tries
# several, because processes that start together compete for the same rows.
_MAX_CANDIDATES = 50
# A stopped node's row that has daily run totals from this recent period is reused only by a node of
# the same name, so that the totals stay attributed to that name. Each node has its own daily totals
# for at least this long.
_COUNTED = timedelta(days=2)

_expired = compiled(Node.objects.expired)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class NodeStats:
    """The metrics that are stored with each heartbeat."""

    running: int = 0
    tick_lag_ms: int = 0
    clock_offset_ms: int = 0
    memory_mb: int = 0
    claimed_last_hour: int = 0
    leases_lost: int = 0
    alert: str = ""
    code_changed_at: datetime | None = None
    follows_code: bool = False


def register(config: Config, *, is_celery: bool = False, parent_id: UUID | None = None) -> UUID:
    """Insert this process as an active node under a fresh id and return the id."""
    node = _this_process(config, is_celery=is_celery, parent_id=parent_id)
    _record_release(node.software)
    node.save(force_insert=True)
    return node.pk


def continue_stopped(config: Config) -> UUID | None:
    """Take over the row of an equivalent node that stopped cleanly; return its id or None.

    This lets the processes of ``runscheduler --once`` share a few rows. A row with recent run
    totals is reused only under the same name. A reused row keeps its start time, so a new row is
    begun after a new release, or if cron or the platform failed to start the node on time. Reuse is
    safe because a stopped process claims nothing more. The rows of dead nodes are never reused.
    """
    node = _this_process(config)
    stopped = Node.objects.scheduling().filter(state=Node.State.LEFT, wakes_at=None)
    same = stopped.filter(version=node.version, release=node.release)
    if config.trigger_interval_seconds:
        same = same.filter(seen_since_last_trigger(config))
    recent = RunTotal.objects.filter(period=RunTotal.Period.DAY, start__gte=DatabaseNow(-_COUNTED))
    busy = Run.objects.filter(state__in=Run.ACTIVE_STATES, node__isnull=False)
    candidates = same.exclude(pk__in=busy.values("node")).order_by("-heartbeat_at")
    values = {name: getattr(node, name) for name in _PROCESS_FIELDS}
    for found in (
        candidates.filter(name=node.name),
        candidates.exclude(pk__in=recent.values("node")),
    ):
        for pk, queues in found.values_list("pk", "queues")[:_MAX_CANDIDATES]:
            if queues == node.queues and stopped.filter(pk=pk).update(**values):
                return pk
    return None


def fall_asleep(config: Config, node_id: UUID, *, until: datetime) -> bool:
    """Mark a node without runs as asleep until ``until``. Return False unless it was active.

    If the node does not wake within the misfire grace period, its lease expires like any other.
    """
    grace = timedelta(seconds=max(config.misfire_grace_seconds, config.node_lease_seconds))
    changed = Node.objects.filter(pk=node_id, state=Node.State.ACTIVE).update(
        state=Node.State.LEFT,
        heartbeat_at=DatabaseNow(),
        wakes_at=until,
        expires_at=until + grace,
        running=0,
    )
    return changed == 1


def wake_up(config: Config, node_id: UUID, *, parent_id: UUID | None = None) -> bool:
    """Reuse a sleeping node's row in this process. Return False if a new id is needed."""
    node = _this_process(config, parent_id=parent_id)
    values = {name: getattr(node, name) for name in _PROCESS_FIELDS}
    if _asleep(node_id).filter(version=node.version, release=node.release).update(**values):
        return True
    stop_sleeping(node_id)
    return False


def stop_sleeping(node_id: UUID) -> None:
    """Mark a sleeping node as stopped, because it will not wake."""
    _asleep(node_id).update(state=Node.State.LEFT, wakes_at=None, expires_at=DatabaseNow())


def was_drained(node_id: UUID) -> bool:
    """Return whether a node was asked to drain while it slept."""
    return Node.objects.filter(
        pk=node_id, state=Node.State.LEFT, drain_until__isnull=False
    ).exists()


def replace_sleepers(config: Config) -> None:
    """Mark as dead the sleeping nodes that were killed on this host and have this node's queues."""
    killed = wakeup_pipes.read_pipes().abandoned
    same = Node.objects.filter(pk__in=killed, wakes_at__isnull=False)
    for pk, queues in same.values_list("pk", "queues"):
        if queues == list(config.queues):
            _asleep(pk).update(state=Node.State.DEAD, wakes_at=None, expires_at=DatabaseNow())
    _expire_killed_sleepers()


def presume_dead(node_id: UUID) -> None:
    """Mark a sleeping node as dead, because its container seems to have been replaced.

    The node may still wake.
    """
    _asleep(node_id).update(state=Node.State.DEAD)


def _expire_killed_sleepers() -> None:
    """Expire the leases of the sleeping nodes that were killed on this host.

    Such a node leaves an abandoned wake-up pipe behind. The pipe is removed only after the update,
    so that the evidence is not lost before other hosts can see it in the database.
    """
    if killed := wakeup_pipes.read_pipes().abandoned:
        sleepers = Node.objects.leased().filter(pk__in=killed, wakes_at__isnull=False)
        sleepers.update(expires_at=DatabaseNow())
        wakeup_pipes.remove_abandoned(killed)


def _asleep(node_id: UUID) -> QuerySet[Node]:
    return Node.objects.filter(pk=node_id, wakes_at__isnull=False)


def seen_since_last_trigger(config: Config) -> Q:
    """Return the condition for nodes that cron or the platform is expected to start again.

    These are the nodes whose last heartbeat is within the allowed start delay.
    """
    return Q(heartbeat_at__gt=DatabaseNow(-timedelta(seconds=config.allowed_delay_seconds())))


def _this_process(
    config: Config, *, is_celery: bool = False, parent_id: UUID | None = None
) -> Node:
    return Node(
        id=uuid4(),
        name=config.label,
        host=socket.gethostname(),
        pid=os.getpid(),
        version=distcron_app.__version__,
        release=config.release,
        environment=current_environment().stamp,
        zone_data=tzdata_version(),
        settings_digests=settings_digests(config),
        started_at=DatabaseNow(),
        heartbeat_at=DatabaseNow(),
        expires_at=DatabaseNow(_lease(config)),
        slots=config.slots,
        task_slots=config.task_slots,
        drain_seconds=config.long_drain_seconds,
        queues=list(config.queues),
        jobs=registry.names(),
        is_celery=is_celery,
        parent_id=parent_id,
        directory=project_directory(),
        unsynced=None if is_celery else find_unsynced(),
    )


def _record_release(release: str) -> None:
    """Record a deployment if the release differs from that of the last node to start."""
    newest = Deployment.objects.order_by("-at", "-pk").values_list("release", flat=True)
    previous = newest.first() or ""
    if release != previous:
        Deployment.objects.create(at=DatabaseNow(), release=release, before=previous)


def heartbeat(config: Config, node_id: UUID, vitals: NodeStats) -> bool:
    """Renew the node's lease. Return False if it is dead or stopped, and must not claim."""
    values = dataclasses.asdict(vitals) | {
        "tick_lag_ms": _clamped(vitals.tick_lag_ms),
        "clock_offset_ms": _clamped(vitals.clock_offset_ms),
        "alert": vitals.alert[:_ALERT_LENGTH],
    }
    member = Node.objects.filter(pk=node_id, state__in=Node.MEMBER_STATES)
    changed = member.update(
        heartbeat_at=DatabaseNow(), expires_at=DatabaseNow(_lease(config)), **values
    )
    return changed == 1


def report_problem(node_id: UUID, problem: str) -> None:
    """Store a problem that a node has found after its last heartbeat."""
    Node.objects.filter(pk=node_id).update(alert=problem[:_ALERT_LENGTH])


def report_unsynced(node_id: UUID, entries: object) -> None:
    """Store which schedules in the node's code are not synced; see ``find_unsynced()``."""
    Node.objects.filter(pk=node_id).update(unsynced=entries)


def _clamped(milliseconds: int) -> int:
    """Limit milliseconds to the range of a 32-bit column, which is about 24.8 days."""
    return max(-_MAX_INTEGER, min(milliseconds, _MAX_INTEGER))


def is_locked(node_id: UUID) -> bool:
    """Return True if another transaction has locked the node's row."""
    return bool(locked_keys(Node.objects.filter(pk=node_id)))


def registered_jobs(queue: str | None = None) -> set[str]:
    """Return the names of the jobs that the nodes accepting runs have registered.

    With ``queue``, only the nodes that serve that queue count.
    """
    serving = (node for node in Node.objects.accepting() if queue is None or node.serves(queue))
    return {job for node in serving for job in node.jobs or ()}


def rewind_leases(tolerance: timedelta) -> None:
    """Renew from now the node leases whose last heartbeat is in the future.

    They were written while the database clock was ahead, and would otherwise keep a dead node alive
    until the clock catches up.
    """
    Node.objects.leased().filter(heartbeat_at__gt=DatabaseNow(tolerance)).update(
        heartbeat_at=DatabaseNow(), expires_at=DatabaseNow(_lease(get_config()))
    )


# How often each node moves on to the next shard of the schedules; see Shard.part(). This is much
# longer than the poll interval, because two nodes may briefly share a shard during a rotation.
ROTATION_SECONDS = 5


class Shard(NamedTuple):
    """A node's share of the schedules: its index among the active nodes, and their count.

    The index starts at 0.
    """

    number: int = 0
    nodes: int = 1

    def part(self, at: datetime) -> int:
        """Return the shard that this node is responsible for at the given time.

        A schedule's shard is its id modulo the node count. Shards rotate every
        ``ROTATION_SECONDS``, and are distinct as long as the nodes agree on time and membership.
        """
        return (self.number + at.second // ROTATION_SECONDS) % self.nodes


SINGLE_SHARD = Shard()


def current_shard(node_id: UUID) -> Shard:
    """Return the node's position among the active scheduling nodes that are not paused."""
    ids = [pk for (pk,) in _active_ids().rows()]
    return Shard(ids.index(node_id), len(ids)) if node_id in ids else SINGLE_SHARD


@compiled
def _active_ids() -> QuerySet[Any, Any]:
    active = Node.objects.leased().scheduling().filter(state=Node.State.ACTIVE)
    return active.not_paused().order_by("pk").values_list("pk")


def request_drain(node_id: UUID) -> bool:
    """Ask another node to drain. Return False if it is no longer active.

    Its claims are rejected immediately. It notices on its next sweep and drains as on SIGTERM.
    A sleeping node has nothing to finish, so it is stopped at once.
    """
    # Handle both cases in one statement, because the node may be waking or falling asleep.
    is_asleep = Q(wakes_at__isnull=False)
    accepting = Node.objects.leased().filter(pk=node_id).exclude(state=Node.State.DRAINING)
    changed = accepting.update(
        expires_at=Case(When(is_asleep, then=DatabaseNow()), default=F("expires_at")),
        drain_until=Case(When(is_asleep, then=DatabaseNow()), default=F("drain_until")),
        state=Case(
            When(is_asleep, then=Value(Node.State.LEFT.value)),
            default=Value(Node.State.DRAINING.value),
        ),
        # This must come last, because in MySQL the conditions above would see the new value.
        wakes_at=None,
    )
    return changed == 1


def is_draining(node_id: UUID) -> bool:
    return _draining(node_id).exists()


@compiled
def _draining(node_id: UUID) -> QuerySet[Node]:
    return Node.objects.filter(pk=node_id, state=Node.State.DRAINING)


def drain(node_id: UUID, within_seconds: float) -> None:
    """Mark the node as draining, with ``within_seconds`` to finish its runs."""
    Node.objects.filter(pk=node_id, state__in=Node.MEMBER_STATES).update(
        state=Node.State.DRAINING, drain_until=DatabaseNow(timedelta(seconds=within_seconds))
    )


def retire(node_id: UUID) -> None:
    """Mark a node as replaced by a hot restart. It drains, and claims nothing more."""
    node = Node.objects.filter(pk=node_id, state__in=Node.MEMBER_STATES, retired_at=None)
    node.update(state=Node.State.DRAINING, retired_at=DatabaseNow())


def deregister(node_id: UUID) -> None:
    """Mark the node as stopped, which makes its remaining runs recoverable immediately."""
    Node.objects.filter(pk=node_id, state__in=Node.MEMBER_STATES).update(
        state=Node.State.LEFT, expires_at=DatabaseNow(), running=0
    )


def declare_dead(grace_seconds: float = 0.0) -> list[UUID]:
    """Mark as dead the nodes whose lease expired over ``grace_seconds`` ago; return the ids."""
    _expire_killed_sleepers()
    expired = _expired(grace_seconds)
    if not expired.exists():
        return []
    with atomic():
        rows = lock_available(expired.queryset).order_by("pk")
        ids = list(rows.values_list("pk", flat=True))
        Node.objects.filter(pk__in=ids).update(state=Node.State.DEAD, running=0, wakes_at=None)
    return ids


def prune_nodes() -> int:
    """Delete the nodes that ended over a day ago and own no active run, and return how many."""
    stale = Node.objects.exclude(state__in=Node.MEMBER_STATES).filter(
        heartbeat_at__lt=DatabaseNow(-timedelta(days=1))
    )
    _count, by_model = unprotected(stale.exclude(runs__state__in=["claimed", "running"])).delete()
    return by_model.get(Node._meta.label, 0)


def computed_state(node: Node, now: datetime) -> str:
    """Return the node's state for display, as a key of ``STATE_LABELS``.

    Unlike the stored state, it reflects the lease and the last heartbeat at ``now``, which must
    come from the database's clock.
    """
    if not node.is_registered:
        return str(node.state)
    if not node.is_alive_at(now):
        return "dead"
    if node.wakes_at is not None:
        return "sleeping"
    silence = (now - node.heartbeat_at).total_seconds()
    if silence > get_config().heartbeat_seconds * _SUSPECT_INTERVALS:
        return "suspect"
    return "draining" if node.state == Node.State.DRAINING else "alive"


def _lease(config: Config) -> timedelta:
    return timedelta(seconds=config.node_lease_seconds)


def claim_time(node_id: UUID) -> datetime | None:
    """Return the database's time, or None unless the node is alive, active and not paused."""
    return next((now for (now,) in _claim_time(node_id).rows()), None)


@compiled
def _claim_time(node_id: UUID) -> QuerySet[Any, Any]:
    node = Node.objects.leased().filter(pk=node_id, state=Node.State.ACTIVE)
    return node.not_paused().order_by().values_list(DatabaseNow())
