"""Find what keeps a queued run or a due schedule from starting at this moment."""

import dataclasses
import enum
import functools
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.utils.translation import gettext as _

from distcron_app.conf import Config, get_config
from distcron_app.errors import ConfigurationError
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import SCHEDULES, Workload, workload_of
from distcron_app.lifecycle.copies import read_copied_work
from distcron_app.locks.levels import get_level
from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.cluster.nodes import Membership
lazy from distcron_app.queries.locks import foreign

_MAX_NAMES = 3
_MAX_RUN_IDS = 5


class Obstacle(enum.Enum):
    """What is in the way. If several things are, the first counts."""

    COPY = enum.auto()  # The work is held, because the database looks like a copy.
    PAUSE = enum.auto()  # The run waits for its schedule or task to be resumed.
    UNKNOWN_TASK = enum.auto()
    NOT_DUE = enum.auto()
    LIMIT = enum.auto()  # The task has as many active calls as it allows.
    MAINTENANCE = enum.auto()
    FOREIGN_LOCK = enum.auto()
    PAUSED_NODES = enum.auto()
    ASLEEP = enum.auto()
    TRIGGER = enum.auto()
    NO_NODE = enum.auto()
    DRAINING = enum.auto()
    UNSERVED_QUEUE = enum.auto()
    LOCK_LEVEL = enum.auto()  # Every node reports that the strict lock level is unavailable.
    FULL_SLOTS = enum.auto()
    NONE = enum.auto()


class FullSlots(NamedTuple):
    """The ids of the runs that fill the slots, by the name of their schedule or task."""

    runs: Mapping[str, Sequence[int]]

    @property
    def names(self) -> list[str]:
        """Return the names that take the most slots."""
        return sorted(self.runs, key=lambda name: (-len(self.runs[name]), name))[:_MAX_NAMES]

    @property
    def first_run_id(self) -> int:
        return min(self.runs[self.names[0]])

    def __str__(self) -> str:
        parts = []
        for name in self.names:
            ids = sorted(self.runs[name])
            listed = ", ".join(f"#{pk}" for pk in ids[:_MAX_RUN_IDS])
            parts.append(f"{len(ids)} × {name} ({listed}{', …' * (len(ids) > _MAX_RUN_IDS)})")
        message = _(
            "All slots are taken by these runs: %(runs)s. If they hang, cancel each one and then "
            "force it to stop, on its page or with “schedulerctl cancel --force”. Set "
            "run_timeout_seconds to stop such runs automatically."
        )
        return message % {"runs": ", ".join(parts) + ", …" * (len(self.runs) > _MAX_NAMES)}


class SlotUsage:
    """The runs that take a slot on each of the nodes. Takes one query, on first use."""

    def __init__(self, nodes: Sequence[Node], config: Config) -> None:
        self._nodes, self._config = nodes, config
        self.blocking = functools.cache(self._blocking)

    @functools.cached_property
    def _taken(self) -> Mapping[tuple[UUID, Workload], list[tuple[str, int]]]:
        taken = defaultdict(list)
        on_loops = {job.name for job in registry.all_jobs() if job.shared_loop}
        running = Run.objects.filter(state=Run.State.RUNNING, node__in=self._nodes).order_by()
        for node_id, job, name, pk in running.values_list("node", "job", "schedule_name", "pk"):
            if job not in on_loops:
                taken[node_id, workload_of(job)].append((name, pk))
        return taken

    def _blocking(self, job: str, queue: str) -> FullSlots | None:
        """Return the runs in the way, if every node that could run the job is full."""
        workload, runs = workload_of(job), defaultdict[str, list[int]](list)
        reserved = self._config.reserved_slots if workload.reserves_slots else 0
        for node in self._nodes:
            if node.may_run(job, queue) and queue not in self._config.celery_queues:
                taken = self._taken[node.pk, workload]
                if len(taken) < node.slots_for(workload) - reserved:
                    return None
                for name, pk in taken:
                    runs[name].append(pk)
        return FullSlots(dict(runs)) if runs else None


def why_not_started(work: Run | Schedule, members: Membership, now: datetime) -> Obstacle:
    """Return what keeps a queued run, or a due schedule that has no run yet, from starting.

    A run's page is polled, so a run takes at most one query, and contacts no lock backend.
    """
    copied = read_copied_work() if members.holding_copy else None
    if isinstance(work, Schedule):
        if copied and work.pk <= copied.schedule:
            return Obstacle.COPY
        level = work.lock_level if _is_strict(work.lock_level) else ""
        if level and not members.maintenance and foreign.held_up({work.pk: 0}):
            return Obstacle.FOREIGN_LOCK
        config = get_config()
        if work.priority >= config.reserved_priority:
            config = dataclasses.replace(config, reserved_slots=0)
        slots = SlotUsage(members.claiming, config)
        return obstacle_on_nodes(members, work.job, work.queue, slots=slots, strict_level=level)
    schedule = work.schedule
    if copied and (work.parent_id or work.pk) <= copied.run:
        return Obstacle.COPY
    if schedule and schedule.state == Schedule.State.PAUSED and work.waits_during_pause:
        return Obstacle.PAUSE
    on_nodes = obstacle_on_nodes(members, work.job, work.queue)
    if on_nodes is Obstacle.UNKNOWN_TASK:
        return on_nodes
    if work.due_at > now:
        return Obstacle.NOT_DUE
    # Any other run stores the run that it waits for.
    is_limited = work.workload.has_calls and schedule and schedule.active_limit
    if is_limited and not Run.objects.filter(pk=work.pk).startable():
        return Obstacle.LIMIT
    return on_nodes


def obstacle_on_nodes(
    members: Membership,
    job: str,
    queue: str,
    *,
    slots: SlotUsage | None = None,
    strict_level: str = "",
) -> Obstacle:
    """Return why no node takes a job's work from a queue. Only ``slots`` makes a query."""
    serving, workload = members.serving(queue), workload_of(job)
    if workload.has_calls and serving and not any(node.may_run(job, queue) for node in serving):
        return Obstacle.UNKNOWN_TASK
    if members.maintenance:
        return Obstacle.MAINTENANCE
    if members.is_all_paused:
        return Obstacle.PAUSED_NODES
    if members.asleep_until:
        return Obstacle.ASLEEP
    if any(node in members.waiting for node in serving):
        return Obstacle.TRIGGER
    if not members.alive:
        return Obstacle.NO_NODE
    if all(node.state != Node.State.ACTIVE for node in members.alive):
        return Obstacle.DRAINING
    if not serving:
        return Obstacle.UNSERVED_QUEUE
    if strict_level and all(strict_level in node.alert for node in serving):
        return Obstacle.LOCK_LEVEL
    # A heartbeat reports only the slots of schedules.
    was_full = workload is SCHEDULES and all(node.running >= node.slots for node in serving)
    if was_full or (slots and slots.blocking(job, queue)):
        return Obstacle.FULL_SLOTS
    return Obstacle.NONE


def _is_strict(level: str) -> bool:
    try:
        return get_level(level).is_strict
    except ConfigurationError:
        return True  # Treat an unusable level as strict, because runs wait until it is usable.
