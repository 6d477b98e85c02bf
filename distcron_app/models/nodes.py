"""Nodes: the ``runscheduler`` processes and their leases."""

import uuid
from collections.abc import Collection, Iterable
from datetime import datetime, timedelta

from django.db import models
from django.utils.translation import gettext_noop

from distcron_app.conf import current_environment
from distcron_app.database.instants import DatabaseNow, InstantField
from distcron_app.models.base import Choices, PrimaryModel, PrimaryQuerySet
from distcron_app.models.node_controls import NodePause
from distcron_app.text.language import gettext_lazy as _
lazy from distcron_app.jobs.workloads import Workload
lazy from distcron_app.locks import wakeup_pipes

# The error of the runs that were lost with a node in ``killed_while_draining()``. It is stored in
# English and must not change.
KILLED_IN_DRAIN = gettext_noop(
    "The node was killed while it was draining, probably at the stop timeout of its container or "
    "service. Increase that timeout, or lower --drain-seconds."
)


class NodeQuerySet(PrimaryQuerySet["Node"]):
    """Filters nodes by liveness and role.

    A node proves that it is alive by renewing its lease. A sleeping node also keeps a wake-up pipe
    open, which only its own host can see. ``registered()`` ignores the lease, ``leased()`` ignores
    the pipes, and ``alive()`` checks both.
    """

    def registered(self) -> NodeQuerySet:
        """Return the nodes that are active, draining or asleep, even if their lease has expired.

        A sleeping node that was marked as dead counts if its wake-up pipe on this host shows that
        it is alive.
        """
        return self.filter(registered_here())

    def leased(self) -> NodeQuerySet:
        """Return the running or sleeping nodes whose lease is valid by the database's clock.

        This includes a sleeping node that another node has marked as dead. Unlike ``alive()``, this
        does not read the host's wake-up pipes, so a ``compiled`` query can use it.
        """
        return self.filter(_IS_MEMBER | _IS_ASLEEP, expires_at__gt=DatabaseNow())

    def alive(self) -> NodeQuerySet:
        """Return registered nodes with a valid lease, except sleeping nodes killed on this host."""
        killed = _IS_ASLEEP & models.Q(pk__in=wakeup_pipes.read_pipes().abandoned)
        return self.registered().filter(expires_at__gt=DatabaseNow()).exclude(killed)

    def accepting(self) -> NodeQuerySet:
        """Return the awake or sleeping schedulers that have a valid lease and are not draining.

        Paused nodes are included; add ``not_paused()`` to leave them out.
        """
        return self.leased().scheduling().exclude(state=Node.State.DRAINING)

    def paused(self) -> NodeQuerySet:
        """Return the nodes that a NodePause applies to. Their ``state`` does not show the pause."""
        return self.scheduling().filter(models.Exists(NodePause.objects.of_outer_node()))

    def not_paused(self) -> NodeQuerySet:
        """Exclude the nodes that a NodePause applies to."""
        return self.filter(~models.Exists(NodePause.objects.of_outer_node()))

    def here(self) -> NodeQuerySet:
        """Return the nodes whose ``environment_stamp`` is this process's."""
        name = current_environment().stamp
        return self.filter(models.Q(environment=name) | models.Q(environment=None))

    def scheduling(self) -> NodeQuerySet:
        """Exclude Celery worker processes, which do not claim runs."""
        return self.filter(is_celery=False)

    def killed_while_draining(self) -> NodeQuerySet:
        """Return the nodes that died while draining, before they could stop cleanly.

        Nodes that a hot restart has replaced are left out. They may drain for hours, so their death
        does not suggest that a stop timeout killed them.
        """
        dead = self.scheduling().filter(state=Node.State.DEAD, retired_at=None)
        return dead.exclude(drain_until=None)

    def expired(self, grace_seconds: float = 0.0) -> NodeQuerySet:
        """Return the registered nodes whose lease expired at least ``grace_seconds`` ago."""
        limit = DatabaseNow(timedelta(seconds=-grace_seconds))
        return self.filter(IS_REGISTERED, expires_at__lte=limit)


