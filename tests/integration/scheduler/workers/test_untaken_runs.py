"""A run that no thread has begun survives its worker's death, and is not stranded in it."""

import functools
import os
import signal

import pytest

from distcron_app.workers.events import Broken, Died, describe_fault
from distcron_app.workers.node_side import handle
from tests.clock import OffsetClock
from tests.integration.scheduler.pools import (
    assignment,
    collect,
    ended,
    limited_assignment,
    outcome_of,
    returned,
)
from tests.processes import state_of
from tests.services import wait_for


def freeze(pid):
    os.kill(pid, signal.SIGSTOP)
    wait_for(lambda: state_of(pid) == "T", what="the worker to stop")


def deaths(events):
    return [item.run_ids for item in events if isinstance(item, Died)]


@pytest.fixture
def frozen(make_pool, tmp_path):
    """Return a pool, and the pid of its frozen worker, which has begun run 1 but not run 2."""
    pool = make_pool(processes=1, threads=4)
    pool.submit([assignment(1, "tests.stubborn", gate=str(tmp_path / "gate"))])
    collect(pool, lambda seen: seen and pool.placement(1).pid)
    freeze(pid := pool.placement(1).pid)
    pool.submit([assignment(2, text="two")])
    return pool, pid


def test_a_dead_worker_fails_only_the_runs_that_it_had_begun(frozen):
    pool, pid = frozen
    os.kill(pid, signal.SIGKILL)
    events = collect(pool, deaths)
    assert (deaths(events), returned(events), pool.in_flight) == ([(1,)], [2], 0)


@pytest.mark.parametrize("kind", ["loop", "dedicated"])
def test_other_kinds_of_worker_return_their_runs_too(make_pool, kind):
    pool = make_pool(processes=1)
    submit = functools.partial(pool.submit, on_loop=kind == "loop")
    run = limited_assignment(1, "tests.await", dedicated_process=kind == "dedicated")
    submit([run])
    collect(pool, lambda seen: seen and pool.placement(1).pid)
    os.kill(pool.placement(1).pid, signal.SIGKILL)
    assert deaths(collect(pool, deaths)) == [(1,)]
    worker = pool._workers.spawn(kind)
    collect(pool, lambda _seen: worker.pid and worker.is_ready)
    freeze(worker.pid)
    submit([run._replace(run_id=2)])
    os.kill(worker.pid, signal.SIGKILL)
    events = collect(pool, returned)
    assert (deaths(events), returned(events)) == ([], [2])


def test_a_killed_pool_returns_the_runs_that_had_not_begun(frozen):
    pool, _pid = frozen
    assert returned(pool.kill()) == [2]


def test_a_killed_pool_reads_the_last_reports_first(make_pool, tmp_path):
    pool, pipe = make_pool(processes=1), tmp_path / "pipe"
    os.mkfifo(pipe)
    pool.submit([assignment(1, "tests.hold_gil_until", pipe=str(pipe))])
    with open(pipe, "wb"):
        assert returned(pool.kill()) == []


def test_a_worker_declines_a_run_after_its_deadline_and_then_gets_more_time(make_pool):
    clock = OffsetClock()
    pool = make_pool(processes=1, clock=clock)
    (worker,) = pool._workers
    clock.ahead = -worker.take_seconds - 1
    pool.submit([assignment(1, text="late")])
    assert returned(collect(pool, returned)) == [1]
    assert worker.take_seconds > -clock.ahead


def test_a_later_run_does_not_renew_the_deadline_of_an_earlier_one(make_pool, tmp_path):
    clock, gate = OffsetClock(), tmp_path / "gate"
    pool = make_pool(processes=1, threads=2, clock=clock)
    (worker,) = pool._workers
    # Both threads are busy, so the next two runs wait in the worker together.
    pool.submit([assignment(pk, "tests.stubborn", gate=str(gate)) for pk in (0, 1)])
    collect(pool, lambda seen: len(seen) == 2)
    clock.ahead = -worker.take_seconds - 1
    pool.submit([assignment(2, text="late")])
    clock.ahead, worker.take_seconds = 0, 600
    pool.submit([assignment(3, text="in time")])
    gate.touch()
    events = collect(pool, lambda _seen: not pool.in_flight)
    assert (sorted(ended(events)), returned(events)) == ([0, 1, 3], [2])


@pytest.mark.tier("ci")
def test_a_worker_that_holds_the_gil_gets_no_runs_and_is_reported(make_pool, tmp_path, monkeypatch):
    monkeypatch.setattr(handle, "BLOCKED_SECONDS", 0.5)
    monkeypatch.setattr(handle.SharedHandle, "_BLAME_SECONDS", 0.5)
    pool, pipe, trace = make_pool(processes=1, threads=4), tmp_path / "pipe", tmp_path / "trace"
    (worker,) = pool._workers
    os.mkfifo(pipe)
    hog = assignment(1, "tests.hold_gil_until", pipe=str(pipe))
    pool.submit([hog._replace(schedule_key="parse")])
    with open(pipe, "wb"):
        collect(pool, lambda _seen: worker.is_blocked)
        # The node sends this run before it has noticed.
        worker.is_blocked, worker.take_seconds, worker.take_by = False, 0.1, 0.0
        pool.submit([assignment(2, "tests.leave_trace", path=str(trace))])
        assert pool.placement(2).pid == worker.pid
        assert returned(collect(pool, returned)) == [2]
        pool.submit([assignment(3, "tests.own_pid")])
        assert outcome_of(pool, 3).result != worker.pid
        collect(pool, lambda _seen: pool.faults)
        (fault,) = pool.faults
        assert fault == Broken(worker.pid, "worker_blocked", ("parse",))
        assert "schedule parse holds the GIL" in describe_fault(fault.fault, fault.schedules)
    events = collect(pool, lambda _seen: worker not in pool._workers)
    assert (list(ended(events)), returned(events), pool.faults) == ([1], [], [])
    assert not trace.exists()


@pytest.mark.tier("ci")
def test_a_worker_that_releases_the_gil_is_used_again(make_pool, tmp_path, monkeypatch):
    monkeypatch.setattr(handle, "BLOCKED_SECONDS", 0.5)
    pool, pipe = make_pool(processes=1), tmp_path / "pipe"
    (worker,) = pool._workers
    os.mkfifo(pipe)
    pool.submit([assignment(1, "tests.hold_gil_until", pipe=str(pipe))])
    with open(pipe, "wb"):
        collect(pool, lambda _seen: worker.is_blocked)
        pool.submit([assignment(2, "tests.own_pid")])
        assert outcome_of(pool, 2).result != worker.pid
        assert pool.faults == []
    collect(pool, lambda _seen: pool._workers == [worker])
    pool.submit([assignment(3, "tests.own_pid")])
    assert outcome_of(pool, 3).result == worker.pid
