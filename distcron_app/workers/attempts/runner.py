"""Execute one attempt in the calling thread.

``execute()`` turns an Assignment into an Outcome and never propagates a job's exceptions. Writing
run state and scheduling retries is up to the caller. ``workers.wire`` sends both records
between processes.
"""

import asyncio
import contextlib
import copy
import functools
import inspect
import os
import subprocess
import weakref
from collections.abc import Callable, Coroutine, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple

from asgiref.sync import async_to_sync
from django.db import Error
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.database import tenants
from distcron_app.database.error_kinds import is_outage
from distcron_app.errors import InvalidArguments, RunStopped, RunTimedOut, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.context import (
    SHUTDOWN,
    TIMEOUT,
    WORKER_DIED,
    EarlierAttempt,
    JobContext,
    ParentRun,
    find_last_success,
    use_context,
)
from distcron_app.jobs.middleware import AttemptResult, JobAttempt, middleware_paths, run_middleware
from distcron_app.jobs.secrets.masking import find_secrets, secrets_masker
from distcron_app.jobs.task_calls import TaskReturn, is_task_job, tenant_of
from distcron_app.jobs.threads import only_attempt
from distcron_app.workers.attempts import memory, stop_signal, tracebacks
from distcron_app.workers.attempts.caveats import Caveats, note_cut_result
from distcron_app.workers.attempts.connections import (
    clean_up_connections,
    prepare_connections,
    reconnect_if_read_only,
    repairing_connections,
)
from distcron_app.workers.attempts.environment import new_context
from distcron_app.workers.attempts.error_text import (
    ERROR_LENGTH,
    error_line,
    exception_names,
    fingerprint,
    members,
    requested_delay,
    reuse_hints,
    traceback_text,
    with_hint,
)
from distcron_app.workers.attempts.failure_log import FailureRecord
from distcron_app.workers.attempts.logged_errors import LoggedErrors
from distcron_app.workers.attempts.results import (
    cleaned,
    is_kept_exactly,
    result_fields,
    secrets_of,
    with_real_result,
)
from distcron_app.workers.attempts.tracebacks import clear_frames
from distcron_app.workers.output.capture import OutputBuffer, captured, write

# Keyword arguments for Outcome. Until the attempt ends, they can also have its "exception", and the
# "exc_info" with which that was logged.
type OutcomeFields = dict[str, Any]
_TIMED_OUT = RunTimedOut.__name__
# How long a tenant's task waits for the database, to look up its tenant.
_TENANT_WAIT_SECONDS = 30.0

_NOTHING = contextlib.nullcontext()


