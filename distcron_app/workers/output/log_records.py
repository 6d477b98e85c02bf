"""Make the project's logging work in the several processes of a node.

Records that the project does not handle are written to standard error as marked lines, which
``log_relay`` formats. File handlers are kept on the current file, whichever process rotates it.
"""

import contextlib
import json
import logging
import os
import stat
import sys
from collections.abc import Iterator
from logging.handlers import TimedRotatingFileHandler, WatchedFileHandler
from typing import Any, TextIO

from django.conf import settings
from django.utils.log import DEFAULT_LOGGING

from distcron_app.runtime.private_apis import has_private

# The ASCII record separator.
MARK = "\x1e"
_FAILURE_LOGGER = "distcron.jobs"
_FIELDS = {"severity", "logger", "message", "traceback"}
# The most characters of a message or traceback in the log. Even with every character escaped, a
# marked line then stays below the size at which ``log_relay`` splits it.
TEXT_LENGTH = 32_000

# These errors are ignored, and the handler keeps its stream. They occur if the new file is not
# writable, or the stream is not an open file.
_FILE_ERRORS = (OSError, ValueError, AttributeError)


class RecordHandler(logging.Handler):
    """Takes the place of ``logging.lastResort``."""

    def __init__(self, stream: TextIO | None = None) -> None:
        super().__init__(logging.WARNING)
        self._stream = stream

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == _FAILURE_LOGGER and hasattr(record, "run_id"):
            return  # The node logs failed runs as events of its own.
        try:
            # Use sys.__stderr__, because a job may have redirected sys.stderr.
            if stream := self._stream or sys.__stderr__:
                stream.write(f"{MARK}{json.dumps(_fields(record))}\n")
                stream.flush()
        except Exception:  # noqa: BLE001 - a malformed record, as in any handler
            self.handleError(record)


def shortened(text: str) -> str:
    """Return the start and the end of a text that is too long for the log."""
    if len(text) <= TEXT_LENGTH:
        return text
    half = (TEXT_LENGTH - len(" … ")) // 2
    return f"{text[:half]} … {text[-half:]}"


def decode(line: bytes) -> dict[str, Any] | None:
    """Parse the JSON after ``MARK`` into a record's fields; return None if it is no record."""
    with contextlib.suppress(ValueError, RecursionError):
        fields = json.loads(line)
        is_record = isinstance(fields, dict) and fields.keys() == _FIELDS
        if is_record and all(isinstance(value, str) for value in fields.values()):
            return dict(fields)
    return None


def are_failures_unhandled() -> bool:
    """Return whether no log handler gets job failures, so only the node's events show them."""
    is_installed = isinstance(logging.lastResort, RecordHandler)
    return is_installed and not logging.getLogger(_FAILURE_LOGGER).hasHandlers()


def project_descriptors() -> set[int]:
    """Return the file descriptors to which the project's own log handlers write."""
    configured = settings.LOGGING.get("handlers", {})
    found = set()
    for handler in _handlers():
        is_default = handler.name in DEFAULT_LOGGING["handlers"] and handler.name not in configured
        if isinstance(handler, logging.StreamHandler) and not is_default:
            with contextlib.suppress(AttributeError, OSError, ValueError):
                found.add(handler.stream.fileno())
    return found


def _handlers() -> Iterator[logging.Handler]:
    for logger in [logging.root, *logging.root.manager.loggerDict.values()]:
        for handler in getattr(logger, "handlers", ()):
            yield handler
            yield from getattr(getattr(handler, "listener", None), "handlers", ())


def _fields(record: logging.LogRecord) -> dict[str, str]:
    # Prefer exc_text: in a job, it holds the traceback with its secrets masked, if any were found.
    trace = record.exc_text
    if record.exc_info and not trace:
        trace = logging.Formatter().formatException(record.exc_info)
    return {
        "severity": "error" if record.levelno >= logging.ERROR else "warning",
        "logger": record.name,
        "message": shortened(record.getMessage()),
        "traceback": shortened("\n".join(filter(None, [trace, record.stack_info]))),
    }


def follow_rotations() -> None:
    """Add a rotation check to all file handlers that exist now, even those that no logger has.

    A handler remembers its file and its next rollover from the time when the project was loaded.
    Every fork inherits both, and a spare worker may wait for days. Each process would then find its
    file full or overdue, and rotate again until no backup is left. Checking for each record also
    covers a rotation during a run, and costs nothing in a run that does not log.
    """
    if not (has_private(logging, "_handlerList") and has_private(logging.FileHandler, "_open")):
        return
    for reference in list(logging._handlerList):  # type: ignore[attr-defined]
        handler = reference()
        if (
            isinstance(handler, logging.FileHandler)
            and not isinstance(handler, WatchedFileHandler)
            and not any(isinstance(each, _RotationCheck) for each in handler.filters)
        ):
            handler.addFilter(_RotationCheck(handler))


class _RotationCheck(logging.Filter):
    """A filter that points its handler at the current log file, and accepts every record."""

    def __init__(self, handler: logging.FileHandler) -> None:
        super().__init__()
        self._handler = handler
        self._last_pid: int | None = None

    def filter(self, record: logging.LogRecord) -> bool:
        handler = self._handler
        with handler.lock or contextlib.nullcontext(), contextlib.suppress(*_FILE_ERRORS):
            is_first = self._last_pid != os.getpid()
            self._last_pid = os.getpid()
            was_reopened = _follow_file(handler)
            if isinstance(handler, TimedRotatingFileHandler) and (is_first or was_reopened):
                # Recompute the rollover time from the file, as the handler's constructor does.
                current = _status(handler.baseFilename)
                written_at = current.st_mtime if current else record.created
                handler.rolloverAt = handler.computeRollover(int(written_at))
        return True


def _follow_file(handler: logging.FileHandler) -> bool:
    """Seek to the end of the handler's file; reopen it and return True if it was rotated."""
    stream, path = handler.stream, handler.baseFilename
    if stream is None or stream.name not in (path, stream.fileno()):
        return False  # The file is not open yet, or a subclass has opened another one.
    opened, current = os.fstat(stream.fileno()), _status(path)
    if not all(stat.S_ISREG(each.st_mode) for each in (opened, current) if each):
        return False  # Special files such as /dev/stdout are never rotated.
    if current and os.path.samestat(opened, current):
        # Seek to the end: other processes may have extended or truncated the file, and a handler
        # uses its position as the file's size.
        os.lseek(stream.fileno(), 0, os.SEEK_END)
        return False
    mode = handler.mode
    try:
        # Open in append mode, because other processes may have written to the new file already.
        handler.mode = mode.replace("w", "a").replace("x", "a")
        handler.stream = handler._open()
    finally:
        handler.mode = mode
    with contextlib.suppress(OSError):
        stream.close()
    return True


def _status(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except FileNotFoundError:
        return None
