"""Call result backends and brokers with a deadline.

Their clients have no common way to set a deadline, so each call runs in a helper thread that can be
abandoned. Celery's backends and Django's connections belong to a thread, so the next thread
reconnects.
"""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from typing import Any

from django.db import Error, connections

from distcron_app.clock import Clock
from distcron_app.database.deadline import response_deadline
from distcron_app.database.failover import close_if_outdated

DEADLINE_SECONDS = 5.0
# If a call takes longer than this, the next one starts in another thread without waiting for it. At
# most _MAX_SLOW slow calls are in progress at once.
_PATIENCE_SECONDS = 0.25
_MAX_SLOW = 3
# The limit on hanging threads, each of which holds a connection. Beyond it, one thread is added
# every _EXTRA_THREAD_SECONDS. A call whose previous attempt still hangs may use only half of the
# limit, to leave room for the other calls.
_MAX_THREADS = 8
_EXTRA_THREAD_SECONDS = 60.0


class Caller:
    """A pool of helper threads for use by one thread. It keeps at most one of them idle."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._helpers: list[_Helper] = []
        self._added_at = 0.0

    def call_all(
        self, calls: Mapping[int, Callable[[], Any]]
    ) -> Iterator[tuple[int, Callable[[], Any]]]:
        """Yield each key with a function that returns its call's value or raises its error.

        The error is TimeoutError if the call hangs, or if too many others do.
        """
        hanging = {helper.key for helper in self._helpers if not helper.future.done()}
        slow: list[tuple[int, Future[Any], float]] = []
        for key in sorted(calls, key=hanging.__contains__):
            future = self._submit(key, calls[key], _MAX_THREADS // (2 if key in hanging else 1))
            deadline = self._clock.monotonic() + DEADLINE_SECONDS
            if wait([future], _PATIENCE_SECONDS).done:
                yield key, future.result
                continue
            slow.append((key, future, deadline))
            if len(slow) == _MAX_SLOW:
                yield from self._await(slow)
        yield from self._await(slow)
        self._release(self._idle()[1:])

    def close(self) -> None:
        """End the idle threads. Hanging threads still count towards the limit."""
        self._release(self._idle())

    def _idle(self) -> list[_Helper]:
        return [helper for helper in self._helpers if helper.future.done()]

    def _release(self, helpers: list[_Helper]) -> None:
        for helper in helpers:
            self._helpers.remove(helper)
            helper.calls.put(None)

    def _submit(self, key: int, call: Callable[[], Any], limit: int) -> Future[Any]:
        future: Future[Any] = Future()
        idle, now = self._idle(), self._clock.monotonic()
        if len(self._helpers) - len(idle) >= limit:
            if now < self._added_at + _EXTRA_THREAD_SECONDS:
                future.set_exception(TimeoutError())
                return future
            self._added_at = now
        if not idle:
            idle = [_Helper()]
            idle[0].start()
            self._helpers += idle
            self._added_at = now
        idle[0].key, idle[0].future = key, future
        idle[0].calls.put((call, future))
        return future

    def _await(
        self, slow: list[tuple[int, Future[Any], float]]
    ) -> Iterator[tuple[int, Callable[[], Any]]]:
        while slow:
            key, future, deadline = slow.pop(0)
            is_done = wait([future], max(deadline - self._clock.monotonic(), 0)).done
            yield key, future.result if is_done else _timed_out


def _timed_out() -> None:
    raise TimeoutError


class _Helper(threading.Thread):
    key: int
    future: Future[Any]

    def __init__(self) -> None:
        super().__init__(name="task-call", daemon=True)
        self.calls: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def run(self) -> None:
        with response_deadline():
            for call, future in iter(self.calls.get, None):
                try:
                    future.set_result(_reconnecting(call))
                except BaseException as error:  # noqa: BLE001 - raised again in the caller
                    future.set_exception(error)
        _close_connections()


def _reconnecting(call: Callable[[], Any]) -> Any:
    for connection in connections.all(initialized_only=True):
        close_if_outdated(connection)
    try:
        return call()
    except Error:
        # Outside a request, Django never replaces a broken connection. Any alias may be the broken
        # one, so close them all and retry.
        _close_connections()
        return call()


def _close_connections() -> None:
    for connection in connections.all(initialized_only=True):
        with contextlib.suppress(Exception):
            connection.close()
