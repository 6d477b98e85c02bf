"""The threads that execute synchronous code, including the ORM, for the runs on a loop."""

import collections
import contextlib
import functools
import re
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from distcron_app.database import tenants
from distcron_app.database.connection import wrapped
from distcron_app.workers.attempts.connections import clean_up_connections, prepare_connections

# Statements and functions that change the session's state. If these lists miss a change, it is lost
# when the connection is reset, so it never reaches another run.
_STATEFUL_COMMAND = re.compile(
    r"\s*(SET\s+(?!LOCAL|TRANSACTION|CONSTRAINTS)|CREATE\s+TEMP|USE|LISTEN|PREPARE|DECLARE|LOCK)",
    re.IGNORECASE,
)
_STATEFUL_FUNCTIONS = ("advisory_lock", "get_lock", "set_config")


class CleanThreadPool(ThreadPoolExecutor):
    """Checks a thread's database connections before each call, and releases them afterwards."""

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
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

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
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


def _call_and_clean_up[T](function: Callable[[], T]) -> T:
    outer_transactions = prepare_connections()
    try:
        with tenants.using():
            return function()
    finally:
        clean_up_connections(outer_transactions)


def _resolve[T](future: Future[T], function: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised where the call is awaited
            future.set_exception(error)
            # The error's traceback keeps this frame, which must not refer back to the future.
            del future


class SessionWatcher:
    """Watches one thread's queries for signs that it still needs its database session."""

    def __init__(self) -> None:
        self._changed_aliases: set[str] = set()
        self._cursors: weakref.WeakSet[Any] = weakref.WeakSet()

    def watching(self) -> contextlib.AbstractContextManager[None]:
        return wrapped(_available_connections(), self, inner=True)

    @property
    def is_in_use(self) -> bool:
        """Whether the thread must keep its database session.

        That is so if the thread has changed the session's state, is in a transaction, or still has
        a cursor, as ``aiterator()`` does.
        """
        if self._changed_aliases or self._cursors:
            return True
        return any(
            each.connection is not None and each.autocommit != each.settings_dict["AUTOCOMMIT"]
            for each in connections.all(initialized_only=True)
        )

    def forget(self, alias: str) -> None:
        self._changed_aliases.discard(alias)

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any
    ) -> Any:
        result = execute(sql, params, many, context)
        self._cursors.add(context["cursor"])
        if _changes_session(sql):
            self._changed_aliases.add(context["connection"].alias)
        return result


@receiver(connection_created)
def _ignore_set_up(connection: BaseDatabaseWrapper, **_kwargs: Any) -> None:
    """Ignore the state that the backend and the project's receivers give every connection."""
    for wrapper in connection.execute_wrappers:
        if isinstance(wrapper, SessionWatcher):
            wrapper.forget(connection.alias)


def _available_connections() -> Iterator[BaseDatabaseWrapper]:
    for alias in connections:
        # Skip a database whose driver is not installed, which is possible if no job uses it.
        with contextlib.suppress(ImproperlyConfigured, ImportError):
            yield connections[alias]


def _changes_session(sql: object) -> bool:
    if not isinstance(sql, str) or _STATEFUL_COMMAND.match(sql):
        return True
    lowered = sql.lower()
    return any(name in lowered for name in _STATEFUL_FUNCTIONS)
