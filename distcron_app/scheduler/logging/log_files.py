"""Keep the project's file handlers on the current log file, whichever process rotates it.

A handler remembers its file and its next rollover from the time when the project was loaded. Every
fork inherits both, and a spare worker may wait for days. Without this module, each process would
find its file full or overdue, and rotate again until no backup is left.

The check is made for each record, so it also covers a rotation during a run, and costs nothing in a
run that does not log.
"""

from __future__ import annotations

import contextlib
import logging
import os
import stat
from logging.handlers import TimedRotatingFileHandler, WatchedFileHandler

from distcron_app.runtime.private_apis import has_private

# These errors are ignored, and the handler keeps its stream. They occur if the new file is not
# writable, or the stream is not an open file.
_FILE_ERRORS = (OSError, ValueError, AttributeError)


def follow_rotations() -> None:
    """Add the check to the file handlers that exist now, including those that no logger has."""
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
