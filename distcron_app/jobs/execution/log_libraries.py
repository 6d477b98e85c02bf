"""Pass the errors of loguru and structlog, which can bypass ``logging``, to the active run.

Neither library is imported here. The hooks stay installed for the life of the process. They only
observe: they write no output and change no events.
"""

from __future__ import annotations

import contextvars
import inspect
import logging
import sys
import threading
from types import FrameType
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.jobs.output import capture

_STRUCTLOG_ERRORS = frozenset({"err", "error", "exception", "failure", "critical", "fatal"})
_LOGGING_PACKAGES = ("logging", "structlog", "distcron_app")

_mutex = threading.Lock()
_attempt_hooks: contextvars.ContextVar[dict[str, object]] = contextvars.ContextVar("distcron_hooks")
# The exception of structlog's latest error, saved because the record that structlog then sends to
# ``logging`` may not include it.
_structlog_exception: contextvars.ContextVar[BaseException | None] = contextvars.ContextVar(
    "distcron_structlog_exception", default=None
)


class LibraryRecord(logging.LogRecord):
    """A log record for an error of loguru or structlog that has not passed through ``logging``."""


class _LoguruSink:
    """A loguru sink that receives no text: its filter counts each record, then rejects it."""

    # None unless the sink is attached.
    handler_id: int | None = None

    def write(self, message: str) -> None: ...

    def stop(self) -> None:
        self.handler_id = None


_sink = _LoguruSink()


def watch() -> dict[str, object]:
    """Hook into loguru and structlog for this attempt, and return the result of ``install()``."""
    _attempt_hooks.set(hooks := install())
    return hooks


def watch_new_imports() -> None:
    """Hook into the logging libraries that the job has imported since ``watch()``.

    Do nothing if ``watch()`` was not called for this attempt.
    """
    if (hooks := _attempt_hooks.get(None)) is not None:
        hooks.update(install())


def install() -> dict[str, object]:
    """Add an error hook to loguru and structlog, if they are imported and have none yet.

    Return an id for each library's hook. The id changes if the library was reconfigured and needed
    a new hook, so callers can detect that errors may have been missed.
    """
    hooks: dict[str, object] = {}
    with _mutex:
        # Test for attributes, because another thread may be in the middle of importing a library.
        if loguru := getattr(sys.modules.get("loguru"), "logger", None):
            if _sink.handler_id is None:
                _sink.handler_id = loguru.add(_sink, level=logging.ERROR, filter=_on_loguru_error)
            hooks["loguru"] = _sink.handler_id
        if hasattr(structlog := sys.modules.get("structlog"), "get_config"):
            hooks["structlog"] = id(_add_processor(structlog))
    return hooks


def is_loguru_repeat(frame: FrameType) -> bool:
    """Return whether the frame is loguru passing an error on to one of its sinks.

    The hook counts that error, so a ``logging`` record that the sink creates from it is a repeat.
    """
    return frame.f_globals.get("__name__") == "loguru._handler" and _sink.handler_id is not None


def original(record: logging.LogRecord) -> logging.LogRecord:
    """Return the record with its real caller and exception, if structlog sent it to ``logging``.

    A record that has its own exception, or that did not come from structlog, is returned unchanged.
    """
    if "structlog" in sys.modules and type(record) is not LibraryRecord:
        frame, is_from_structlog = _caller()
        if is_from_structlog and not (record.exc_info and record.exc_info[1]):
            return _record(record.name, record.msg, _structlog_exception.get(), frame)
    return record


def _on_loguru_error(event: dict[str, Any]) -> bool:
    where = event["name"], event["level"].no, event["file"].path, event["line"]
    exception = event["exception"] and tuple(event["exception"])
    capture.report_error(LibraryRecord(*where, event["message"], (), exception, event["function"]))
    return False


def _add_processor(structlog: Any) -> object:
    processors = structlog.get_config()["processors"]
    if _on_structlog_event not in processors:
        if not isinstance(processors, list):
            structlog.configure(processors=(processors := list(processors)))
            text = _(
                "fail_on_logged_error misses the errors of structlog loggers that were bound "
                "earlier, because the processors are a tuple. Configure them as a list."
            )
            logging.getLogger("distcron.runner").warning(text)
        # Change the list in place, as structlog.testing does, because bound loggers keep a
        # reference to it. Insert the hook after the processors that drop or redact events, and just
        # before the renderer.
        processors.insert(-1, _on_structlog_event)
    return processors


def _on_structlog_event(logger: object, method: str, event: Any) -> Any:
    if method in _STRUCTLOG_ERRORS:
        # If the project has a processor after the renderer, the event is already text here.
        fields = event if isinstance(event, dict) else {"event": event, "exc_info": True}
        # Look for "exception" too, because the format_exc_info processor replaces "exc_info" with
        # it.
        match fields.get("exc_info") or "exception" in fields:
            case (_, BaseException() as exception, _) | (BaseException() as exception):
                logged: BaseException | None = exception
            case is_wanted:
                logged = sys.exception() if is_wanted else None
        is_forwarded = isinstance(logger, logging.Logger | logging.LoggerAdapter)
        _structlog_exception.set(logged if is_forwarded else None)
        if not (is_forwarded or type(logger).__module__.startswith("loguru")):
            frame = _caller()[0]
            name = frame.f_globals.get("__name__", "")
            capture.report_error(_record(name, fields.get("event", fields), logged, frame))
    return event


def _caller() -> tuple[FrameType, bool]:
    """Return the frame that is logging, and whether it called structlog."""
    frame: Any = inspect.currentframe()
    package = callee = "distcron_app"
    while package in _LOGGING_PACKAGES and frame.f_back:
        frame, callee = frame.f_back, package
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return frame, callee == "structlog"


def _record(
    name: str, message: object, error: BaseException | None, frame: FrameType
) -> LibraryRecord:
    code, info = frame.f_code, None if error is None else (type(error), error, error.__traceback__)
    where = code.co_filename, frame.f_lineno
    return LibraryRecord(name, logging.ERROR, *where, message, (), info, code.co_name)
