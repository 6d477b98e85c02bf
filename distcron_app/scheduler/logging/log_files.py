"""Keep the project's file handlers on the current log file, whichever process rotates it.

A handler remembers its file and its next rollover from the time when the project was loaded. Every
fork inherits both, and a spare worker may wait for days. Each would find its file full or overdue,
and rotate again until no backup is left.

The check is made for each record, so it also covers a rotation during a run, and costs nothing in
a run that does not log.
"""

from __future__ import annotations

import contextlib
import logging
import os
import stat
from logging.handlers import TimedRotatingFileHandler, WatchedFileHandler

from distcron_app.private_apis import has_private

# The handler keeps its stream if the new file is not writable, or the stream is not an open file.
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
    """Brings its handler up to date, and passes every record."""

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
                # As in the handler's constructor.
                current = _status(handler.baseFilename)
                written_at = current.st_mtime if current else record.created
                handler.rolloverAt = handler.computeRollover(int(written_at))
        return True


def _follow_file(handler: logging.FileHandler) -> bool:
    """Move to the end of the file that has the handler's name; return whether it is another one."""
    stream, path = handler.stream, handler.baseFilename
    if stream is None or stream.name not in (path, stream.fileno()):
        return False  # not open yet, or a subclass has chosen another file
    opened, current = os.fstat(stream.fileno()), _status(path)
    if not all(stat.S_ISREG(each.st_mode) for each in (opened, current) if each):
        return False  # such as /dev/stdout
    if current and os.path.samestat(opened, current):
        # Others may have extended or truncated it, and a handler takes its position for the size.
        os.lseek(stream.fileno(), 0, os.SEEK_END)
        return False
    mode = handler.mode
    try:
        # Other processes may have written to the new file already.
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
