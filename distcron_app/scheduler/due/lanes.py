"""Split due work between a node's threads and its event loops.

Each lane has its own queries, so that a backlog in one cannot fill the batches of the other.
"""

from __future__ import annotations

from typing import NamedTuple

from django.db.models import Q

from distcron_app.jobs import registry
from distcron_app.jobs.inspection import needs_process
from distcron_app.models import IsolatedSchedule, Schedule


class Lane(NamedTuple):
    """Selects one of a node's two kinds of work: that for its event loops, or all the rest.

    ``is_loop`` chooses the first kind. ``loop_jobs`` names the jobs that may run on a loop.
    """

    loop_jobs: tuple[str, ...] = ()
    is_loop: bool = False

    def condition(self, schedule_prefix: str = "") -> Q:
        """Return a filter for schedules or, with the prefix ``schedule__``, for runs."""
        if not self.loop_jobs:
            return Q()
        on_loop = (
            Q(job__in=self.loop_jobs)
            & ~Q(delivery=Schedule.Delivery.TRANSACTIONAL)
            & ~Q((f"{schedule_prefix}isolation", Schedule.Isolation.OWN))
            & ~Q((f"{schedule_prefix}pk__in", IsolatedSchedule.objects.values("pk")))
        )
        return on_loop if self.is_loop else ~on_loop


ALL_WORK = Lane()


def loop_job_names() -> tuple[str, ...]:
    """Return the jobs that have opted in to the shared loop and need no separate process."""
    jobs = registry.all_jobs()
    return tuple(job.name for job in jobs if job.shared_loop and not needs_process(job.name))
