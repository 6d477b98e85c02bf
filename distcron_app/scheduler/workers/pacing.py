"""Run a worker's short jobs back to back, on as few threads as keep its process busy.

Threads take turns on the GIL. Once the process is busy, more of them only add context switches,
cold processor caches and database connections. Slow and unknown jobs get a thread at once.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import math
import queue
import threading
from collections.abc import Callable, Iterable

from distcron_app.clock import Clock
from distcron_app.jobs.execution.runner import Assignment

# A job is short if its last run took less. This is generous, because a run that shares the GIL
# with all other threads takes many times as long as it would alone.
SHORT_SECONDS = 0.1
# The longest that one run holds up the next, and how often the number of threads is adjusted.
HOLD_SECONDS = 0.02
# Threads are added below the first share of busy time, and taken away above the second.
_TOO_IDLE, _TOO_BUSY = 0.55, 0.9


class BusyTime:
    """Measures how long threads have been on a processor, or have been waiting for one.

    Only Linux reports this. Elsewhere no thread seems busy, so a worker always uses them all.
    """

    def __init__(self) -> None:
        self._nanoseconds: dict[int, int] = {}

    def __call__(self, thread_ids: Iterable[int]) -> float:
        """Return the total seconds so far, given the native ids of the threads to read again."""
        for thread_id in thread_ids:
            path = f"/proc/self/task/{thread_id}/schedstat"
            with contextlib.suppress(OSError), open(path, "rb", buffering=0) as file:
                self._nanoseconds[thread_id] = sum(map(int, file.read(100).split()[:2]))
        return sum(self._nanoseconds.values()) / 1e9


class PacedQueue:
    """The assignments for ``threads`` job threads, in order. None tells a thread to stop.

    A thread must call ``finish`` for each assignment before it asks for another.
    """

    def __init__(
        self, threads: int, clock: Clock, busy_time: Callable[[Iterable[int]], float]
    ) -> None:
        self._threads = threads
        self._clock = clock
        self._busy_time = busy_time
        self._changed = threading.Condition(threading.Lock())
        self._items: collections.deque[Assignment | None] = collections.deque()
        self._short_jobs: set[str] = set()
        # How many short runs may execute at once, and the job of each that does, by run id.
        self._limit = threads
        self._paced: dict[int, str] = {}
        self._last_start = 0.0
        # Whether a thread waits for the end of HOLD_SECONDS. The others wait to be notified.
        self._has_timer = False
        # The start and the busy time of the period that is being measured, while runs wait.
        self._period: tuple[float, float] | None = None
        # The threads of short runs. A long computation beside them must not count as their work.
        self._used_threads: set[int] = set()

    def put(self, item: Assignment | None) -> None:
        with self._changed:
            self._items.append(item)
            # Each thread that takes an item passes the turn on, unless the next one is held.
            if len(self._items) == 1 or not self._is_short(item):
                self._changed.notify()

    def get_nowait(self) -> Assignment | None:
        """Take the next item without starting it. Raise ``queue.Empty``."""
        with self._changed:
            if not self._items:
                self._period = None
                raise queue.Empty
            return self._items.popleft()

    def get(self) -> Assignment | None:
        """Block until the next item may start, and return it."""
        with self._changed:
            while not self._may_start():
                self._wait()
            item = self._items.popleft()
            if item is not None and item.job in self._short_jobs:
                self._paced[item.run_id] = item.job
                self._last_start = self._clock.monotonic()
            if not self._items:
                self._period = None
            elif not (self._has_timer and self._is_held()):
                self._changed.notify()
            return item

    def finish(self, assignment: Assignment, seconds: float) -> float:
        """Record the end of a run. Return its duration, scaled as if all threads had been in use.

        The node decides by that figure how many runs to send ahead.
        """
        with self._changed:
            if seconds < SHORT_SECONDS:
                self._used_threads.add(threading.current_thread().native_id or 0)
                self._short_jobs.add(assignment.job)
            else:
                self._short_jobs.discard(assignment.job)
            was_paced = self._paced.pop(assignment.run_id, None)
            return seconds * self._threads / self._limit if was_paced else seconds

    def _wait(self) -> None:
        if self._has_timer or not self._items:
            self._changed.wait()
            return
        self._has_timer = True
        self._changed.wait(self._last_start + HOLD_SECONDS - self._clock.monotonic())
        self._has_timer = False

    def _may_start(self) -> bool:
        if not self._items:
            return False
        now = self._clock.monotonic()
        self._adjust_limit(now)
        if self._paced and now - self._last_start >= HOLD_SECONDS:
            self._short_jobs.difference_update(self._paced.values())
            self._paced.clear()
        return not self._is_held()

    def _is_held(self) -> bool:
        """Return whether the next run must wait, which no slow run may have to do behind it."""
        if len(self._paced) < self._limit:
            return False
        free_threads = self._threads - len(self._paced)
        return all(map(self._is_short, itertools.islice(self._items, free_threads)))

    def _is_short(self, item: Assignment | None) -> bool:
        return item is not None and item.job in self._short_jobs

    def _adjust_limit(self, now: float) -> None:
        if self._period is None and not self._paced:
            return
        if self._period and now - self._period[0] < HOLD_SECONDS:
            return
        busy = self._busy_time(self._used_threads)
        self._used_threads = set()
        previous, self._period = self._period, (now, busy)
        if previous is None:
            return
        share = (busy - previous[1]) / (now - previous[0])
        if share < _TOO_IDLE:
            wanted = math.ceil(self._limit * _TOO_IDLE / max(share, 0.001))
            self._limit = min(wanted, self._threads)
        elif share > _TOO_BUSY:
            self._limit = max(1, self._limit * 3 // 4)
