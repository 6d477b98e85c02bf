"""Cheap execution counters that do not use the database."""

import functools
import mmap
import os
import struct
import threading
import uuid
from pathlib import Path

_COUNT = struct.Struct("=Q")
_executed = threading.local()


def count_one(trace: str) -> None:
    """Count an execution in a per-thread file next to ``trace``."""
    if not hasattr(_executed, "count"):
        with open(f"{trace}-{uuid.uuid4()}", "wb+") as file:
            file.truncate(_COUNT.size)
            _executed.buffer = mmap.mmap(file.fileno(), _COUNT.size)
        _executed.count = 0
    _executed.count += 1
    _COUNT.pack_into(_executed.buffer, 0, _executed.count)


def executions(trace: Path) -> int:
    """Return the total count of all threads."""
    files = trace.parent.glob(f"{trace.name}-*")
    # A file that was just created is still empty.
    return sum(_COUNT.unpack(data)[0] for file in files if (data := file.read_bytes()))


def schedule_counts(trace: Path | str) -> Path:
    """Return the file whose nth byte counts the executions of the schedule with id n."""
    return Path(f"{trace}.schedules")


def count_schedule(schedule_id: int) -> None:
    """Count an execution in the ``schedule_counts()`` file, which must be large enough."""
    _map_schedule_counts()[schedule_id] += 1


@functools.cache
def _map_schedule_counts() -> mmap.mmap:
    with open(schedule_counts(os.environ["DISTCRON_BENCH_TRACE"]), "rb+") as file:
        return mmap.mmap(file.fileno(), 0)
