"""Execute an attempt in the test's thread, as much like a worker as a test allows."""

import contextlib
import dataclasses
import threading
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.db import DatabaseError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.test import TestCase, override_settings

from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.jobs.commands.command_line import keeping_argv
from distcron_app.jobs.commands.command_names import command_arguments, is_command
from distcron_app.jobs.context import TIMEOUT, EarlierAttempt, JobContext, ParentRun
from distcron_app.jobs.references import JobReference, find_job
from distcron_app.scheduler.transactional import run_in_transaction
from distcron_app.workers.attempts import runner
from distcron_app.workers.attempts.error_text import members
from distcron_app.workers.attempts.results import with_real_result
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.output import capture


@dataclasses.dataclass(kw_only=True, eq=False)
class RecordingContext(JobContext):
    """A context that keeps every checkpoint, and every progress report as (percent, message)."""

    checkpoints: list[Any] = dataclasses.field(default_factory=list)
    progress_reports: list[tuple[float, str]] = dataclasses.field(default_factory=list)

    def __post_init__(self) -> None:
        super().__post_init__()
        self.scheduled_at = self.scheduled_at.astimezone(UTC)
        self.on_checkpoint = self.checkpoints.append
        self.on_progress = lambda percent, message: self.progress_reports.append((percent, message))

    def _should_report(self, report: tuple[float, str]) -> bool:
        # Keep every report. Throttling would make the reports depend on the speed of the test.
        return True


def make_context(
    *,
    scheduled_at: datetime | None = None,
    attempt: int = 1,
    last_checkpoint: Any = None,
    last_success_at: datetime | None = None,
    is_recovery: bool = False,
    parent: ParentRun | None = None,
    schedule_key: str = "test",
    schedule_id: int = 0,
    run_id: int = 0,
    fencing_token: int = 1,
) -> RecordingContext:
    """Return a context for ``run_job()`` or for calling a job directly.

    With ``is_recovery``, the context describes a recovery from an attempt whose node died.
    """
    if last_success_at is not None:
        if last_success_at.tzinfo is None:
            raise ValueError(f"JobContext 'last_success_at': must be aware, got {last_success_at}.")
        last_success_at = last_success_at.astimezone(UTC)
    earlier = None
    if is_recovery:
        attempt = max(2, attempt)
        earlier = EarlierAttempt(number=attempt - 1, reason="node_died", checkpoint=last_checkpoint)
    return RecordingContext(
        run_id=run_id,
        schedule_id=schedule_id,
        schedule_key=schedule_key,
        job="",
        scheduled_at=scheduled_at or utc_now(),
        attempt=attempt,
        fencing_token=fencing_token,
        recovered_from=earlier,
        last_checkpoint=last_checkpoint,
        parent=parent and with_real_result(parent),
        find_last_success=lambda _context: last_success_at,
    )


def run_job(
    job: JobReference,
    arguments: Mapping[str, Any] | None = None,
    *,
    context: JobContext | None = None,
) -> Any:
    """Run one attempt, with argument validation and job middleware, and record no run.

    Return the result as a run would store it, in JSON values. Raise the job's exception.
    """
    found = find_job(job)
    if isinstance(job, str) and is_command(job):
        arguments = command_arguments(job, arguments)
    context = context or make_context()
    context.job = found.name
    assignment = Assignment(
        run_id=context.run_id,
        schedule_id=context.schedule_id,
        schedule_key=context.schedule_key,
        job=found.name,
        arguments=found.dump(arguments or {}),
        scheduled_at=context.scheduled_at,
        attempt=context.attempt,
        fencing_token=context.fencing_token,
    )
    with without_redis(), commit_callbacks():
        outcome, error = execute(assignment, context)
    if error is not None:
        raise error
    return outcome.result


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
            is_alone=True,
            transact=run_in_transaction,
            observe=raised.append,
            # Leave the connections as they are. They belong to the test, which may also have
            # blocked access to them.
            prepare=lambda: set(connections),
        )
    error = raised[0] if raised else None
    if error is not None and not all(isinstance(e, Exception | SystemExit) for e in members(error)):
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
