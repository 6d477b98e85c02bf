"""Track the tasks and thread calls that a job starts, and stop them without affecting others."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future
from typing import Any, TypeVar

from distcron_app.errors import RunStopped
from distcron_app.jobs.context import JobContext
from distcron_app.jobs.shared_loop.threads import CleanThreadPool

T = TypeVar("T")

# Never interrupt code in these packages. An exception at an arbitrary point could corrupt state
# that all runs share.
_UNINTERRUPTIBLE = frozenset({"asyncio", "asgiref", "concurrent", "distcron_app", "logging"})
# Frames in these modules are skipped, because they are as safe to interrupt as their caller.
_PRIMITIVES = frozenset({"threading", "queue", "weakref", "_weakrefset", "contextlib"})

_current: contextvars.ContextVar[JobScope] = contextvars.ContextVar("distcron_job_scope")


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

    async def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Await the job, and cancel it if the run is asked to stop.

        Afterwards, cancel the tasks that it has left running, and wait for them and for its
        threads.
        """
        token = _current.set(self)
        cancel = functools.partial(self._loop.call_soon_threadsafe, self._cancel)
        try:
            with self._context.interrupted_by(cancel):
                return await self._drive(coroutine)
        except asyncio.CancelledError:
            self._context.check()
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
    def _drive(self, coroutine: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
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
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            # A job that cancels itself and returns leaves the cancellation pending, so consume it
            # here.
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0)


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
    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        call = super().submit(function, *args, **kwargs)
        if scope := _current.get(None):
            scope.add_call(call)
        return call
