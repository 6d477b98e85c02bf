"""When the watchdog ends a node, and with which exit code."""

import signal
import subprocess
import sys

import pytest

from distcron_app.platforms.stop_signals import EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED
from distcron_app.scheduler.liveness.watchdog import EXIT_BROKEN, Watchdog
from tests.clock import ManualClock

# The module's objects are destroyed after the interpreter has restored the default handlers.
DUPLICATE_DURING_EXIT = """
import os, signal, sys, threading, time
from distcron_app.scheduler.liveness.watchdog import Watchdog

class Wrapper:
    def __del__(self, now=time.monotonic, kill=os.kill, pid=os.getpid(), term=signal.SIGTERM):
        if now() < self.forwards_until:
            kill(pid, term)

wrapper, stopping = Wrapper(), threading.Event()
with Watchdog(log=None, wake=threading.Event().set, until_exit=True) as watchdog:
    watchdog.catch_stop_signals(stopping.set, 60)
    wrapper.forwards_until = time.monotonic() + 0.5
    signal.raise_signal(signal.SIGINT)
    stopping.wait()
sys.exit(7)
"""


class Exited(Exception):
    pass


class Node(Watchdog):
    """Stands in for the watchdog's socket too. ``events`` maps seconds to what happens then."""

    def __init__(self, events):
        super().__init__(log=None, wake=lambda: None)
        self._clock, self._reader, self.events, self.waits = ManualClock(), self, events, 0
        self._clock.seconds = 0
        self._seconds_to_exit = 30
        self.reset()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    def settimeout(self, seconds):
        self.until = self._clock.seconds + seconds

    def recv(self, _size):
        self.waits += 1
        while self.events and min(self.events) <= self.until:
            self._clock.seconds = min(self.events)
            match self.events.pop(self._clock.seconds):
                case "progress":
                    self.reset()
                case "signal":
                    self._stops.count += 1
                    return bytes([signal.SIGALRM])
                case suspended_seconds:
                    self.until = max(self.until, self._clock.seconds + suspended_seconds)
        self._clock.seconds = self.until
        raise TimeoutError

    def _exit(self, code, **_fields):
        raise Exited(self._clock.seconds, code)


@pytest.mark.parametrize(
    ("events", "second", "code"),
    [
        ({}, 50, EXIT_BROKEN),
        ({4: "progress", 33.5: "progress"}, 83.5, EXIT_BROKEN),
        ({4: "signal"}, 34, EXIT_DRAIN_TIMEOUT),
        ({4: "signal", 6: "signal"}, 11, EXIT_INTERRUPTED),
        ({5: 3600}, 3605 + 44.25, EXIT_BROKEN),
    ],
)
def test_it_exits_on_time_with_few_wakeups(events, second, code):
    node = Node(dict(events))
    with pytest.raises(Exited) as exited:
        node._watch()
    assert exited.value.args == (second, code)
    assert "signal" in events.values() or node.waits < 20


def test_a_forwarded_signal_does_not_replace_the_exit_code():
    assert subprocess.call([sys.executable, "-c", DUPLICATE_DURING_EXIT], timeout=60) == 7
