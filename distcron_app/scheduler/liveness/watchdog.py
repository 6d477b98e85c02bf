"""End a node whose main thread is stuck, so that its supervisor restarts it.

Python runs signal handlers in the main thread, and only between calls into C. Signals are
therefore counted here, from the interpreter's wakeup descriptor. When the process exits, the
fork server kills the workers, and other nodes recover the runs.
"""

import contextlib
import math
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any, Self

from distcron_app.clock import Clock
from distcron_app.platforms.stop_signals import (
    EXIT_DRAIN_TIMEOUT,
    EXIT_INTERRUPTED,
    STOP_SIGNALS,
    StopCounter,
    exit_now,
)
from distcron_app.runtime.private_apis import has_private
from distcron_app.scheduler.logging.console import EventLog

EXIT_BROKEN = 1
EXIT_DEPENDENCY_DOWN = 6

HANG_SECONDS = 50.0
# After a second signal, the main thread has this long to record the runs that it cuts off.
STOP_SECONDS = 5.0
# The time between checks, after a stop signal and before one. Any signal ends a wait early.
_STOPPING_TICK_SECONDS, _TICK_SECONDS = 0.25, 5.0
# If a wait overruns, count at most this much of the excess. The process may have been suspended,
# which is not a hang.
_OVERSLEEP_SECONDS = 0.75


class Watchdog:
    """Watches the main thread inside a ``with`` block. ``wake`` is called for each signal.

    With ``until_exit`` it also watches the interpreter's exit, which waits for threads, exit
    handlers and log handlers. ``flush`` waits until the log is written.
    """

    def __init__(
        self,
        log: EventLog,
        wake: Callable[[], None],
        *,
        flush: Callable[[], object] = lambda: None,
        until_exit: bool = False,
    ) -> None:
        self._flush = flush
        self._until_exit = until_exit
        self._log = log
        self._wake = wake
        self._clock = Clock()
        self._reset_at = self._clock.monotonic()
        self._stalled_seconds = 0.0
        self._stopping_seconds = 0.0
        # Until catch_stop_signals() is called, a stop signal exits from another thread, because the
        # main thread may be blocked in a database driver that is connecting.
        self._on_stop: Callable[[], None] = exit_now if until_exit else lambda: None
        self._seconds_to_exit = math.inf
        self._stops = StopCounter()

    @property
    def stop_signals(self) -> int:
        """Return the number of stop signals so far, not counting duplicates of one signal."""
        return self._stops.count

    def __enter__(self) -> Self:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._previous_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        threading.Thread(target=self._watch, name="watchdog", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._until_exit:
            # The interpreter restores the default handlers as it exits. A forwarded signal would
            # then kill the node, and replace its exit code.
            self._stops.wait_for_repeats()
            self.reset()
            return
        signal.set_wakeup_fd(self._previous_fd)
        self._writer.shutdown(socket.SHUT_WR)
        self._writer.close()

    def catch_stop_signals(self, on_stop: Callable[[], None], exit_seconds: float) -> None:
        """Count SIGTERM and SIGINT from now on, instead of exiting on them.

        The first signal calls ``on_stop`` in a new thread. The process is ended ``exit_seconds``
        later.
        """
        self._on_stop, self._seconds_to_exit = on_stop, exit_seconds
        for signum in STOP_SIGNALS:
            signal.signal(signum, lambda _signum, _frame: None)

    def reset(self) -> None:
        """Record that the main thread is making progress."""
        self._reset_at = self._clock.monotonic()

    def _watch(self) -> None:
        checked_at = self._clock.monotonic()
        with self._reader:
            while True:
                signal_count, seconds = self.stop_signals, self._seconds_until_check()
                self._reader.settimeout(seconds)
                if not self._read_signals():
                    return
                before, checked_at = checked_at, self._clock.monotonic()
                elapsed = min(checked_at - before, seconds + _OVERSLEEP_SECONDS)
                since_reset = checked_at - self._reset_at
                self._stalled_seconds = min(self._stalled_seconds + elapsed, since_reset)
                self._check(elapsed, signal_count)

    def _seconds_until_check(self) -> float:
        longest = _STOPPING_TICK_SECONDS if self.stop_signals else _TICK_SECONDS
        return max(min(longest, HANG_SECONDS - self._stalled_seconds), _STOPPING_TICK_SECONDS)

    def _read_signals(self) -> bool:
        """Wait for signals until the timeout; return False once the ``with`` block has ended."""
        with contextlib.suppress(TimeoutError):
            received = self._reader.recv(64)
            if not received:
                return False
            is_stop = any(signum in STOP_SIGNALS for signum in received)
            if is_stop and self._stops.add_signal() and self.stop_signals == 1:
                with contextlib.suppress(RuntimeError):  # the interpreter is already exiting
                    threading.Thread(target=self._on_stop, name="drain", daemon=True).start()
            self._wake()
        return True

    def _check(self, elapsed: float, signal_count: int) -> None:
        """Count ``elapsed`` against the deadlines, and exit if one has passed.

        ``signal_count`` is the number of stop signals that had arrived before that time began.
        """
        if signal_count:
            self._seconds_to_exit -= elapsed
        if self._seconds_to_exit <= 0:
            self._exit(EXIT_DRAIN_TIMEOUT, seconds=round(self._stalled_seconds, 1))
        if signal_count >= 2:
            self._stopping_seconds += elapsed
        if self._stopping_seconds >= STOP_SECONDS:
            self._exit(EXIT_INTERRUPTED, seconds=STOP_SECONDS)
        if self._stalled_seconds >= HANG_SECONDS:
            self._exit(EXIT_BROKEN, seconds=HANG_SECONDS)

    def _exit(self, code: int, **fields: Any) -> None:
        def report() -> None:
            self._log("node_hung", stack=_main_stack(), **fields)
            self._flush()

        # Report from a thread with a time limit, because the log stream may be blocked.
        reporter = threading.Thread(target=report, daemon=True)
        try:
            reporter.start()
            reporter.join(1.0)
        finally:
            os._exit(code)


def _main_stack() -> list[str]:
    if not has_private(sys, "_current_frames"):
        return []
    frame = sys._current_frames()[threading.main_thread().ident or 0]
    return [f"{each.filename}:{each.lineno} {each.name}" for each in traceback.extract_stack(frame)]
