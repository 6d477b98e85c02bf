"""Split due work between a node's slots for schedules, its event loops and its slots for tasks.

Each lane has its own queries, so that a backlog in one cannot fill the batches of another.
"""

from collections.abc import Iterator
from typing import NamedTuple

from django.db.models import Q

from distcron_app.jobs.workloads import Workload, in_use, workload_of_trigger
from distcron_app.models import Schedule
from distcron_app.models.runs import in_workload


class Lane(NamedTuple):
    """Selects one of a node's kinds of work: that for its event loops, tasks, or all the rest.

    ``is_loop`` chooses the first kind, and ``loop_jobs`` names the jobs that may run on a loop.
    ``workload`` is None if the lane has the runs of every workload.
    """

    loop_jobs: tuple[str, ...] = ()
    is_loop: bool = False
    workload: Workload | None = None

    def includes(self, trigger: str) -> bool:
        """Return False if the runs with this trigger belong to another lane."""
        return self.workload in (None, workload_of_trigger(trigger))

    def trigger_condition(self) -> Q:
        """Return ``includes()`` as a filter for runs."""
        return in_workload(self.workload) if self.workload else Q()

    def condition(self, schedule_prefix: str = "") -> Q:
        """Return a filter for schedules or, with the prefix ``schedule__``, for runs."""
        if not self.loop_jobs:
            return Q()
        on_loop = (
            Q(job__in=self.loop_jobs)
            & ~Q(delivery=Schedule.Delivery.TRANSACTIONAL)
            & ~Q((f"{schedule_prefix}isolation", Schedule.Isolation.OWN))
        )
        return on_loop if self.is_loop else ~on_loop


ALL_WORK = Lane()


def node_lanes(*, has_loops: bool) -> Iterator[Lane]:
    """Yield a lane for each workload in use, and one for any jobs that can share an event loop."""
    workloads = in_use()
    for workload in workloads:
        loop_jobs = tuple(job.name for job in workload.jobs if has_loops and job.shared_loop)
        lane = Lane(loop_jobs, workload=workload if len(workloads) > 1 else None)
        yield lane
        if loop_jobs:
            yield lane._replace(is_loop=True)