# Assignment and Outcome are named tuples because each run creates both, and frozen dataclasses are
# slower to create.
class Assignment(NamedTuple):
    """A request to a worker to execute one attempt. ``arguments`` are JSON values."""

    run_id: int
    schedule_id: int
    schedule_key: str
    job: str
    arguments: dict[str, Any]
    scheduled_at: datetime
    attempt: int
    fencing_token: int
    # The token of the node's claim on the run. It is needed only to commit a transactional run.
    owner_token: str = ""
    delivery: str = ""
    # The name of a lock to hold on the job's database connection, or "".
    transaction_lock: str = ""
    last_checkpoint: Any = None
    # Use a new process, which exits afterwards and can have its memory limited.
    own_process: bool = False
    # The timeout is measured from the start of execution. ``timeout_cause`` describes which limit
    # applies.
    timeout_seconds: float | None = None
    timeout_cause: str = ""
    kill_grace_seconds: float = 10.0
    memory_limit_mb: int | None = None
    # Run alone in a process, even on a node with THREADS.
    dedicated_process: bool = False
    recovered_from: EarlierAttempt | None = None
    # The parent with its displayed result. The job gets the value in ``parent_result`` instead.
    parent: ParentRun | None = None
    fail_on_logged_error: bool = False
    parent_result: str = ""
    is_manual: bool = False

    def __repr__(self) -> str:
        # Show only these fields, because the others may contain secrets.
        return f"Assignment(run_id={self.run_id}, job={self.job!r}, attempt={self.attempt})"

    def context(
        self,
        on_progress: Callable[[int, float, str], None] | None = None,
        on_checkpoint: Callable[[int, Any], None] | None = None,
    ) -> JobContext:
        """Return a fresh context for this attempt. The callbacks must not block.

        Both receive the run's id. ``on_progress`` also gets the percentage and the masked message,
        and ``on_checkpoint`` the unmasked checkpoint.
        """
        seconds = self.timeout_seconds
        return JobContext(
            run_id=self.run_id,
            schedule_id=self.schedule_id,
            schedule_key=self.schedule_key,
            job=self.job,
            scheduled_at=self.scheduled_at,
            attempt=self.attempt,
            fencing_token=self.fencing_token,
            recovered_from=self.recovered_from,
            last_checkpoint=self.last_checkpoint,
            parent=self.parent and with_real_result(self.parent, self.parent_result),
            find_last_success=find_last_success,
            timeout_at=None if seconds is None else utc_now() + timedelta(seconds=seconds),
            is_transactional=self.delivery == TRANSACTIONAL,
            on_progress=on_progress and functools.partial(self._report_progress, on_progress),
            on_checkpoint=on_checkpoint and functools.partial(on_checkpoint, self.run_id),
        )

    def _report_progress(
        self, on_progress: Callable[[int, float, str], None], percent: float, message: str
    ) -> None:
        on_progress(self.run_id, percent, cleaned(message, self.masker()))

    def failure(self, reason: str, error: str) -> FailureRecord:
        """Return the log record for a failure of this attempt."""
        run = (self.schedule_key, self.run_id, self.job, self.attempt)
        return FailureRecord(*run, "failed", str(reason), error, self.is_manual)

    def masker(self) -> Callable[[str], str]:
        """Return a function that masks this attempt's secrets in a text."""
        return secrets_masker(self.secrets()) if self.arguments or self.parent_result else str

    def secrets(self) -> list[str]:
        """Return the secrets in the arguments and in the parent's result."""
        declared = registry.declared_secrets(self.job, self.arguments)
        return [*find_secrets(self.arguments, declared), *secrets_of(self.parent_result)]


# Runs the attempt (the last argument) and commits what it wrote together with its success;
# see ``transactional.run_in_transaction``.
type Transact = Callable[[Assignment, JobContext, Callable[[], OutcomeFields]], OutcomeFields]
# Equals Schedule.Delivery.TRANSACTIONAL; this package cannot import models.
TRANSACTIONAL = "transactional"


class Outcome(NamedTuple):
    """The result of an attempt. All text is masked, sanitized and limited in length.

    ``reason`` is empty on success. Otherwise it is error, exit_code, job_not_found,
    invalid_arguments or the context's cancel reason. A job that exceeds its timeout fails with the
    reason timeout, whatever it returns. A ``result`` that is not JSON becomes ``{"repr": "..."}``.
    ``error`` is one line of at most 500 characters.
    """

    run_id: int
    fencing_token: int
    state: Literal["succeeded", "failed", "cancelled"]
    # The duration of the attempt.
    seconds: float = 0.0
    reason: str = ""
    result: Any = None
    error: str = ""
    # Groups failures with the same cause. If empty, they are grouped by reason.
    fingerprint: str = ""
    output: str = ""
    traceback: str = ""
    # The outcome was already committed together with the job's writes.
    committed: bool = False
    # The dotted names from ``exception_names()``, and the delay from RetryLater.
    exceptions: tuple[str, ...] = ()
    retry_seconds: float | None = None
    # The failure was already logged in the worker, which has the exception object.
    is_logged: bool = False
    # Never set. Its position is part of the protocol; see ``wire``.
    needs_main_thread: bool = False
    # The job's own log records of level ERROR and above.
    logged_error_count: int = 0
    first_logged_error: str = ""
    # The codes from ``caveats``.
    caveats: Sequence[str] = ()
    # A task's return value as JSON text, without masks, unless ``result`` already holds it exactly.
    exact_result: str = ""
    # A job's return value for its followers, unless ``result`` holds it exactly.
    chained_result: str = ""


