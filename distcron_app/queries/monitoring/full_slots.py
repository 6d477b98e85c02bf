"""Find the running runs that leave no slot for stalled work."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.jobs import registry
from distcron_app.jobs.tasks.django_tasks import is_task_job
from distcron_app.models import Node, Run

_MAX_NAMES = 3
_MAX_RUN_IDS = 5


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
    """The runs that take a slot on each of the nodes. Takes one query."""

    def __init__(self, nodes: Sequence[Node], config: Config) -> None:
        self._nodes, self._config = nodes, config
        # By node, and by whether the slots are those for tasks.
        self._taken = defaultdict[tuple[UUID, bool], list[tuple[str, int]]](list)
        on_loops = {job.name for job in registry.all_jobs() if job.shared_loop}
        running = Run.objects.filter(state=Run.State.RUNNING, node__in=nodes).order_by()
        for node_id, job, name, pk in running.values_list("node", "job", "schedule_name", "pk"):
            if job not in on_loops:
                self._taken[node_id, is_task_job(job)].append((name, pk))

    def blocking(self, job: str, queue: str) -> FullSlots | None:
        """Return the runs in the way, if every node that could run the job is full."""
        is_task, runs = is_task_job(job), defaultdict[str, list[int]](list)
        reserved = 0 if is_task else self._config.reserved_slots
        for node in self._nodes:
            if node.may_run(job, queue) and queue not in self._config.celery_queues:
                taken = self._taken[node.pk, is_task]
                if len(taken) < node.slots - reserved:
                    return None
                for name, pk in taken:
                    runs[name].append(pk)
        return FullSlots(dict(runs)) if runs else None
