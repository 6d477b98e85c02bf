"""Free a job's local variables when its attempt has ended with an exception.

A traceback keeps the job's frames and all of their callers. If any of these frames refers to an
exception of the attempt, as those of the runner and of many libraries do, they form a reference
cycle. The job's open files and its memory would then be kept until the garbage collector finds that
cycle. Clearing the frames breaks it, and leaves the traceback's lines for whoever has kept it.
"""

from __future__ import annotations

import gc
import inspect
import sys
import traceback
from collections.abc import Iterator
from types import FrameType, TracebackType
from typing import Self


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
                _clear(caller)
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


def _clear(frame: FrameType) -> None:
    frame.clear()
    if sys.version_info < (3, 13) and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
        # A log handler that has read the variables has left a copy of them in the frame.
        frame.f_locals.clear()
