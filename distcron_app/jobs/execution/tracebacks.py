"""Free a job's local variables when its attempt has ended with an exception.

A traceback keeps the job's frames and all of their callers. If any of these frames refers to the
exception, as those of the runner and of many libraries do, they form a reference cycle. The job's
open files and its memory would then be kept until the garbage collector finds that cycle.
"""

from __future__ import annotations

from types import TracebackType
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
        """Drop the exception's tracebacks as soon as nothing refers to this object."""
        self._is_released = True

    def __del__(self) -> None:
        if self._is_released:
            drop_tracebacks(self[1])


def drop_tracebacks(exception: BaseException) -> None:
    """Remove the traceback of ``exception``, and of every exception that it wraps or groups."""
    pending: list[object] = [exception]
    seen: set[int] = set()
    while pending:
        each = pending.pop()
        if not isinstance(each, BaseException) or id(each) in seen:
            continue
        seen.add(id(each))
        # Assigning the attribute would fail for an exception that is a frozen dataclass.
        BaseException.with_traceback(each, None)
        pending += (each.__cause__, each.__context__)
        if isinstance(each, BaseExceptionGroup):
            pending += each.exceptions
