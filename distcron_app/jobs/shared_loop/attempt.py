"""Execute one attempt as a task on the shared loop: the counterpart of ``runner.execute``."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
from collections.abc import Callable
from typing import Any

from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async

from distcron_app.errors import RunStopped, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.context import JobContext, use_context
from distcron_app.jobs.execution import connections, runner
from distcron_app.jobs.execution.caveats import Caveats
from distcron_app.jobs.execution.connections import clean_up_connections, prepare_connections
from distcron_app.jobs.execution.logged_errors import LoggedErrors
from distcron_app.jobs.execution.runner import Assignment, Outcome, OutcomeFields
from distcron_app.jobs.middleware import middleware_paths
from distcron_app.jobs.output.capture import captured
from distcron_app.jobs.shared_loop.scope import JobScope
from distcron_app.jobs.shared_loop.threads import LoopThreads, RunExecutor, SessionWatcher

# How often a run that waits to enter the middleware checks whether it was cancelled.
_CANCEL_POLL_SECONDS = 1.0


class LoopAttempt:
    _logged: LoggedErrors

    def __init__(
        self, assignment: Assignment, context: JobContext, *, scope: JobScope, threads: LoopThreads
    ) -> None:
        self._assignment = assignment
        self._context = context
        self._scope = scope
        self._threads = threads

    async def execute(self, output_limit_bytes: int, *, on_failure: Callable[[], None]) -> Outcome:
        """Return the outcome once none of the job's tasks and calls is executing any more.

        ``on_failure`` is called if the job has ended but its failure has yet to be logged.
        """
        assignment, context, threads = self._assignment, self._context, self._threads
        mask = assignment.masker()
        started = context.clock.monotonic()
        with captured(output_limit_bytes, mask) as output, use_context(context):
            context.attach_output(lambda: mask(output.text()), lambda: output.total_bytes)
            self._logged = LoggedErrors(output, fails_run=assignment.fail_on_logged_error)
            if paths := middleware_paths(assignment.secrets):
                fields = await sync_to_async(
                    self._run_middleware, thread_sensitive=False, executor=threads.middleware
                )(paths)
            else:
                fields = await self._run_with_shared_threads()
        if connections.have_connections():
            # Close the connections left by threads that jobs have started, outside the event loop.
            # Use the middleware pool because it has no size limit, so this run does not wait for
            # the calls of other runs.
            released = threads.middleware.submit(connections.release_connections)
            await asyncio.wrap_future(released)
        seconds = context.clock.monotonic() - started
        if runner.has_unlogged_failure(fields):
            on_failure()
            # Log in a thread, because a log handler may block on email or the database.
            await sync_to_async(
                runner.log_failure, thread_sensitive=False, executor=threads.failure_log
            )(fields, assignment, context)
        runner.release_exception(fields)
        return Outcome(
            run_id=assignment.run_id,
            fencing_token=assignment.fencing_token,
            output=mask(output.text()),
            seconds=seconds,
            **fields,
        )

    def _run_middleware(self, paths: tuple[str, ...]) -> OutcomeFields:
        """Run the attempt through the middleware in the calling thread, and the job on the loop.

        The thread releases its database connections while the job runs, unless the middleware has
        left session state that the job may need.
        """
        threads, session, stage = self._threads, SessionWatcher(), contextlib.ExitStack()

        def run_job() -> OutcomeFields:
            if session.is_in_use:
                # The middleware has left state in this thread's database session, and the job may
                # depend on it. Keep the session, and run the job's synchronous calls in this
                # thread.
                return async_to_sync(self._run)()
            stage.close()
            fields = async_to_sync(self._run_with_shared_threads)()
            stage.enter_context(threads.after_job)
            stage.callback(clean_up_connections, prepare_connections())
            return fields

        try:
            while not threads.before_job.acquire(timeout=_CANCEL_POLL_SECONDS):
                self._context.check()
        except RunStopped as error:
            return runner.error_fields(error, self._assignment, self._context)
        with stage:
            stage.callback(threads.before_job.release)
            stage.callback(clean_up_connections, set())
            stage.enter_context(session.watching())
            return runner.attempt_with_middleware(paths, self._assignment, self._context, run_job)

    async def _run_with_shared_threads(self) -> OutcomeFields:
        executor = RunExecutor(self._threads.calls)
        async with ThreadSensitiveContext(executor=executor):
            fields = await self._run()
        # Wait for a synchronous call that is still executing. Cancelling the await does not stop
        # the call, and a retry must not overlap with it.
        if (busy := executor.close()) is not None:
            await asyncio.wrap_future(busy)
        return fields

    async def _run(self) -> OutcomeFields:
        started, pid = self._context.clock.monotonic(), os.getpid()
        with self._logged as logged, Caveats(self._assignment.run_id) as caveats:
            try:
                fields = await self._scope.run(self._call_job())
            except BaseException as error:  # noqa: BLE001 - it ends this run only
                fields = runner.error_fields(error, self._assignment, self._context)
            fields = runner.final_fields(fields, self._context, started=started, pid=pid)
            fields = runner.with_logged_errors(fields, logged, self._assignment, self._context)
            return caveats.added_to(fields)

    async def _call_job(self) -> OutcomeFields:
        if self._has_validator():  # A validator may use the ORM, so it must run in a thread.
            call = await sync_to_async(runner.bind_job)(self._assignment, self._context)
        else:
            call = runner.bind_job(self._assignment, self._context)
        if isinstance(call, dict):
            return call
        result: Any = call()
        if inspect.iscoroutine(result):  # a synchronous decorator may have returned a plain value
            result = await result
        return runner.success_fields(result, self._assignment)

    def _has_validator(self) -> bool:
        try:
            return registry.get(self._assignment.job).validate is not None
        except UnknownJob:
            return False
