"""Free a job's local variables when its attempt has ended with an exception.

A traceback keeps the job's frames and all of their callers. If any of these frames refers to an
exception of the attempt, as those of the runner and of many libraries do, they form a reference
cycle. The job's open files and its memory would then be kept until the garbage collector finds that
cycle. Clearing the frames breaks it, and leaves the traceback's lines for whoever has kept it.

An exception that a job has caught, such as a database error, can keep the frames in a cycle too.
Only the collector can find such an exception, so it runs if they still exist.
"""

import gc
import traceback
from collections.abc import Callable, Iterator
from types import FrameType, TracebackType
from typing import Self

from django.db import connections

from distcron_app.clock import Clock

# The largest share of a worker's time that the collections for one job may take.
_COLLECTING_SHARE = 0.02

_clock = Clock()
# The jobs that have left frames since the last collection, and when each may cause the next one.
_pending: set[str] = set()
_allowed_at: dict[str, float] = {}


class ExceptionInfo(tuple[type[BaseException], BaseException, TracebackType | None]):
    """The ``exc_info`` of a log record, which tells when no handler needs the exception any more.

    A handler may keep the record or a copy of it, and format it after the attempt has ended.
    """

    _is_released = False

    @classmethod
    def of(cls, exception: BaseException) -> Self:
        return cls((type(exception), exception, exception.__traceback__))

    def release(self) -> None:
        """Clear the exception's frames as soon as nothing refers to this object."""
        self._is_released = True

    def __del__(self) -> None:
        if self._is_released:
            clear_frames(self[1])


def clear_frames(exception: BaseException) -> None:
    """Free the variables of the ended frames that an exception, its causes and its groups keep.

    ``traceback.clear_frames()`` would miss their callers, and close a suspended generator.
    """
    cleared: set[FrameType] = set()
    for each in _linked_exceptions(exception):
        for frame, _line in traceback.walk_tb(each.__traceback__):
            caller: FrameType | None = frame
            # The collector tracks a frame only once it has ended.
            while caller is not None and caller not in cleared and gc.is_tracked(caller):
                cleared.add(caller)
                caller.clear()
                caller = caller.f_back


def _linked_exceptions(exception: BaseException) -> Iterator[BaseException]:
    pending: list[BaseException | None] = [exception]
    seen: set[int] = set()
    while pending:
        each = pending.pop()
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        yield each
        pending += (each.__cause__, each.__context__)
        if isinstance(each, BaseExceptionGroup):
            pending += each.exceptions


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
