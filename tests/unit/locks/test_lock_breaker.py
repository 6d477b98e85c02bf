import os
import signal
import threading

import pytest

from distcron_app.errors import LockUnavailable
from distcron_app.locks.breaker import CircuitBreaker
from distcron_app.locks.memory import MemoryLockBackend
from tests.clock import ManualClock
from tests.services import wait_for


class WaitingClock(ManualClock):
    """A clock whose waits end only when the test advances it."""

    def __init__(self) -> None:
        self.waits: list[float] = []
        self._passed = threading.Semaphore(0)
        self.is_waiting = threading.Event()

    def wait(self, event: threading.Event, seconds: float) -> bool:
        self.waits.append(seconds)
        self.is_waiting.set()
        while not event.is_set():
            if self._passed.acquire(timeout=0.01):
                return event.is_set()
        return True

    def advance(self, seconds: float) -> None:
        assert self.is_waiting.wait(60)
        self.is_waiting.clear()
        self.seconds += seconds
        self._passed.release()


class Flaky(MemoryLockBackend):
    """A backend that can be made unavailable, and counts its calls."""

    is_down = False
    refuses = False
    asked = 0

    def ping(self) -> float:
        self.asked += 1
        if self.is_down:
            raise LockUnavailable("memory", "taken away", refused=self.refuses)
        return 0.0


def probes():
    return [thread for thread in threading.enumerate() if thread.name == "distcron-lock-probe"]


@pytest.fixture
def clock():
    return WaitingClock()


@pytest.fixture
def backend():
    return Flaky()


@pytest.fixture
def breaker(backend, clock):
    breaker = CircuitBreaker(backend, clock=clock)
    yield breaker
    breaker.close()
    wait_for(lambda: not probes(), what="the end of the probe")


def fail(breaker, times):
    for _ in range(times):
        with pytest.raises(LockUnavailable):
            breaker.ping()


def disable(breaker, backend, *, refuses=False):
    backend.is_down = True
    backend.refuses = refuses
    fail(breaker, 2)
    assert breaker.state == "open"


def test_one_failure_leaves_it_closed(breaker, backend):
    backend.is_down = True
    fail(breaker, 1)
    assert breaker.state == "closed"


def test_two_failures_in_a_row_open_it(breaker, backend, clock):
    clock.seconds = 107.0
    disable(breaker, backend)
    assert breaker.since == 107.0


def test_one_failure_that_took_as_long_as_two_opens_it(breaker, backend, clock, monkeypatch):
    def hang() -> float:
        clock.seconds += 0.75
        raise LockUnavailable("memory", "no answer")

    monkeypatch.setattr(backend, "ping", hang)
    fail(breaker, 1)
    assert breaker.state == "open"


def test_success_between_two_failures_keeps_it_closed(breaker, backend):
    backend.is_down = True
    fail(breaker, 1)
    backend.is_down = False
    breaker.ping()
    backend.is_down = True
    fail(breaker, 1)
    assert breaker.state == "closed"


def test_open_breaker_does_not_call_the_backend(breaker, backend, clock):
    disable(breaker, backend)
    clock.seconds += 30.9
    with pytest.raises(LockUnavailable, match=r"'memory'.*breaker open.* 30\.9"):
        breaker.acquire({"schedule:1": "5eed"}, 1000)
    for call in (breaker.held, breaker.ping, lambda: breaker.renew([], 1000)):
        with pytest.raises(LockUnavailable, match="circuit breaker open"):
            call()
    assert backend.asked == 2


def test_thread_probes_once_a_second_until_the_backend_responds(breaker, backend, clock):
    disable(breaker, backend)
    for asked in (3, 4, 5):
        clock.advance(1.0)
        wait_for(lambda asked=asked: backend.asked == asked, what="the probe")
        assert breaker.state == "open"
    backend.is_down = False
    clock.advance(1.0)
    wait_for(lambda: breaker.state == "closed", what="the breaker to close")
    assert (breaker.since, clock.waits) == (104.0, [1.0] * 4)


def test_no_thread_while_it_is_closed(breaker, backend, clock):
    assert not probes()
    disable(breaker, backend)
    assert [thread.daemon for thread in probes()] == [True]
    backend.is_down = False
    clock.advance(1.0)
    wait_for(lambda: not probes(), what="the end of the probe")


