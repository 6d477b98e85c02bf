"""Worker processes, which execute the attempts that a node has claimed.

A fork server starts the workers, so that one that dies can be replaced at any time.
Assignments and outcomes cross in batches over one socket per worker; see ``pool``. A run uses
either a thread of a shared worker or a separate process, which can be killed on its own.
"""

from distcron_app.scheduler.workers.events import (
    Broken,
    Checkpointed,
    Delayed,
    Died,
    Ended,
    OverLimit,
    PoolBroken,
    Printed,
    Progressed,
    Recycled,
    Returned,
    Stuck,
    UnsafeToFork,
    WorkerEvent,
    decode_event,
)
from distcron_app.scheduler.workers.forking import unsafe_to_fork
from distcron_app.scheduler.workers.pool import ProcessPool
from distcron_app.scheduler.workers.progress import ProgressReporter

__all__ = [
    "Broken",
    "Checkpointed",
    "Delayed",
    "Died",
    "Ended",
    "OverLimit",
    "PoolBroken",
    "Printed",
    "ProcessPool",
    "ProgressReporter",
    "Progressed",
    "Recycled",
    "Returned",
    "Stuck",
    "UnsafeToFork",
    "WorkerEvent",
    "decode_event",
    "unsafe_to_fork",
]
