"""Select the due schedules that a ``--fresh`` node queues while its workers are loading.

Each of its runs needs a new process that loads the project. Runs that have to wait for that would
count as missed unless they were queued.
"""

from __future__ import annotations

from collections.abc import Sequence

from distcron_app.models import Run
from distcron_app.scheduler.due.types import DueSchedule

# How long a due schedule is left to nodes that can start its run at once.
_WAIT_SECONDS = 0.5


def select_overflow(due: Sequence[DueSchedule]) -> list[DueSchedule]:
    """Return the schedules that no node has taken, and whose previous run is not still queued.

    Overlap policies do not count queued runs, so without the second condition the queue of an
    overloaded node would grow without limit.
    """
    late = [row for row in due if row.late_seconds >= _WAIT_SECONDS]
    if not late:
        return []
    queued = Run.objects.filter(
        schedule__in=[row.pk for row in late],
        state=Run.State.QUEUED,
        trigger=Run.Trigger.TIMETABLE,
        attempt=0,
    )
    behind = set(queued.order_by().values_list("schedule", flat=True))
    return [row for row in late if row.pk not in behind]
