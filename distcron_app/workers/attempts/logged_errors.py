"""Count the records of level ERROR and above that a job logs, and describe them as a failure.

loguru and structlog can bypass ``logging``, so hooks pass their errors to the active run. Neither
library is imported here. The hooks stay installed for the life of the process. They only observe:
they write no output and change no events.
"""

import contextvars
import inspect
import logging
import os
import sys
import threading
import traceback
from types import FrameType
from typing import Any

from django.dispatch import receiver
from django.utils.translation import gettext as _

from distcron_app.errors import LoggedError, RunStopped
from distcron_app.runtime.libraries import is_library
from distcron_app.runtime.signals import command_imported
from distcron_app.workers.attempts.error_text import (
    FINGERPRINT_LENGTH,
    TRACEBACK_LIMIT_BYTES,
    error_line,
    exception_names,
    fingerprint,
    joint_fingerprint,
    members,
)
from distcron_app.workers.output import capture
from distcron_app.workers.output.capture import OutputBuffer, clean_text, format_record

# Errors from these loggers are not the job's. asyncio reports an abandoned task when it is garbage
# collected, which can happen during any run.
_IGNORED_LOGGERS = ("distcron", "asyncio")

logger = logging.getLogger("distcron.runner")

_STRUCTLOG_ERRORS = frozenset({"err", "error", "exception", "failure", "critical", "fatal"})
_LOGGING_PACKAGES = ("logging", "structlog", "distcron_app")

_mutex = threading.Lock()
_attempt_hooks: contextvars.ContextVar[dict[str, object]] = contextvars.ContextVar("distcron_hooks")
# The exception of structlog's latest error, saved because the record that structlog then sends to
# ``logging`` may not include it.
_structlog_exception: contextvars.ContextVar[BaseException | None] = contextvars.ContextVar(
    "distcron_structlog_exception", default=None
)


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
            self._hooks = watch()
        return self

    def __exit__(self, *_: object) -> None:
        self._output.on_error = self.exception = None

    def warn_of_missed_libraries(self) -> None:
        """Log a warning if loguru or structlog was imported or reconfigured during the run.

        ``fail_on_logged_error`` may then have missed errors. The warning appears in the run's
        output and the node's log.
        """
        if self.fails_run:
            for name, _hook in install().items() - self._hooks.items():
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
            "fingerprint": joint_fingerprint([group for group, _line in groups]),
            "exceptions": tuple(dict.fromkeys(sum((*classes, exception_names(error)), ()))),
        }

    def _add(self, record: logging.LogRecord, line: str) -> None:
        """Count a record. ``line`` is its unmasked text, or "" if it has not been formatted."""
        is_wanted = self.fails_run or not isinstance(record, LibraryRecord)
        if not (is_wanted and self._is_from_job(record)):
            return
        with self._output.lock:
            if self.fails_run:
                self._add_distinct(original(record), line)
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
                if self.exception is None or isinstance(members(exception)[0], RunStopped):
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
        may_be_repeat = self.fails_run and not isinstance(record, LibraryRecord)
        frame = None if call in self._calls else inspect.currentframe()
        while frame := frame and frame.f_back:
            # Ignore errors from finalizers, because the garbage collector may be finalizing the
            # objects of other runs.
            if frame.f_code.co_name == "__del__":
                return False
            if may_be_repeat and is_loguru_repeat(frame):
                return False
        self._calls.add(call)
        return True


def _raising_line(exception: BaseException) -> int:
    """Return the number of the innermost line of the project's code in the traceback, or 0."""
    frames = traceback.walk_tb(exception.__traceback__)
    lines = [line for frame, line in frames if not is_library(frame.f_code.co_filename)]
    return lines[-1] if lines else 0


def _limited(text: str) -> str:
    buffer = OutputBuffer(TRACEBACK_LIMIT_BYTES)
    buffer.write(text)
    return buffer.text()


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


@receiver(command_imported)
def _watch_new_imports(**_kwargs: object) -> None:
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
