"""Pass the log records that the project does not handle to the node's log.

The node and its workers write them to standard error as marked lines, which ``log_relay`` formats.
"""

from __future__ import annotations

import contextlib
import json
import logging
import sys
from collections.abc import Iterator
from typing import Any, TextIO

from django.conf import settings
from django.utils.log import DEFAULT_LOGGING

# The ASCII record separator.
MARK = "\x1e"
_FAILURE_LOGGER = "distcron.jobs"
_FIELDS = {"severity", "logger", "message", "traceback"}
# The most characters of a message or traceback in the log. Even with every character escaped, a
# marked line then stays below the size at which ``log_relay`` splits it.
TEXT_LENGTH = 32_000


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
