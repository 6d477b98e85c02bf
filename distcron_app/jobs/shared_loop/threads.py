"""The threads that execute synchronous code, including the ORM, for the runs on a loop."""

from __future__ import annotations

import collections
import functools
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any, TypeVar

from distcron_app.database import tenants
from distcron_app.jobs.execution.connections import clean_up_connections, prepare_connections
from distcron_app.jobs.shared_loop.sessions import SessionWatcher

T = TypeVar("T")


class CleanThreadPool(ThreadPoolExecutor):
    """Checks a thread's database connections before each call, and releases them afterwards."""

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        return super().submit(_call_and_clean_up, functools.partial(function, *args, **kwargs))


class LoopThreads:
    """The thread pools and limits of one event loop.

    Four stages of a run may each use ``size`` connections per database: middleware before the job,
    the job's synchronous calls, middleware after the job, and logging a failure. The limits are
    separate, so that a run can end while others fill an earlier stage.
    """

    def __init__(self, size: int) -> None:
        self.calls = CleanThreadPool(size, "job")
        self.failure_log = CleanThreadPool(size, "failure-log")
        # This pool has no limit. Middleware is synchronous, so each run occupies a thread for as
        # long as its job runs.
        self.middleware = CleanThreadPool(sys.maxsize, "middleware")
        self.before_job = threading.Semaphore(size)
        self.after_job = threading.Semaphore(size)


class RunExecutor(Executor):
    """Executes one run's thread-sensitive calls in order, in a thread borrowed from ``pool``.

    The thread is returned after each call, unless the run still needs its database session.
    """

    def __init__(self, pool: Executor) -> None:
        self._pool = pool
        self._changed = threading.Condition()
        self._calls: collections.deque[tuple[Future[Any], Callable[[], Any]]] = collections.deque()
        self._has_thread = False
        self._is_closed = False
        self._loan: Future[None] | None = None

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        with self._changed:
            self._calls.append((future, functools.partial(function, *args, **kwargs)))
            self._changed.notify()
            if not self._has_thread:
                self._loan = self._pool.submit(self._serve)
                self._has_thread = True
        return future

    def close(self) -> Future[None] | None:
        """Return the borrowed thread to the pool.

        If the thread is still executing a call or cleaning up, return a future to wait for.
        """
        if self._loan is None or self._loan.done() or self._loan.cancel():
            return None
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        return self._loan

    def _serve(self) -> None:
        session = SessionWatcher()
        with session.watching():
            while self._has_call(wait=session.is_in_use):
                _resolve(*self._calls.popleft())

    def _has_call(self, *, wait: bool) -> bool:
        with self._changed:
            if wait:
                self._changed.wait_for(lambda: self._calls or self._is_closed)
            self._has_thread = bool(self._calls)
            return self._has_thread


def _call_and_clean_up(function: Callable[[], T]) -> T:
    outer_transactions = prepare_connections()
    try:
        with tenants.using():
            return function()
    finally:
        clean_up_connections(outer_transactions)


def _resolve(future: Future[T], function: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised where the call is awaited
            future.set_exception(error)
            # The error's traceback keeps this frame, which must not refer back to the future.
            del future
