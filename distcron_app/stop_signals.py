"""Stop signals: exit on one during start-up, and tell a second request from a repeated one.

A node that is starting has nothing to drain. It still needs a handler, because the kernel discards
a signal for process 1 unless it has one, and platforms send only one signal.

A wrapper such as ``uv run`` forwards a signal that its child also gets directly, if the signal
was sent to the whole process group. Some wrappers forward SIGINT as SIGTERM.
"""

from __future__ import annotations

import math
import os
import signal
import threading
from typing import NoReturn

from distcron_app.clock import Clock

# SIGBREAK is Ctrl-Break on Windows.
STOP_SIGNALS = tuple(
    each for each in signal.Signals if each.name in ("SIGTERM", "SIGINT", "SIGBREAK")
)
EXIT_DRAIN_TIMEOUT = 3
EXIT_INTERRUPTED = 130
# Longer than the 0.2 s by which uv delays a SIGINT, and too short to read a message and react.
REPEAT_SECONDS = 0.5


class StopCounter:
    """Counts stop requests. A signal that closely follows a counted one only repeats it."""

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock or Clock()
        self._repeats_until = -math.inf
        self.count = 0

    def add_signal(self) -> bool:
        """Record a stop signal, and return whether it is a new request."""
        now = self._clock.monotonic()
        if now < self._repeats_until:
            return False
        self._repeats_until = now + REPEAT_SECONDS
        self.count += 1
        return True

    def wait_for_repeats(self) -> None:
        """Wait until any further signal is a new request. Call it before removing the handler."""
        if self.count:
            self._clock.wait(threading.Event(), self._repeats_until - self._clock.monotonic())


def exit_now(*_signal: object) -> NoReturn:
    """Exit as a drained node does. An exception could be caught by the code that is loading."""
    os._exit(0)


def exit_on_stop_signals(*, only_if_discarded: bool = False) -> None:
    """Exit on a stop signal, until the node installs its own handlers.

    Pass ``only_if_discarded`` if the process may have other work than running the node.
    """
    if threading.current_thread() is not threading.main_thread():
        return
    for signum in STOP_SIGNALS:
        is_discarded = os.getpid() == 1 and signal.getsignal(signum) == signal.SIG_DFL
        if is_discarded or not only_if_discarded:
            signal.signal(signum, exit_now)
