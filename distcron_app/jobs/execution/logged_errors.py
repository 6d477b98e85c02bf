"""Count the records of level ERROR and above that a job logs, and describe them as a failure."""

from __future__ import annotations

import inspect
import logging
import os
import threading
import traceback
import zlib
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.errors import LoggedError, RunStopped
from distcron_app.jobs.execution import log_libraries
from distcron_app.jobs.execution.error_text import (
    FINGERPRINT_LENGTH,
    TRACEBACK_LIMIT_BYTES,
    error_line,
    exception_names,
    fingerprint,
    is_library,
)
from distcron_app.jobs.output.capture import OutputBuffer, clean_text, format_record

# Errors from these loggers are not the job's. asyncio reports an abandoned task when it is garbage
# collected, which can happen during any run.
_IGNORED_LOGGERS = ("distcron", "asyncio")

logger = logging.getLogger("distcron.runner")


class LoggedErrors:
    """A context manager that counts the errors that reach an attempt's output during its block.

    Defaults are class attributes because most runs never change them.
    """

    count = 0
    # The first logged exception. Keeping it keeps the job's frames alive, so it is stored only if
    # logged errors fail the run (``fails_run``).
    exception: BaseException | None = None
    _first_text = ""

    def __init__(self, output: OutputBuffer, *, fails_run: bool) -> None:
        self._output = output
        self.fails_run = fails_run
        # The logging calls (record class, file and line) that are already known to come from the
        # job. _is_from_job() need not inspect the stack again for these.
        self._calls: set[tuple[type, str, int]] = set()
        # The text and exception classes of each distinct error, by its fingerprint and line number.
        self._distinct: dict[tuple[str, int], tuple[str, tuple[str, ...]]] = {}

    def __enter__(self) -> LoggedErrors:
        self._output.on_error = self._add
        if self.fails_run:
            self._hooks = log_libraries.watch()
        return self

    def __exit__(self, *_: object) -> None:
        self._output.on_error = self.exception = None

    def warn_of_missed_libraries(self) -> None:
        """Log a warning if loguru or structlog was imported or reconfigured during the run.

        ``fail_on_logged_error`` may then have missed errors. The warning appears in the run's
        output and the node's log.
        """
        if self.fails_run:
            for name, _hook in log_libraries.install().items() - self._hooks.items():
                text = _(
                    "fail_on_logged_error may have missed errors, because %s was imported or "
                    "configured while the job was running. Do that at the top of a module."
                )
                logger.warning(text, name)

    def fields(self) -> dict[str, Any]:
        """Return the outcome fields that report logged errors, whatever the run's state.

        If the project stores no output, only the count is included, without the text.
        """
        text = self._first_text if self._output.limit_bytes else ""
        return {"logged_error_count": self.count, "first_logged_error": text}

    def failure(self) -> dict[str, Any]:
        """Return the outcome fields of a run that fails because of its logged errors.

        They cover every distinct error. Only the traceback contains the logged text, because the
        other fields are shown to users without the ``view_output`` permission.
        """
        with self._output.lock:
            groups = sorted(self._distinct, key=lambda key: (key[1] > 0, key))
            texts, classes = zip(*self._distinct.values(), strict=True)
        types = dict.fromkeys(names[0].rpartition(".")[2] for names in classes if names)
        error = LoggedError(", ".join(types))
        error.__cause__ = self.exception
        return {
            "state": "failed",
            "reason": "error",
            "exception": error,
            "error": error_line(error, self._output.mask),
            "traceback": _limited("".join(texts)),
            "fingerprint": _joint_fingerprint([group for group, _line in groups]),
            "exceptions": tuple(dict.fromkeys(sum((*classes, exception_names(error)), ()))),
        }

    def _add(self, record: logging.LogRecord, line: str) -> None:
        """Count a record. ``line`` is its unmasked text, or "" if it has not been formatted."""
        is_wanted = self.fails_run or not isinstance(record, log_libraries.LibraryRecord)
        if not (is_wanted and self._is_from_job(record)):
            return
        with self._output.lock:
            if self.fails_run:
                self._add_distinct(log_libraries.original(record), line)
            self.count += 1
            if self.count == 1:
                self._first_text = self._text(record, line)

    def _add_distinct(self, record: logging.LogRecord, line: str) -> None:
        names: tuple[str, ...] = ()
        match record.exc_info:
            case (_, BaseException() as exception, _):
                # Negate the line number, so that failure() sorts exceptions before plain messages.
                key = fingerprint(exception), -_raising_line(exception)
                names = exception_names(exception)
                if self.exception is None or isinstance(exception, RunStopped):
                    self.exception = exception
            case _:
                group = f"{LoggedError.__name__} in {record.module}.{record.funcName}"
                key = clean_text(group)[:FINGERPRINT_LENGTH], record.lineno or 1
        if key not in self._distinct:
            has_traceback = not names or "Traceback" in line
            self._distinct[key] = self._text(record, line if has_traceback else ""), names

    def _text(self, record: logging.LogRecord, line: str) -> str:
        template = record.msg if isinstance(record.msg, str) else type(record.msg).__name__
        line = line or format_record(record) or f"{record.levelname} {record.name}: {template}\n"
        return _limited(self._output.mask(line))

    def _is_from_job(self, record: logging.LogRecord) -> bool:
        if str(record.name).partition(".")[0] in _IGNORED_LOGGERS:
            return False
        if record.process == os.getpid() and record.thread not in (None, threading.get_ident()):
            # The record was created in another thread, and a QueueListener is now passing it on.
            # Ignore it, because it was already counted in the thread that logged it.
            return False
        call = type(record), record.pathname, record.lineno
        may_be_repeat = self.fails_run and not isinstance(record, log_libraries.LibraryRecord)
        frame = None if call in self._calls else inspect.currentframe()
        while frame := frame and frame.f_back:
            # Ignore errors from finalizers, because the garbage collector may be finalizing the
            # objects of other runs.
            if frame.f_code.co_name == "__del__":
                return False
            if may_be_repeat and log_libraries.is_loguru_repeat(frame):
                return False
        self._calls.add(call)
        return True


def _raising_line(exception: BaseException) -> int:
    """Return the number of the innermost line of the project's code in the traceback, or 0."""
    frames = traceback.walk_tb(exception.__traceback__)
    lines = [line for frame, line in frames if not is_library(frame.f_code.co_filename)]
    return lines[-1] if lines else 0


def _joint_fingerprint(groups: list[str]) -> str:
    """Return the fingerprint for a set of errors.

    Several errors get a fingerprint of their own, so that silencing one of them does not silence
    the combination.

    >>> _joint_fingerprint(["OSError in shop.send", "LoggedError in cache.get"])
    'OSError in shop.send +1 (932472d0)'
    """
    if len(groups) == 1:
        return groups[0]
    suffix = f" +{len(groups) - 1} ({zlib.crc32(' '.join(groups).encode()):08x})"
    return groups[0][: FINGERPRINT_LENGTH - len(suffix)] + suffix


def _limited(text: str) -> str:
    buffer = OutputBuffer(TRACEBACK_LIMIT_BYTES)
    buffer.write(text)
    return buffer.text()