class Node(PrimaryModel):
    """A ``runscheduler`` process, or a Celery worker process that executes runs.

    A node gets a new id at each start, except that ``--once`` reuses a stopped row, and ``--sleep``
    reuses its own. The name is only a label.

    A sleeping node is stored as stopped, so that it has no share of the work. It has ``wakes_at``,
    and its lease lasts a little longer than that. If a node is dead and still has ``wakes_at``,
    another node could not reach it and has replaced it. The sleeping node may still be alive: its
    own host can tell from its wake-up pipe, and other hosts find out when it next wakes.

    Every node fills in ``jobs``, ``drain_seconds``, ``environment`` and ``settings_digests``. They
    can be None in the stored rows of releases before 0.9.0, which remain until they are pruned.
    """

    class State(Choices):
        ACTIVE = "active", _("alive")
        DRAINING = "draining", _("draining")  # claims nothing, finishes its active runs
        LEFT = "left", _("stopped")  # shut down cleanly
        # The node's lease has expired, or it is presumed dead. This is final, unless the node was
        # asleep and wakes.
        DEAD = "dead", _("dead")

    MEMBER_STATES = ("active", "draining")
    # The log event of a node that cannot send alerts. The node's ``alert`` text contains this name
    # in every language, so ``cannot_alert`` can search for it.
    ALERTS_FAILED = "notifications_failed"
    # The log event of a node that cannot reach a lock backend. The node's ``alert`` text contains
    # this name during the outage, so ``has_lock_outage`` can search for it.
    LOCKS_FAILED = "locks_away"
    # The node's ``alert`` text contains this name while a fault of one of its workers lasts.
    WORKER_FAILED = "worker_failed"
    # The same, while the node holds the work in a copied database.
    COPIED_WORK = "copied_work"

    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)
    name = models.CharField(_("name"), max_length=100)
    host = models.CharField(_("host"), max_length=255)
    pid = models.IntegerField(_("process id"))
    version = models.CharField(_("version"), max_length=40)
    # The project's RELEASE setting; empty if it is not set.
    release = models.CharField(_("release"), max_length=100, blank=True, default="", db_default="")
    # The node's tzdata version, so that differences between nodes can be reported.
    zone_data = models.CharField(_("time zone data"), max_length=10, blank=True, default="")
    state = models.CharField(_("state"), max_length=10, choices=State.pairs, default=State.ACTIVE)
    started_at = InstantField(_("started"))
    heartbeat_at = InstantField(_("heartbeat"))
    expires_at = InstantField(_("lease expiry"))
    # A Celery process executes the runs that nodes dispatch to it, and claims nothing.
    is_celery = models.BooleanField(_("Celery worker"), default=False, db_default=False)
    # An empty list means all queues.
    queues = models.JSONField(_("queues"), default=list, blank=True)
    # The names in the node's job registry.
    jobs = models.JSONField(_("jobs"), null=True, blank=True, editable=False)
    slots = models.PositiveIntegerField(_("slots"), default=0)
    # None in the stored rows of releases before 0.11.0, whose tasks had as many as ``slots``.
    task_slots = models.PositiveIntegerField(null=True, editable=False)
    running = models.PositiveIntegerField(_("running"), default=0)
    tick_lag_ms = models.IntegerField(_("loop lag (ms)"), default=0)
    clock_offset_ms = models.IntegerField(_("clock offset (ms)"), default=0)
    # The memory of the node's own process. Workers are not included, and have a separate limit.
    memory_mb = models.PositiveIntegerField(_("memory (MB)"), default=0)
    claimed_last_hour = models.PositiveIntegerField(_("claimed in the last hour"), default=0)
    # How often the node has lost its lease since its process started.
    leases_lost = models.PositiveIntegerField(_("leases lost"), default=0, db_default=0)
    drain_seconds = models.FloatField(null=True, editable=False)
    # When a draining node asks its remaining jobs to stop.
    drain_until = InstantField(_("drain deadline"), null=True, blank=True)
    wakes_at = InstantField(_("asleep until"), null=True, blank=True)
    alert = models.CharField(_("alert"), max_length=300, blank=True)
    environment = models.CharField(max_length=100, null=True, editable=False)  # noqa: DJ001
    # The real path of the directory that has the settings module.
    directory = models.CharField(max_length=500, default="", db_default="", editable=False)
    # Identifies the node's parent process under --hot-restart. A node and its replacement have the
    # same ``parent_id``.
    parent_id = models.UUIDField(null=True, editable=False)
    # When a hot restart replaced the node. A retired node drains, usually without a deadline.
    retired_at = InstantField(null=True, editable=False)
    # When the node noticed that the code on its host differs from the code it has loaded.
    code_changed_at = InstantField(null=True, editable=False)
    # Whether the node's runs load the host's current code without a restart, as under --fresh.
    follows_code = models.BooleanField(default=False, db_default=False, editable=False)
    # The schedules in the node's code that are not synced; see lifecycle/unsynced.py.
    unsynced = models.JSONField(null=True, editable=False)
    # Checksums of the node's settings, from conf/digests.py.
    settings_digests = models.JSONField(null=True, editable=False)

    objects = NodeQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("node")
        verbose_name_plural = _("nodes")
        ordering = ["name", "started_at"]
        permissions = [("drain_node", _("Can drain a node"))]
        indexes = [models.Index(fields=["state", "expires_at"], name="distcron_node_lease")]

    def __str__(self) -> str:
        return self.label_of(self.name, self.id)

    @staticmethod
    def label_of(name: str, node_id: object) -> str:
        """Return a node's name with the start of its id, which tells nodes of one name apart."""
        return f"{name} {str(node_id)[:8]}".strip()

    @property
    def is_registered(self) -> bool:
        """Return whether the node is among ``Node.objects.registered()``."""
        if self.state in self.MEMBER_STATES:
            return True
        if self.wakes_at is None:
            return False
        return self.state == self.State.LEFT or self.pk in wakeup_pipes.read_pipes().held

    def is_alive_at(self, now: datetime) -> bool:
        """Return whether the node is among ``Node.objects.alive()`` at this database time."""
        if not self.is_registered or self.expires_at <= now:
            return False
        return self.wakes_at is None or self.pk not in wakeup_pipes.read_pipes().abandoned

    @property
    def environment_stamp(self) -> str:
        """Return ``environment``. A stored row without one counts as in this process's."""
        stored: str | None = self.environment
        return current_environment().stamp if stored is None else stored

    @property
    def is_here(self) -> bool:
        """Return whether the node is among ``Node.objects.here()``."""
        return self.environment_stamp == current_environment().stamp

    @property
    def takes_runs(self) -> bool:
        """Return whether the node, if it is alive, is among ``Node.objects.accepting()``."""
        return not self.is_celery and self.state != self.State.DRAINING

    @property
    def software(self) -> str:
        """Return the project's release, or the distcron version if none is set."""
        return self.release or f"distcron {self.version}"

    @property
    def busy_slots(self) -> int:
        """Return the number of slots in use.

        ``running`` also counts runs that are waiting inside a worker, so it is capped at ``slots``,
        except for a Celery worker.
        """
        return self.running if self.is_celery else min(self.running, self.slots)

    def slots_for(self, workload: Workload) -> int:
        return (workload.has_calls and self.task_slots) or self.slots

    @property
    def cannot_alert(self) -> bool:
        """Return whether the node reports that it cannot detect or record alerts."""
        return self.ALERTS_FAILED in self.alert

    @property
    def has_lock_outage(self) -> bool:
        """Return whether the node reports that it cannot reach a lock backend.

        Return False for a node of another environment, or one that a hot restart has replaced.
        """
        return self.LOCKS_FAILED in self.alert and self.is_here and not self.retired_at

    @property
    def has_worker_fault(self) -> bool:
        """Return whether a node of this environment reports a lasting fault of a worker."""
        return self.WORKER_FAILED in self.alert and self.is_here

    @property
    def holds_copied_work(self) -> bool:
        """Return whether a node of this environment takes its database for a copy."""
        return self.COPIED_WORK in self.alert and self.is_here

    @property
    def is_unhealthy(self) -> bool:
        """Return whether the node's ``alert`` fails a health check, and is not just a warning."""
        has_fault = self.cannot_alert or self.has_lock_outage or self.has_worker_fault
        return has_fault or self.holds_copied_work

    def serves(self, queue: str) -> bool:
        """Return whether the node takes runs from ``queue``."""
        return not self.queues or queue in self.queues

    def may_run(self, job: str, queue: str) -> bool:
        """Return whether the node serves ``queue`` and has ``job`` in its registry.

        A stored row without ``jobs`` is assumed to have them all.
        """
        return self.serves(queue) and (self.jobs is None or job in self.jobs)