def execute(
    assignment: Assignment,
    *,
    context: JobContext,
    output_limit_bytes: int,
    is_alone: bool = False,
    transact: Transact | None = None,
    observe: Callable[[BaseException], object] | None = None,
    prepare: Callable[[], set[str]] = prepare_connections,
) -> Outcome:
    """Run the job, blocking until it ends, and turn its result or exception into an outcome.

    ``is_alone`` says that the process executes no other attempt, so that the threads which the job
    starts belong to this one.

    ``transact`` is required for transactional delivery. ``observe`` receives the exception that
    ended the attempt, if any. Without it, the exception is released before this returns.

    ``prepare`` checks the thread's database connections and returns the aliases to leave alone.
    Afterwards, broken and expired ones are closed and transactions left open by the job are rolled
    back. The caller's own transaction is not affected.
    """

    def attempt() -> Outcome:
        with tenants.using():
            return _execute(assignment, context, output_limit_bytes, transact, observe, prepare)

    # A collection that was put off comes first, because this attempt may need the same files.
    _collect_if_due(assignment.job, prepare)
    variables = new_context()
    with only_attempt(variables) if is_alone else _NOTHING:
        outcome = variables.run(attempt)
    del variables
    # Each frame of the job keeps its callers, so this function exists for as long as any of them.
    kept = weakref.ref(attempt)
    del attempt
    if kept() is not None and observe is None and not assignment.own_process:
        tracebacks.note(assignment.job, lambda: kept() is not None)
        _collect_if_due(assignment.job, prepare)
    return outcome


def _collect_if_due(job: str, prepare: Callable[[], set[str]]) -> None:
    if tracebacks.is_collection_due(job):
        outer_transactions = prepare()
        tracebacks.collect(job)
        clean_up_connections(outer_transactions)  # A finalizer may have used the database.


def _execute(
    assignment: Assignment,
    context: JobContext,
    output_limit_bytes: int,
    transact: Transact | None,
    observe: Callable[[BaseException], object] | None,
    prepare: Callable[[], set[str]],
) -> Outcome:
    mask = assignment.masker()
    outer_transactions = prepare()
    started = context.clock.monotonic()
    try:
        with captured(output_limit_bytes, mask) as output, use_context(context):
            context.attach_output(lambda: mask(output.text()), lambda: output.total_bytes, write)
            tenant, fields = _enter_tenant(assignment, context, outer_transactions)
            if not fields and (middleware := middleware_paths(assignment.secrets)):
                run_job = functools.partial(_counted_attempt, assignment, context, transact, output)
                fields = attempt_with_middleware(middleware, assignment, context, run_job)
            elif not fields:
                fields = _counted_attempt(assignment, context, transact, output)
    finally:
        clean_up_connections(outer_transactions)
    seconds = context.clock.monotonic() - started
    if is_task_job(assignment.job):
        tenants.activate(tenant)  # The clean-up may have replaced the connection.
        _end_task(assignment, context, fields)
        clean_up_connections(outer_transactions)
    if "exception" in fields:
        if has_unlogged_failure(fields):
            tenants.activate(tenant)
            log_failure(fields, assignment, context)
        if observe is None:
            release_exception(fields)
        else:
            observe(fields.pop("exception"))
            fields.pop("exc_info", None)
        # Clean up again, because a log handler or a finalizer may have used the database.
        clean_up_connections(outer_transactions)
    return Outcome(
        run_id=assignment.run_id,
        fencing_token=assignment.fencing_token,
        output=mask(output.text()),
        seconds=seconds,
        **fields,
    )


def _enter_tenant(
    assignment: Assignment, context: JobContext, outer_transactions: set[str]
) -> tuple[Any, OutcomeFields]:
    """Activate and return the tenant that has enqueued a task, or return the fields of the failure.

    This precedes the middleware, which may choose another tenant.
    """
    if not (is_task_job(assignment.job) and (stored := tenant_of(assignment.arguments))):
        return None, {}
    deadline = context.clock.monotonic() + _TENANT_WAIT_SECONDS
    try:
        while True:
            try:
                tenants.activate(tenant := tenants.find(stored))
                return tenant, {}
            except Error as error:
                if not is_outage(error) or context.clock.monotonic() >= deadline:
                    raise
            clean_up_connections(outer_transactions)
            context.wait(1)
    except BaseException as error:  # noqa: BLE001 - it ends this run only
        return None, error_fields(error, assignment, context)


def _end_task(assignment: Assignment, context: JobContext, fields: OutcomeFields) -> None:
    if fields.get("reason") != "job_not_found":
        after_attempt = registry.get(assignment.job).after_attempt
        assert after_attempt is not None  # noqa: S101 - every task's job has it
        after_attempt(assignment, context, fields)


