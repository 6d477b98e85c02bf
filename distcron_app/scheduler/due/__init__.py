"""Read the due schedules and queued runs in a node's queues."""

from distcron_app.scheduler.due.reader import (
    HEAD_START,
    MIN_READ_ROWS,
    READ_AHEAD,
    READ_AHEAD_BUSY,
    DueReader,
)
from distcron_app.scheduler.due.types import DueSchedule, QueuedRun

__all__ = [
    "HEAD_START",
    "MIN_READ_ROWS",
    "READ_AHEAD",
    "READ_AHEAD_BUSY",
    "DueReader",
    "DueSchedule",
    "QueuedRun",
]
