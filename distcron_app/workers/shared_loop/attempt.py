"""Execute one attempt as a task on the shared loop: the counterpart of ``runner.execute``.

Its scope tracks the tasks and thread calls that the job starts, and stops them without affecting
other runs.
"""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import os
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future
from typing import Any

from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async

from distcron_app.errors import RunStopped, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.context import JobContext, use_context
from distcron_app.jobs.middleware import middleware_paths
from distcron_app.workers.attempts import connections, runner
from distcron_app.workers.attempts.caveats import Caveats
from distcron_app.workers.attempts.connections import clean_up_connections, prepare_connections
from distcron_app.workers.attempts.logged_errors import LoggedErrors
from distcron_app.workers.attempts.runner import Assignment, Outcome, OutcomeFields
from distcron_app.workers.output.capture import captured, write
from distcron_app.workers.shared_loop.threads import (
    CleanThreadPool,
    LoopThreads,
    RunExecutor,
    SessionWatcher,
)

# How often a run that waits to enter the middleware checks whether it was cancelled.
_CANCEL_POLL_SECONDS = 1.0


# Never interrupt code in these packages. An exception at an arbitrary point could corrupt state
# that all runs share.
_UNINTERRUPTIBLE = frozenset({"asyncio", "asgiref", "concurrent", "distcron_app", "logging"})
# Frames in these modules are skipped, because they are as safe to interrupt as their caller.
_PRIMITIVES = frozenset({"threading", "queue", "weakref", "_weakrefset", "contextlib"})

_current: contextvars.ContextVar[JobScope] = contextvars.ContextVar("distcron_job_scope")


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
            context.attach_output(lambda: mask(output.text()), lambda: output.total_bytes, write)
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


class JobScope:
    """Everything that one attempt executes on the loop.

    Only ``interrupt`` and ``is_executing`` are thread-safe.
    """

    def __init__(self, context: JobContext, loop: asyncio.AbstractEventLoop) -> None:
        self._context = context
        self._loop = loop
        # Set only while the job's own coroutine is being awaited.
        self._main: asyncio.Task[Any] | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._calls: set[Future[Any]] = set()
        self._is_interrupted = False

    async def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Await the job, and cancel it if the run is asked to stop.

        Afterwards, cancel the tasks that it has left running, and wait for them and for its
        threads.
        """
        token = _current.set(self)
        cancel = functools.partial(self._loop.call_soon_threadsafe, self._cancel)
        try:
            with self._context.interrupted_by(cancel):
                return await self._drive(coroutine)
        except BaseException as error:
            runner.raise_if_stopped(error, self._context)
            raise
        finally:
            _current.reset(token)
            await self._end_leftovers()

    def interrupt(self) -> None:
        """Raise RunStopped in a job that has ignored its cancellation."""
        self._is_interrupted = True
        self._loop.call_soon_threadsafe(self._cancel)

    def add_task(self, task: asyncio.Task[Any]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def add_call(self, call: Future[Any]) -> None:
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)

    @property
    def is_executing(self) -> bool:
        """Return whether the loop is executing the job's code right now."""
        task = asyncio.current_task(self._loop)
        return task is not None and (task is self._main or task in self._tasks)

    def raise_if_interrupted(self) -> None:
        """Raise RunStopped if the job was interrupted and its code is executing right now."""
        if self._is_interrupted and self.is_executing:
            self._context.check()

    def _cancel(self) -> None:
        for task in [self._main] if self._main else self._tasks:
            task.cancel()

    @types.coroutine
    def _drive[T](self, coroutine: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Await the job's coroutine, forwarding each exception that asyncio throws into it.

        This acts like ``await``, except that after ``interrupt()`` the job gets RunStopped instead
        of CancelledError, which it has already ignored.
        """
        self._main = asyncio.current_task()
        error: BaseException | None = None
        try:
            while True:
                awaited = coroutine.send(None) if error is None else coroutine.throw(error)
                error = None
                try:
                    yield awaited
                except BaseException as thrown:  # noqa: BLE001 - passed on to the job
                    job_frames = thrown.__traceback__ and thrown.__traceback__.tb_next
                    error = self._escalate(thrown).with_traceback(job_frames)
        except StopIteration as returned:
            result: T = returned.value
            return result
        finally:
            self._main = None

    def _escalate(self, error: BaseException) -> BaseException:
        if self._is_interrupted and isinstance(error, asyncio.CancelledError):
            try:
                self._context.check()
            except RunStopped as stopped:
                return stopped
        return error

    async def _end_leftovers(self) -> None:
        """Cancel the remaining tasks, and wait for them and for threads, like ``asyncio.run``."""
        while pending := [*self._tasks, *map(asyncio.wrap_future, list(self._calls))]:
            self._cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait(pending)
        runner.drop_cancellation()


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop that tracks new tasks and ``to_thread()`` calls in their JobScope."""
    loop = asyncio.new_event_loop()
    loop.set_task_factory(_create_task)
    loop.set_default_executor(_DefaultExecutor(thread_name_prefix="asyncio"))
    return loop


def interrupt_blocking_job(signum: int, frame: types.FrameType | None) -> None:
    """Handle a signal by raising RunStopped, if an interrupted job is blocking the loop."""
    scope = _current.get(None)
    while _package(frame) in _PRIMITIVES:
        frame = frame and frame.f_back
    if scope is not None and _package(frame) not in _UNINTERRUPTIBLE:
        scope.raise_if_interrupted()


def _package(frame: types.FrameType | None) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0] if frame else ""


def _create_task(
    loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any
) -> asyncio.Task[Any]:
    task = asyncio.Task(coroutine, loop=loop, **options)
    context = options.get("context")
    if scope := _current.get(None) if context is None else context.get(_current):
        scope.add_task(task)
    return task


class _DefaultExecutor(CleanThreadPool):
    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        call = super().submit(function, *args, **kwargs)
        if scope := _current.get(None):
            scope.add_call(call)
        return call