def has_unlogged_failure(fields: OutcomeFields) -> bool:
    return "exception" in fields and fields["state"] == "failed" and "is_logged" not in fields


def log_failure(fields: OutcomeFields, assignment: Assignment, context: JobContext) -> None:
    # Log inside a capture buffer of size 0. The buffer masks the run's secrets in the record, as it
    # does for the job's own records, but adds nothing to the run's output.
    mask = assignment.masker()
    with captured(0, mask) as buffer, use_context(context):
        # Bypass the buffer if there are no secrets to mask, which saves formatting the traceback a
        # second time.
        buffer.takes_records = mask is not str
        record = assignment.failure(fields["reason"], fields["error"])
        fields["exc_info"] = record.log(fields["exception"])
    fields["is_logged"] = True


def release_exception(fields: OutcomeFields) -> None:
    """Remove the exception from an ended attempt's fields, and free the job's frames.

    If a log handler has kept the failure's record, the frames are freed together with the record.
    """
    exception, exc_info = fields.pop("exception", None), fields.pop("exc_info", None)
    if exc_info is not None:
        exc_info.release()
    elif exception is not None:
        clear_frames(exception)


def attempt_with_middleware(
    paths: tuple[str, ...],
    assignment: Assignment,
    context: JobContext,
    run_job: Callable[[], OutcomeFields],
) -> OutcomeFields:
    """Run the attempt inside the middleware.

    A failure is logged before the middleware returns, while its tenant, scope or span is active.
    """
    fields: OutcomeFields = {}

    def finish() -> AttemptResult:
        if has_unlogged_failure(fields):
            log_failure(fields, assignment, context)
        return AttemptResult(
            state=fields["state"],
            reason=str(fields.get("reason", "")),
            value=copy.deepcopy(fields.get("result")),
            error=fields.get("error", ""),
            traceback=fields.get("traceback", ""),
            exception=fields.get("exception"),
        )

    def run() -> AttemptResult:
        with repairing_connections():
            fields.update(run_job())
        return finish()

    def fail(error: BaseException) -> AttemptResult:
        if _is_stop(error):
            fields.update(_stopped(error, assignment, context))
        else:
            fields.update(_failure("error", error, assignment, with_traceback=True))
        return finish()

    attempt = JobAttempt(context, assignment.arguments, assignment.masker(), run=run, fail=fail)
    run_middleware(paths, attempt)
    return fields


def _counted_attempt(
    assignment: Assignment, context: JobContext, transact: Transact | None, output: OutputBuffer
) -> OutcomeFields:
    """Run the attempt and count its logged errors, including those of ``on_commit`` callbacks."""
    with LoggedErrors(output, fails_run=assignment.fail_on_logged_error) as logged:
        fields = _attempt_with_delivery(assignment, context, transact, logged)
    return fields | logged.fields() if logged.count else fields


def _attempt_with_delivery(
    assignment: Assignment, context: JobContext, transact: Transact | None, logged: LoggedErrors
) -> OutcomeFields:
    """Run the attempt, inside a transaction if its delivery is transactional."""
    attempt = functools.partial(_attempt, assignment, context, logged)
    if assignment.delivery != TRANSACTIONAL:
        return attempt()
    if transact is None:
        raise ValueError(f"Run {assignment.run_id}: transactional delivery requires 'transact'.")
    try:
        return transact(assignment, context, attempt)
    except RunStopped as error:
        # Cancelled while waiting for the lock, before the job started.
        return _failure(context.cancel_reason, error, assignment) | {"state": "cancelled"}
    except BaseException as error:  # noqa: BLE001 - job code may raise during the commit
        return _failure("error", error, assignment, with_traceback=True)


def _attempt(assignment: Assignment, context: JobContext, logged: LoggedErrors) -> dict[str, Any]:
    """Look up the job, validate its arguments and call it."""
    call = bind_job(assignment, context)
    if isinstance(call, dict):
        return call
    started, pid = context.clock.monotonic(), os.getpid()
    with Caveats(assignment.run_id) as caveats:
        fields = final_fields(_call(call, assignment, context), context, started=started, pid=pid)
    return caveats.added_to(with_logged_errors(fields, logged, assignment, context))


