"""Run the garbage collector if the frames of an ended attempt still exist.

An exception that a job has caught, such as a database error, can keep them in a reference cycle,
and with them the job's open files. Only the collector can find such an exception.
"""

from __future__ import annotations

import gc
from collections.abc import Callable

from django.db import connections

from distcron_app.clock import Clock

# The largest share of a worker's time that the collections for one job may take.
_COLLECTING_SHARE = 0.02

_clock = Clock()
# The jobs that have left frames since the last collection, and when each may cause the next one.
_pending: set[str] = set()
_allowed_at: dict[str, float] = {}


def note(job: str, is_kept: Callable[[], bool]) -> None:
    """Record if an attempt of the job, which ran in this thread, has left frames."""
    for connection in connections.all(initialized_only=True):
        connection.rollback_exc = None  # Django keeps the error of a failed save here.
    if is_kept():
        _pending.add(job)


def is_collection_due(job: str) -> bool:
    return job in _pending and _clock.monotonic() >= _allowed_at.get(job, 0.0)


def collect(job: str) -> None:
    started_at = _clock.monotonic()
    _pending.clear()
    gc.collect()
    _allowed_at[job] = started_at + (_clock.monotonic() - started_at) / _COLLECTING_SHARE
