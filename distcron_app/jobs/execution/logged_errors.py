"""Count the records of level ERROR and above that a job logs, and describe the first one."""

from __future__ import annotations

import dataclasses
import inspect
import logging
import os
import threading
import traceback
from typing import Any

from distcron_app.errors import LoggedError
from distcron_app.jobs.execution.error_text import (
    FINGERPRINT_LENGTH,
    TRACEBACK_LIMIT_BYTES,
    error_line,
    exception_names,
    fingerprint,
)
from distcron_app.jobs.output.capture import OutputBuffer, clean_text, is_in_shareable_thread

# asyncio reports an abandoned task when it is garbage collected, which can be during any run.
_IGNORED_LOGGERS = ("distcron", "asyncio")


@dataclasses.dataclass(slots=True)
class _ThreadErrors:
    first_record: logging.LogRecord
    first_line: str
    count: int = 0


class LoggedErrors:
    """A context manager that counts the errors that reach an attempt's output during its block.

    Defaults are class attributes because most runs never change them.
    """

    count = 0
    # The first error's exception. It keeps the job's frames alive, so it needs ``fails_run``.
    exception: BaseException | None = None
    _text = _location = ""

    def __init__(self, output: OutputBuffer, *, fails_run: bool) -> None:
        self._output = output
        self.fails_run = fails_run
        self._pending: dict[threading.Thread, _ThreadErrors] = {}

    def __enter__(self) -> LoggedErrors:
        self._output.on_error = self._add
        return self

    def __exit__(self, *_: object) -> None:
        self._output.on_error = self.exception = None

    def add_ended_threads(self) -> None:
        """Count the errors of the job's threads that have ended.

        A thread that outlives the job, such as a library's sender, may be working for other runs.
        """
        if not self._pending:
            return
        with self._output.lock:
            for thread in list(self._pending):
                if not thread.is_alive() and (errors := self._pending.pop(thread, None)):
                    self._count(errors.first_record, errors.first_line, errors.count)

    def fields(self) -> dict[str, Any]:
        """Return the fields of any outcome. A project that stores no output gets only the count."""
        text = self._text if self._output.limit_bytes else ""
        return {"logged_error_count": self.count, "first_logged_error": text}

    def failure(self) -> dict[str, Any]:
        """Return the fields of a failure.

        Only the traceback has the logged text. The others are shown without ``view_output``.
        """
        cause = self.exception
        error = LoggedError("" if cause is None else type(cause).__name__)
        error.__cause__ = cause
        names = exception_names(error)
        group = clean_text(f"{LoggedError.__name__} in {self._location}")[:FINGERPRINT_LENGTH]
        if cause is not None:
            names, group = exception_names(cause) + names, fingerprint(cause)
        return {
            "state": "failed",
            "reason": "error",
            "exception": error,
            "error": error_line(error, self._output.mask),
            "traceback": self._text,
            "fingerprint": group,
            "exceptions": names,
        }

    def _add(self, record: logging.LogRecord, line: str) -> None:
        """Count a record. ``line`` is its unmasked text, or "" if it cannot be formatted."""
        if not _is_from_job(record):
            return
        with self._output.lock:
            self.add_ended_threads()
            if is_in_shareable_thread():
                thread = threading.current_thread()
                self._pending.setdefault(thread, _ThreadErrors(record, line)).count += 1
            else:
                self._count(record, line, 1)

    def _count(self, record: logging.LogRecord, line: str, count: int) -> None:
        self.count += count
        if self.count > count:
            return
        if not line:
            template = record.msg if isinstance(record.msg, str) else type(record.msg).__name__
            line = f"{record.levelname} {record.name}: {template}\n"
        text = OutputBuffer(TRACEBACK_LIMIT_BYTES)
        text.write(self._output.mask(line))
        self._text, self._location = text.text(), f"{record.module}.{record.funcName}"
        match record.exc_info:
            case (_, BaseException() as exception, _) if self.fails_run:
                self.exception = exception


def _is_from_job(record: logging.LogRecord) -> bool:
    if str(record.name).partition(".")[0] in _IGNORED_LOGGERS:
        return False
    if record.process == os.getpid() and record.thread not in (None, threading.get_ident()):
        return False  # a queue listener repeats it, and it was counted in its own thread
    # The garbage collector also finalizes the objects of other runs.
    frames = traceback.walk_stack(inspect.currentframe())
    return all(frame.f_code.co_name != "__del__" for frame, _line in frames)