def with_logged_errors(
    fields: OutcomeFields, logged: LoggedErrors, assignment: Assignment, context: JobContext
) -> OutcomeFields:
    """Add the errors that the job logged to ``fields``, and apply ``fail_on_logged_error``."""
    logged.warn_of_missed_libraries()
    if not logged.count:
        return fields
    if logged.fails_run and fields["state"] == "succeeded":
        if context.cancel_reason and logged.exception is not None and _is_stop(logged.exception):
            # The job caught RunStopped in an "except Exception" and logged it. Treat the run as
            # stopped rather than as failed by a logged error.
            fields = _stopped(logged.exception, assignment, context)
        else:
            fields = logged.failure()
    return fields | logged.fields()


def bind_job(assignment: Assignment, context: JobContext) -> Callable[[], Any] | OutcomeFields:
    """Return the job bound to its validated arguments, or else the fields of the failure."""
    try:
        job = registry.get(assignment.job)
        values = job.check(assignment.arguments)
    except UnknownJob as error:
        return _failure("job_not_found", error, assignment)
    except InvalidArguments as error:
        return _failure("invalid_arguments", error, assignment)
    except BaseException as error:  # noqa: BLE001 - the job's validator may raise anything
        return _failure("error", error, assignment, with_traceback=True)
    if job.signature.context_parameter is not None:
        values[job.signature.context_parameter] = context
    return functools.partial(job.function, **values)


def final_fields(
    fields: OutcomeFields, context: JobContext, *, started: float, pid: int
) -> OutcomeFields:
    """Return the job's outcome, overridden if it has timed out.

    ``pid`` is the process that called the job, and ``started`` is the monotonic time of the call. A
    process that the job has forked exits here instead.
    """
    if os.getpid() != pid:
        # This is a child that the job created with os.fork(), and it has returned from the job.
        # Exit now, because only the worker may commit and report.
        code = getattr(fields.get("exception"), "code", None)
        os._exit(code if isinstance(code, int) else fields["state"] != "succeeded")
    if context.cancel_reason == TIMEOUT and fields.get("reason") != TIMEOUT:
        return fields | _timeout_fields(fields, context, context.clock.monotonic() - started)
    return fields


def _call(call: Callable[[], Any], assignment: Assignment, context: JobContext) -> OutcomeFields:
    limit_mb = assignment.memory_limit_mb if assignment.own_process else None
    try:
        with _NOTHING if limit_mb is None else memory.limited(limit_mb), context.in_job():
            result = call()
            if inspect.iscoroutine(result):
                # Unlike asyncio.run(), async_to_sync() runs the ORM's calls in this thread, on its
                # connections.
                result, raised = async_to_sync(_await_job)(result, context)
                try:
                    if raised is not None:
                        raise raised
                finally:
                    del raised  # Its traceback keeps this frame.
    except BaseException as error:  # noqa: BLE001 - whatever a job raises ends this run only
        if not context.cancel_reason and stop_signal.ended_program(error):
            # The job's program died of SIGTERM, which the platform may have sent to all of the
            # node's processes. Wait briefly to learn whether the node is stopping too. The wait
            # cannot be in error_fields(), which must not block a shared event loop.
            stop_signal.has_reached_node(within_seconds=stop_signal.SPREAD_SECONDS)
        fields = error_fields(error, assignment, context)
        if fields.get("reason") != "error":
            return fields
        if limit_mb is not None and isinstance(members(error)[0], MemoryError):
            fields["error"] = _("MemoryError: the process exceeded its limit of %d MB") % limit_mb
        else:
            hints = reuse_hints(fields["traceback"], is_reused=not assignment.own_process)
            if hint := " ".join(hints):
                fields["error"] = with_hint(fields["error"], hint)
        return fields
    return success_fields(result, assignment)


def success_fields(result: object, assignment: Assignment) -> OutcomeFields:
    """Return the outcome of a job that returned ``result``."""
    secrets = [] if result is None else assignment.secrets()
    if type(result) is TaskReturn:
        shown = result_fields(result.value, secrets, on_cut=note_cut_result)["result"]
        exact = "" if is_kept_exactly(result.value, shown) else result.text
        return {"state": "succeeded", "result": shown, "exact_result": exact}
    return {"state": "succeeded", **result_fields(result, secrets, on_cut=note_cut_result)}


