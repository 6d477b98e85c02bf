"""Tell a second stop request from one request that arrives twice.

A wrapper such as ``uv run`` forwards a signal that its child also gets directly, if the signal
was sent to the whole process group. Some wrappers forward SIGINT as SIGTERM.
"""

from __future__ import annotations

import math
import threading

from distcron_app.clock import Clock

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