_IS_MEMBER = models.Q(state__in=Node.MEMBER_STATES)
_IS_ASLEEP = models.Q(wakes_at__isnull=False)
IS_REGISTERED = _IS_MEMBER | (_IS_ASLEEP & models.Q(state=Node.State.LEFT))


def registered_here() -> models.Q:
    """Return the filter for ``registered()``.

    Besides ``IS_REGISTERED``, it matches sleeping nodes that were marked as dead, but whose wake-up
    pipe on this host shows that they are alive.
    """
    return IS_REGISTERED | (_IS_ASLEEP & models.Q(pk__in=wakeup_pipes.read_pipes().held))


class Deployment(PrimaryModel):
    """A change of release, recorded when a node's release differs from its predecessor's.

    Node rows are deleted after a day, but deployments are kept for charts. Nodes that start
    together may record the same deployment twice.
    """

    at = InstantField(_("at"))
    release = models.CharField(_("release"), max_length=100)
    # The release that this one replaced. It is empty if no node ran before.
    before = models.CharField(_("previous release"), max_length=100, blank=True, default="")

    class Meta:
        verbose_name = _("deployment")
        verbose_name_plural = _("deployments")
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.before} → {self.release}"


def served_queues(alive: Iterable[Node], waiting: Iterable[Node] = ()) -> frozenset[str] | None:
    """Return the queues of the active schedulers in ``alive``; None means every queue.

    Paused nodes count. So do those in ``waiting``, because they accept runs when they wake, or when
    cron or the platform next starts them.
    """
    accepting = [node for node in alive if node.state == Node.State.ACTIVE and not node.is_celery]
    accepting += waiting
    return merge_queues([node.queues for node in accepting])


def merge_queues(queue_lists: Collection[list[str]]) -> frozenset[str] | None:
    """Return the union of several nodes' ``queues``, or None if one node serves every queue."""
    if not all(queue_lists):
        return None
    return frozenset(queue for queues in queue_lists for queue in queues)
