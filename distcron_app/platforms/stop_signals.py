"""Handle stop signals during start-up, and distinguish a second request from a duplicate.

A node that is starting has nothing to drain, so it exits at once. It still needs a handler, because
the kernel discards a signal for process 1 unless it has one, and platforms send only one signal.

Duplicates come from wrappers such as ``uv run``. If a signal is sent to the whole process group,
the node gets it both directly and forwarded by the wrapper. Some wrappers forward SIGINT as
SIGTERM.
"""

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
# A signal within this time of the previous request is a duplicate. This is longer than the 0.2 s by
# which uv delays a SIGINT, and too short for a user to read a message and react.
REPEAT_SECONDS = 0.5


class StopCounter:
    """Counts stop requests. A signal that closely follows a counted one is a duplicate."""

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
        """Wait until duplicates of the last stop request can no longer arrive.

        Call it before removing the signal handler, or a late duplicate could end the process.
        """
        if self.count:
            self._clock.wait(threading.Event(), self._repeats_until - self._clock.monotonic())


def exit_now(*_signal: object) -> NoReturn:
    """Exit immediately with status 0, as a drained node does.

    This does not raise SystemExit, because the code that is being loaded could catch it.
    """
    os._exit(0)


def exit_on_stop_signals(*, only_if_discarded: bool = False) -> None:
    """Exit on a stop signal, until the node installs its own handlers.

    With ``only_if_discarded``, handle only the signals that the kernel would otherwise discard.
    Pass it if the process may have other work than running the node.
    """
    if threading.current_thread() is not threading.main_thread():
        return
    for signum in STOP_SIGNALS:
        is_discarded = os.getpid() == 1 and signal.getsignal(signum) == signal.SIG_DFL
        if is_discarded or not only_if_discarded:
            signal.signal(signum, exit_now)
