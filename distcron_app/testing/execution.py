"""Execute an attempt in the test's thread, as much like a worker as a test allows."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

from django.conf import settings
from django.db import DatabaseError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.test import TestCase, override_settings

from distcron_app.conf import get_config
from distcron_app.jobs.commands.command_line import keeping_argv
from distcron_app.jobs.context import TIMEOUT, JobContext
from distcron_app.jobs.execution import runner
from distcron_app.jobs.execution.runner import Assignment, Outcome
from distcron_app.jobs.output import capture
from distcron_app.scheduler.transactional import run_in_transaction


def execute(assignment: Assignment, context: JobContext) -> tuple[Outcome, BaseException | None]:
    """Return the attempt's outcome, and the exception that ended it."""
    raised: list[BaseException] = []
    with contextlib.ExitStack() as stack:
        for connection in _in_transaction():
            stack.enter_context(_surviving_errors(connection))
        stack.enter_context(capture.installed())
        stack.enter_context(keeping_argv())
        if (seconds := assignment.timeout_seconds) is not None:
            cause = assignment.timeout_cause
            timer = threading.Timer(seconds, lambda: context.cancel(cause, reason=TIMEOUT))
            timer.start()
            stack.callback(timer.cancel)
        outcome = runner.execute(
            # Ignore the memory limit, which would apply to the whole test process.
            assignment._replace(memory_limit_mb=None),
            context=context,
            output_limit_bytes=get_config().output_limit_bytes,
            transact=run_in_transaction,
            observe=raised.append,
            # Leave the connections as they are. They belong to the test, which may also have
            # blocked access to them.
            prepare=lambda: set(connections),
        )
    error = raised[0] if raised else None
    if error is not None and not isinstance(error, Exception | SystemExit):
        # Ctrl-C and pytest.fail() are meant for the test runner, so do not treat them as the job's
        # failure.
        raise error
    return outcome, error


def without_redis() -> contextlib.AbstractContextManager[object]:
    """Return a context manager that replaces the Redis lock backend with the memory one.

    This keeps ``lock()`` and wake-up messages away from the project's Redis.
    """
    if get_config().effective_lock_backend != "redis":
        return contextlib.nullcontext()
    return override_settings(
        DISTCRON={**getattr(settings, "DISTCRON", {}), "LOCK_BACKEND": "memory"}
    )


@contextlib.contextmanager
def commit_callbacks() -> Iterator[None]:
    """Run the block's ``on_commit()`` callbacks, since a test's transaction never commits."""
    with contextlib.ExitStack() as stack:
        for connection in _in_transaction():
            # Remove the callbacks afterwards, so that the test's own captureOnCommitCallbacks()
            # does not run them again.
            stack.callback(setattr, connection, "run_on_commit", list(connection.run_on_commit))
            stack.enter_context(
                TestCase.captureOnCommitCallbacks(using=connection.alias, execute=True)
            )
        yield


def _in_transaction() -> list[BaseDatabaseWrapper]:
    return [each for each in connections.all(initialized_only=True) if each.in_atomic_block]


@contextlib.contextmanager
def _surviving_errors(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Keep the test's transaction usable if the job breaks it with a database error.

    The block is rolled back to a savepoint only in that case. This cannot use ``atomic()``, inside
    which a job's ``atomic(durable=True)`` would fail.
    """
    savepoint = connection.savepoint()
    yield
    if savepoint is not None:
        try:
            connection.savepoint_commit(savepoint)
        except DatabaseError:
            connection.set_rollback(False)
            connection.savepoint_rollback(savepoint)