def test_no_caller_waits_for_a_probe_that_hangs(breaker, backend, clock, monkeypatch):
    disable(breaker, backend)
    hangs, go_on = threading.Event(), threading.Event()

    def hang() -> float:
        hangs.set()
        assert go_on.wait(60)
        return 0.0

    monkeypatch.setattr(backend, "ping", hang)
    clock.advance(1.0)
    assert hangs.wait(60)
    with pytest.raises(LockUnavailable, match="circuit breaker open"):
        breaker.acquire({"schedule:1": "5eed"}, 1000)
    go_on.set()
    wait_for(lambda: breaker.state == "closed", what="the breaker to close")


def test_probe_outlives_an_unexpected_error(breaker, backend, clock, monkeypatch, caplog):
    disable(breaker, backend)
    errors = [ValueError("second"), ValueError("first")]

    def ping() -> float:
        if errors:
            raise errors.pop()
        return 0.0

    monkeypatch.setattr(backend, "ping", ping)
    for _ in range(3):
        clock.advance(1.0)
    wait_for(lambda: breaker.state == "closed", what="the breaker to close")
    assert [str(record.exc_info[1]) for record in caplog.records if record.exc_info] == ["first"]


def test_probe_that_closing_interrupts_ends_quietly(breaker, backend, clock, monkeypatch, caplog):
    disable(breaker, backend)

    def interrupted() -> float:
        breaker.close()
        raise ValueError("I/O operation on closed file.")

    monkeypatch.setattr(backend, "ping", interrupted)
    clock.advance(1.0)
    wait_for(lambda: not probes(), what="the end of the probe")
    assert breaker.state == "closed"
    assert not [record for record in caplog.records if record.exc_info]


def test_reclosed_breaker_needs_two_failures_to_open(breaker, backend, clock):
    disable(breaker, backend)
    backend.is_down = False
    clock.advance(1.0)
    wait_for(lambda: breaker.state == "closed", what="the breaker to close")
    backend.is_down = True
    fail(breaker, 1)
    assert breaker.state == "closed"


def test_backend_that_rejects_writes_is_skipped_only_for_new_locks(breaker, backend):
    won = breaker.acquire({"schedule:1": "5eed", "schedule:2": "f00d"}, 60_000)
    disable(breaker, backend, refuses=True)
    with pytest.raises(LockUnavailable, match="circuit breaker open"):
        breaker.acquire({"schedule:3": "5eed"}, 60_000)
    assert set(breaker.renew(won.values(), 60_000)) == {"schedule:1", "schedule:2"}
    assert breaker.release([won["schedule:1"]]) == {"schedule:1"}
    assert [info.name for info in breaker.held()] == ["schedule:2"]
    assert breaker.state == "open"


def test_closing_it_ends_the_thread(breaker, backend):
    disable(breaker, backend)
    breaker.close()
    wait_for(lambda: not probes(), what="the end of the probe")
    assert breaker.state == "closed"


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forked_child_starts_closed(breaker, backend):
    disable(breaker, backend)
    backend.is_down = False
    # As if a thread of the parent held it at the fork.
    with breaker._mutex:
        child = os.fork()
        if child == 0:
            # Ends the child if it deadlocks on an inherited lock.
            signal.alarm(20)
            try:
                breaker.ping()
                backend.is_down = True
                fail(breaker, 2)
                os._exit(0 if breaker.state == "open" and probes() else 3)
            finally:
                os._exit(4)
    assert os.waitpid(child, 0)[1] == 0
    assert breaker.state == "open"


def test_every_call_reaches_the_backend(breaker):
    won = breaker.acquire({"schedule:1": "5eed", "schedule:2": "f00d"}, 60_000)
    assert set(breaker.renew(won.values(), 60_000)) == {"schedule:1", "schedule:2"}
    assert set(breaker.inspect(["schedule:1"])) == {"schedule:1"}
    assert [info.name for info in breaker.held()] == ["schedule:1", "schedule:2"]
    assert breaker.force_release("schedule:2") is True
    assert breaker.release(won.values()) == {"schedule:1"}


def test_error_of_the_caller_does_not_count(breaker):
    for _ in range(2):
        with pytest.raises(ValueError, match="Lock TTL"):
            breaker.acquire({"schedule:1": "5eed"}, 0)
    assert breaker.state == "closed"
