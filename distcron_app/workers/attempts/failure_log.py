"""Report failed attempts and lost runs to the ``distcron.jobs`` logger and to Sentry."""

import contextlib
import functools
import importlib
import logging
import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from distcron_app.workers.attempts.tracebacks import ExceptionInfo
from distcron_app.workers.output.log_handlers import leave_to_alerts


class FailureRecord(NamedTuple):
    """The ERROR log record of a failed attempt or a lost run.

    The fields before ``is_manual`` become attributes of the ``LogRecord``.
    """

    schedule_key: str
    run_id: int
    job: str
    attempt: int
    state: str
    reason: str
    error: str
    # A manual run has no alert, so Django's handlers must still email its failure.
    is_manual: bool

    def record(self) -> logging.LogRecord:
        logger = failure_logger()
        verb = "was lost" if self.state == "lost" else "failed"
        record = logger.makeRecord(
            *(logger.name, logging.ERROR, __file__, 0),
            msg=f"Run %s of schedule %s {verb} (attempt %s): %s",
            args=(self.run_id, self.schedule_key, self.attempt, self.error or self.reason),
            exc_info=None,
        )
        # Set the attributes directly. Passing extra= raises an error if the project's record
        # factory already sets one of these names.
        vars(record).update(zip(self._fields[:-1], self, strict=False))
        return record

    def log(self, exception: BaseException | None = None) -> ExceptionInfo | None:
        """Emit the record in this thread, and return its ``exc_info``.

        A broken handler does not affect the run.
        """
        logger, record = failure_logger(), self.record()
        record.exc_info = exc_info = None if exception is None else ExceptionInfo.of(exception)
        try:
            if logger.isEnabledFor(logging.ERROR):
                if not self.is_manual:
                    leave_to_alerts(record)
                with _sentry_transaction(self.job):
                    _emit(logger, record)
        except Exception:  # noqa: BLE001 - handlers and filters belong to the host project
            logging.Handler().handleError(record)
        return exc_info

    def log_in_background(self, exception: BaseException | None = None) -> None:
        """Emit the record in another thread: a handler that sends email must not stall a node."""
        try:
            _executor(os.getpid()).submit(self.log, exception)
        except RuntimeError:  # the interpreter is shutting down, so no thread can be started
            self.log(exception)


def failure_logger() -> logging.Logger:
    """Return the logger for failures.

    It is not created at import time, because "disable_existing_loggers" would then disable it.
    """
    return logging.getLogger("distcron.jobs")


@contextlib.contextmanager
def _sentry_transaction(job: str) -> Iterator[None]:
    """Use the job's name as the transaction name of the block's Sentry events.

    Otherwise, Sentry would name the events after the last SQL query.
    """
    sdk: Any = sys.modules.get("sentry_sdk")
    if not hasattr(sdk, "new_scope"):
        yield
        return
    with sdk.new_scope() as scope:
        scope.add_event_processor(lambda event, hint: name_event(event, job))
        yield


def name_event(event: Any, job: str) -> Any:
    """Set a Sentry event's transaction name to ``job``, unless the event is a transaction."""
    # Edit the event instead of calling set_transaction_name(), because each SQL query outside a
    # span overwrites that name.
    if event.get("type") != "transaction":
        event.update(transaction=job, transaction_info={"source": "task"})
    return event


def _emit(logger: logging.Logger, record: logging.LogRecord) -> None:
    """Pass the record to the handlers, and to Sentry unless they created an event already.

    By default, Sentry does not turn log records into events.
    """
    last_event_id = getattr(sys.modules.get("sentry_sdk"), "last_event_id", None)
    before = last_event_id() if last_event_id else None
    logger.handle(record)
    if last_event_id and last_event_id() == before:
        importlib.import_module("sentry_sdk.integrations.logging").EventHandler().handle(record)


@functools.cache
def _executor(pid: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(1, thread_name_prefix="failure-log")