def error_fields(
    error: BaseException, assignment: Assignment, context: JobContext
) -> OutcomeFields:
    """Return the outcome of a job that raised ``error``."""
    deciding = members(error)[0]
    # For a task, Django counts every SystemExit as a failure.
    if isinstance(deciding, SystemExit) and not deciding.code and not is_task_job(assignment.job):
        clear_frames(error)
        return {"state": "succeeded"}
    if _is_stop(error):
        return _stopped(error, assignment, context)
    is_own_stop = context.cancel_reason not in ("", SHUTDOWN)
    if stop_signal.has_reached_node() and stop_signal.ended_program(error) and not is_own_stop:
        return _failure(SHUTDOWN, error, assignment) | {"state": "cancelled"}
    reconnect_if_read_only(error)
    has_exit_code = isinstance(deciding, SystemExit | subprocess.CalledProcessError)
    reason = "exit_code" if has_exit_code else "error"
    return _failure(reason, error, assignment, with_traceback=True)


def _is_stop(error: BaseException) -> bool:
    return isinstance(members(error)[0], RunStopped)


def _stopped(error: BaseException, assignment: Assignment, context: JobContext) -> OutcomeFields:
    if not context.cancel_reason:
        # The run was not asked to stop, so RunStopped came from a lock that the job acquired
        # itself. Treat it as an ordinary error.
        return _failure("error", error, assignment, with_traceback=True)
    state = "failed" if context.cancel_reason in (TIMEOUT, WORKER_DIED) else "cancelled"
    # Keep the traceback of a failure, because for a timeout it shows where the job was blocked.
    trace = traceback_text(error, assignment.masker()) if state == "failed" else ""
    fields = _failure(context.cancel_reason, error, assignment)
    return fields | {"state": state, "traceback": trace}


async def _await_job(
    coroutine: Coroutine[Any, Any, Any], context: JobContext
) -> tuple[Any, BaseException | None]:
    """Await the job, cancelling it on request; return its result or its exception.

    The exception is returned because SystemExit and KeyboardInterrupt would stop the event loop.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None  # noqa: S101 - async_to_sync runs this in a task
    with context.interrupted_by(functools.partial(loop.call_soon_threadsafe, task.cancel)):
        try:
            return await coroutine, None
        except BaseException as error:  # noqa: BLE001 - raised again by the caller
            raise_if_stopped(error, context)
            return None, error
        finally:
            drop_cancellation()


def raise_if_stopped(error: BaseException, context: JobContext) -> None:
    """Raise RunStopped if ``error`` is the cancellation with which an async job was stopped."""
    if isinstance(members(error)[0], asyncio.CancelledError):
        context.check()


def drop_cancellation() -> None:
    """Withdraw the current task's pending cancellation, which would replace its job's outcome.

    A job leaves one if it cancels itself, or is stopped while a TaskGroup has an error to raise.
    """
    while (task := asyncio.current_task()) and task.cancelling():
        task.uncancel()


def _timeout_fields(fields: dict[str, Any], context: JobContext, seconds: float) -> dict[str, Any]:
    """Return the outcome fields that mark a job as failed because it ended after its timeout."""
    timeout = RunTimedOut(_("Run %d") % context.run_id, context.cancel_cause)
    ended = _("The job ended after %(seconds).1f s") % {"seconds": seconds}
    text = f"{_TIMED_OUT}: {timeout} {ended}"
    if fields.get("error"):
        text += f": {fields['error']}"
    return {
        "state": "failed",
        "reason": TIMEOUT,
        "exception": fields.get("exception", timeout),
        "fingerprint": "",
        "error": text[:ERROR_LENGTH],
        "retry_seconds": None,
    }


def _failure(
    reason: str,
    error: BaseException,
    assignment: Assignment,
    *,
    with_traceback: bool = False,
) -> dict[str, Any]:
    mask = assignment.masker()
    return {
        "state": "failed",
        "reason": reason,
        "exception": error,
        "error": error_line(error, mask),
        "traceback": traceback_text(error, mask) if with_traceback else "",
        "fingerprint": fingerprint(error) if with_traceback else "",
        "exceptions": exception_names(error) if with_traceback else (),
        "retry_seconds": requested_delay(error),
    }
