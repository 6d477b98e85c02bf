"""The worker pool, with real processes."""

import collections
import contextlib
import dataclasses
import os
import selectors
import signal
import subprocess
import sys
import textwrap
import threading
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from django.db import connection, connections
from django.test import override_settings

from distcron_app.clock import Clock
from distcron_app.jobs import registry
from distcron_app.jobs.context import ParentRun
from distcron_app.jobs.task_calls import JOB_PREFIX
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.platforms.origin import Invocation
from distcron_app.scheduler.celery.jobs import CeleryJobs
from distcron_app.workers.attempts.runner import Assignment
from distcron_app.workers.events import (
    Died,
    Ended,
    OverLimit,
    PoolBroken,
    Progressed,
    Recycled,
    UnsafeToFork,
)
from distcron_app.workers.fork_safety.trial_fork import holds_in_fork
from distcron_app.workers.ipc import FrameReader, encode
from distcron_app.workers.node_side.pool import ProcessPool
from distcron_app.workers.node_side.server_client import spawn_server
from tests.clock import OffsetClock
from tests.cost import hang_guard
from tests.integration.concurrency import count_running
from tests.integration.scheduler.pools import (
    HOUR,
    assignment,
    collect,
    ended,
    limited_assignment,
    outcome_of,
    returned,
    sized,
    skip,
    time_out,
)
from tests.jobs import database_session
from tests.messages import has_terms
from tests.services import wait_for


@pytest.fixture
def pool(make_pool: Callable[..., ProcessPool]) -> ProcessPool:
    return make_pool()


def reported_pids(pool: ProcessPool) -> list[int]:
    """Return the pids that a job reported as progress."""
    events = collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    (progress,) = [item for item in events if isinstance(item, Progressed)]
    return [int(word) for word in progress.message.split()]


def test_a_task_and_a_schedule_never_run_in_one_worker_at_once(make_pool, own_registry):
    task_job = f"{JOB_PREFIX}tests.wait_for_cancel"
    entry = registry.get("tests.wait_for_cancel")
    registry.add_task_job(dataclasses.replace(entry, name=task_job, after_attempt=lambda *_: None))
    pool = make_pool(processes=1, threads=4)
    pool.submit([assignment(1, task_job), assignment(2, "tests.own_pid")])
    assert int(outcome_of(pool, 2).result) != pool.placement(1).pid


def test_outcomes_come_back_with_result_and_output(pool: ProcessPool) -> None:
    pool.submit([assignment(1, text="hello 🚀")])
    events = collect(pool, lambda seen: bool(ended(seen)))
    outcome = ended(events)[1].outcome
    assert (outcome.state, outcome.result, outcome.output) == (
        "succeeded",
        "hello 🚀",
        "hello 🚀\n",
    )


@pytest.mark.filterwarnings("error")
def test_forking_beside_a_thread_works_when_warnings_are_errors(make_pool, monkeypatch):
    done = threading.Event()

    def start_thread():  # as OpenTelemetry does, in the node and again in the fork server
        threading.Thread(target=done.wait, daemon=True).start()

    monkeypatch.setattr("distcron_app.workers.output.capture.install", start_thread)
    start_thread()
    try:
        assert holds_in_fork(lambda: True)
        pool = make_pool()
    finally:
        done.set()
    pool.submit([assignment(1, text="hello")])
    assert ended(collect(pool, lambda seen: bool(ended(seen))))[1].outcome.result == "hello"


@pytest.mark.tier("ci")
def test_a_batch_is_spread_and_every_run_comes_back_once(pool: ProcessPool) -> None:
    pool.submit(assignment(number, text=str(number)) for number in range(500))
    events = collect(pool, lambda seen: len(seen) >= 500)
    assert sorted(ended(events)) == list(range(500))
    assert pool.in_flight == 0
    assert pool.room(SCHEDULES) == 4


def test_each_run_of_a_batch_keeps_its_own_fail_on_logged_error(
    make_pool: Callable[..., ProcessPool],
) -> None:
    pool, options = make_pool(processes=1, threads=4), [True, False, True, True]
    pool.submit(
        assignment(number, "tests.log_error")._replace(fail_on_logged_error=fails)
        for number, fails in enumerate(options)
    )
    runs = ended(collect(pool, lambda seen: len(ended(seen)) == len(options)))
    states = [runs[number].outcome.state for number in range(len(options))]
    assert states == ["failed", "succeeded", "failed", "failed"]


def test_a_job_that_raises_is_a_failed_outcome(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.fail")])
    outcome = ended(collect(pool, lambda seen: bool(ended(seen))))[1].outcome
    assert (outcome.state, outcome.reason) == ("failed", "error")
    assert outcome.error == "ValueError: as asked"
    assert "tests/jobs.py" in outcome.traceback


@pytest.mark.tier("ci")
@pytest.mark.parametrize("own_process", [False, True])
def test_the_job_receives_the_runs_trigger(pool: ProcessPool, own_process: bool) -> None:
    parent = ParentRun(
        run_id=41,
        attempt=1,
        schedule_key="first",
        state="succeeded",
        reason="",
        scheduled_at=datetime(2026, 11, 29, 11, tzinfo=UTC),
    )
    pool.submit([limited_assignment(1, "tests.parent", parent=parent, own_process=own_process)])
    assert outcome_of(pool, 1).result == 41


def test_a_cancel_reaches_the_job(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.wait_for_cancel")])
    collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    pool.cancel({1: "the lease is lost", 2: "nobody runs this"}, reason="lease_lost")
    outcome = ended(collect(pool, lambda seen: bool(ended(seen))))[1].outcome
    assert outcome.result == "stopped: the lease is lost"


def test_progress_is_reported_while_the_job_runs(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.wait_for_cancel")])
    (progress,) = collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    assert progress == Progressed(1, 50.0, "half")
    pool.cancel({1: "enough"}, reason="shutdown")
    collect(pool, lambda seen: bool(ended(seen)))


def test_a_message_that_no_database_keeps_arrives_as_one_that_it_does(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.report", text="🚀")])
    progress, *_ = collect(pool, lambda seen: bool(ended(seen)))
    assert progress == Progressed(1, 100.0, "🚀\ufffd\ufffd")


def test_a_killed_worker_is_reported_with_its_runs_and_replaced(pool: ProcessPool) -> None:
    pool.submit([assignment(7, "tests.kill_own_process")])
    events = collect(pool, lambda seen: any(isinstance(item, Died) for item in seen))
    (death,) = [item for item in events if isinstance(item, Died)]
    assert death.run_ids == (7,)
    assert "signal 9" in death.cause
    pool.submit(assignment(number, text="again") for number in range(20))
    assert len(ended(collect(pool, lambda seen: len(ended(seen)) == 20))) == 20


def test_worker_exit_may_be_reported_before_its_socket_is_read(
    pool: ProcessPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    collect(pool, lambda _: all(worker.pid and worker.is_ready for worker in pool._workers))
    select = pool._selector.select

    def both_at_once(seconds: float) -> list[tuple[selectors.SelectorKey, int]]:
        wait_for(lambda: len(select(0)) == 2, what="the worker's message and its exit")
        return sorted(select(0), key=lambda each: each[0].fileobj is not pool._server)

    pool.submit([assignment(7, "tests.kill_own_process")])
    with monkeypatch.context() as patch:
        patch.setattr(pool._selector, "select", both_at_once)
        (death,) = pool.poll(1)
    assert isinstance(death, Died) and death.run_ids == (7,)
    pool.submit([assignment(8, text="again")])
    assert 8 in ended(collect(pool, lambda seen: bool(ended(seen))))


def test_a_pool_whose_template_left_requests_unread_is_broken(pool: ProcessPool) -> None:
    collect(pool, lambda _: all(worker.pid and worker.is_ready for worker in pool._workers))
    os.kill(pool._server.pid, signal.SIGSTOP)
    pool._workers.spawn("shared")
    os.kill(pool._server.pid, signal.SIGKILL)
    with pytest.raises(PoolBroken):
        collect(pool, lambda _: False)


def test_a_worker_that_exits_by_itself_is_reported_with_its_code(pool: ProcessPool) -> None:
    pool.submit([assignment(7, "tests.exit_process")])
    events = collect(pool, lambda seen: any(isinstance(item, Died) for item in seen))
    (death,) = [item for item in events if isinstance(item, Died)]
    assert "exit code 42" in death.cause


def test_wake_ends_a_poll_from_another_thread(pool: ProcessPool) -> None:
    timer = threading.Timer(0.05, pool.wake)
    timer.start()
    with hang_guard():
        assert pool.poll(HOUR) == []
    # Something else may have ended the poll; the pool must live until the timer has fired.
    timer.join()


@pytest.mark.tier("ci")
def test_a_stopped_worker_does_not_block_its_node(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.own_pid"), assignment(2, "tests.own_pid")])
    outcomes = ended(collect(pool, lambda seen: len(ended(seen)) == 2))
    pids = {item.outcome.result for item in outcomes.values()}
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        # More than any socket buffer holds.
        pool.submit(assignment(number, text="x" * 15_000) for number in range(200))
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    assert len(ended(collect(pool, lambda seen: len(ended(seen)) == 200))) == 200


def test_a_killed_template_breaks_the_pool_and_takes_the_workers_with_it() -> None:
    connections.close_all()
    pool = ProcessPool(**sized(2, 1), output_limit_bytes=1000)
    pool.start()
    pool.submit([assignment(1, "tests.own_pid"), assignment(2, "tests.own_pid")])
    outcomes = ended(collect(pool, lambda seen: len(ended(seen)) == 2))
    os.kill(pool._server.pid, signal.SIGKILL)
    with pytest.raises(PoolBroken):
        collect(pool, lambda seen: False)
    for item in outcomes.values():
        wait_for_exit(item.outcome.result)
    pool.kill()


def wait_for_exit(pid: int) -> None:
    def is_gone() -> bool:
        try:
            with open(f"/proc/{pid}/stat") as stat:
                return stat.read().rsplit(")", 1)[1].split()[0] == "Z"
        except FileNotFoundError, ProcessLookupError:  # reaped before or during the read
            return True

    wait_for(is_gone, what=f"process {pid} to end")


@pytest.mark.tier("ci")
def test_when_the_node_is_killed_its_workers_end_with_it() -> None:
    script = textwrap.dedent(
        """
        import os, django
        django.setup()
        from distcron_app.workers.node_side.pool import ProcessPool
        from tests.integration.scheduler.pools import assignment, collect, ended, sized
        pool = ProcessPool(**sized(2, 1), output_limit_bytes=1000)
        pool.start()
        pool.submit([assignment(1, "tests.own_pid"), assignment(2, "tests.own_pid")])
        outcomes = ended(collect(pool, lambda seen: len(ended(seen)) == 2))
        print(*(item.outcome.result for item in outcomes.values()), flush=True)
        pool.submit([assignment(3, "tests.wait_for_cancel")])
        pool.poll(60)
        pool.poll(60)
        """
    )
    node = subprocess.Popen(
        [sys.executable, "-c", script],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "DJANGO_SETTINGS_MODULE": "tests.settings"},
    )
    assert node.stdout is not None
    pids = [int(word) for word in node.stdout.readline().split()]
    node.kill()
    node.wait()
    node.stdout.close()
    assert len(pids) == 2
    for pid in pids:
        wait_for_exit(pid)


def test_stop_signals_to_the_whole_group_leave_the_workers_running(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.own_pid")])
    pid = ended(collect(pool, lambda seen: bool(ended(seen))))[1].outcome.result
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        os.kill(pid, signum)
        os.kill(pool._server.pid, signum)
    pool.submit([assignment(2, text="still here")])
    assert 2 in ended(collect(pool, lambda seen: bool(ended(seen))))


def test_frames_survive_any_split() -> None:
    messages = [["run", [1, 2, 3]], "ü🚀", {"a": None}]
    data = b"".join(encode(message) for message in messages)
    for step in (1, 2, 3, 7, len(data)):
        reader = FrameReader()
        found = [
            message
            for start in range(0, len(data), step)
            for message in reader.feed(data[start : start + step])
        ]
        assert found == messages


# --- limits: default isolation ---------------------------------------------------------


def test_a_job_is_asked_to_stop_at_its_timeout(pool: ProcessPool) -> None:
    pool.submit([limited_assignment(1, "tests.cooperative", timeout_seconds=0.2)])
    events = collect(pool, lambda seen: bool(ended(seen)))
    assert OverLimit(1, "it took too long") in events
    outcome = ended(events)[1].outcome
    assert (outcome.state, outcome.reason) == ("failed", "timeout")
    assert has_terms(outcome.error, ("RunTimedOut: Run 1:", "too long"))


def test_a_job_that_ends_in_time_is_left_alone(pool: ProcessPool) -> None:
    pool.submit([limited_assignment(1, "tests.echo", text="quick", timeout_seconds=60)])
    assert outcome_of(pool, 1).state == "succeeded"
    assert pool._timeouts.wait_seconds == float("inf")


def test_an_async_job_is_cancelled_at_its_limit(pool: ProcessPool) -> None:
    pool.submit([limited_assignment(1, "tests.await", timeout_seconds=0.2)])
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.reason) == ("failed", "timeout")


def test_user_can_cancel_an_async_job(pool: ProcessPool) -> None:
    pool.submit([assignment(1, "tests.await")])
    collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    pool.cancel({1: "by siti: wrong data"}, reason="cancelled")
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.reason) == ("cancelled", "cancelled")


@pytest.mark.tier("ci")
def test_an_async_job_that_swallows_its_cancel_is_treated_as_ignoring_it(
    pool: ProcessPool,
) -> None:
    pool.submit([assignment(1, "tests.await", stubborn=True)])
    collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    pool.cancel({1: "by siti: wrong data"}, reason="cancelled")
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.result) == ("succeeded", "ignored it")
    pool.submit([limited_assignment(2, "tests.await", stubborn=True, timeout_seconds=HOUR)])
    collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    time_out(pool)
    outcome = outcome_of(pool, 2)
    assert (outcome.state, outcome.reason) == ("failed", "timeout")
    assert "ended after" in outcome.error
    assert outcome.result == "ignored it"


def test_a_forced_stop_kills_a_shared_worker_after_its_other_runs(make_pool, tmp_path):
    pool = make_pool(processes=1, threads=3)
    pool.submit([assignment(n, "tests.stubborn", gate=str(tmp_path / str(n))) for n in (1, 2, 3)])
    for run_id in (1, 2):
        pool.force_stop(run_id, "by ops: hung")
    pool.submit([assignment(4, "tests.own_pid")])
    assert outcome_of(pool, 4).result != pool.placement(1).pid
    assert pool.placement(1).waits_for == [3]
    (tmp_path / "3").touch()
    events = ended(collect(pool, lambda seen: len(ended(seen)) == 3))
    assert [events[n].outcome.state for n in (1, 2, 3)] == ["cancelled", "cancelled", "succeeded"]


def test_a_timeout_kills_a_blocked_job_and_spares_the_others(pool, tmp_path):
    gate = tmp_path / "gate"
    pool.submit([assignment(number, "tests.stubborn", gate=str(gate)) for number in (2, 3, 4)])
    pool.submit(
        [limited_assignment(1, "tests.ignore_sigterm", timeout_seconds=0.2, kill_grace_seconds=0.2)]
    )
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.reason, pool.room(SCHEDULES)) == ("failed", "timeout", 1)
    gate.touch()
    others = ended(collect(pool, lambda seen: len(ended(seen)) == 3))
    assert {each.outcome.result for each in others.values()} == {"through"}


@pytest.mark.tier("ci")
def test_a_dedicated_worker_is_reused_until_a_job_is_stopped(pool):
    def pid(run_id):
        pool.submit([limited_assignment(run_id, "tests.own_pid", timeout_seconds=60)])
        return outcome_of(pool, run_id).result

    first = pid(1)
    assert pid(2) == first
    pool.submit([limited_assignment(3, "tests.cooperative", timeout_seconds=0.1)])
    outcome_of(pool, 3)
    assert pid(4) != first


def test_output_through_a_replaced_stream_stays_with_its_run(pool):
    for run_id in (1, 2):
        pool.submit([limited_assignment(run_id, "tests.rewrap_stdout", dedicated_process=True)])
        assert outcome_of(pool, run_id).output == "rewrapped\n"


# Python 3.14 has no default event loop, and a skipped test would fail `make test-all`.


# --- limits: separate processes ---------------------------------------------------


def in_own_process(run_id: int, job: str, **fields: Any) -> Assignment:
    return limited_assignment(run_id, job, own_process=True, **fields)


@pytest.mark.tier("ci")
def test_each_isolated_run_has_a_process_and_a_group_and_takes_one_slot(
    pool: ProcessPool,
) -> None:
    pool.submit([in_own_process(1, "tests.cooperative"), in_own_process(2, "tests.cooperative")])
    assert (pool.room(SCHEDULES), pool.taken_slots(SCHEDULES)) == (2, 2)
    pool.cancel({1: "enough", 2: "enough"}, reason="cancelled")
    collect(pool, lambda seen: len(ended(seen)) == 2)
    pool.submit([in_own_process(3, "tests.own_pid"), in_own_process(4, "tests.own_pid")])
    outcomes = ended(collect(pool, lambda seen: len(ended(seen)) == 2))
    first, second = (outcomes[number].outcome.result for number in (3, 4))
    assert first != second
    for pid in (first, second):
        wait_for_exit(pid)
    assert pool.room(SCHEDULES) == 4


@pytest.mark.tier("ci")
def test_the_children_of_an_isolated_job_end_with_it(pool: ProcessPool) -> None:
    pool.submit([in_own_process(1, "tests.leave_child")])
    for pid in outcome_of(pool, 1).result:
        wait_for_exit(pid)


@pytest.mark.tier("ci")
def test_sigterm_lets_a_stubborn_job_clean_up_at_its_limit(
    pool: ProcessPool, tmp_path: Path
) -> None:
    trace = tmp_path / "trace"
    pool.submit([in_own_process(1, "tests.leave_trace", path=str(trace), timeout_seconds=HOUR)])
    collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    time_out(pool)
    skip(pool, HOUR / 2)
    outcome = outcome_of(pool, 1)
    assert trace.read_text() == "cleaned up"
    assert (outcome.state, outcome.reason) == ("failed", "timeout")
    assert "RunTimedOut" in outcome.error and "SIGTERM" in outcome.error


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("reason", "state"), [("timeout", "failed"), ("cancelled", "cancelled")])
def test_a_job_that_ignores_sigterm_is_killed_with_its_children(
    pool: ProcessPool, reason: str, state: str
) -> None:
    timeout = HOUR if reason == "timeout" else None
    pool.submit(
        [in_own_process(1, "tests.ignore_sigterm", timeout_seconds=timeout, kill_grace_seconds=1.0)]
    )
    pids = reported_pids(pool)
    if reason == "cancelled":
        pool.cancel({1: "it took too long"}, reason="cancelled")
    else:
        time_out(pool)
    outcome = outcome_of(pool, 1)
    for pid in pids:
        wait_for_exit(pid)
    assert (outcome.state, outcome.reason) == (state, reason)
    assert "too long" in outcome.error and "(SIGKILL) after 1 s" in outcome.error


@pytest.mark.tier("ci")
def test_a_killed_separate_process_leaves_nothing_in_other_groups(pool: ProcessPool) -> None:
    pool.submit([in_own_process(1, "tests.group_child")])
    pids = reported_pids(pool)
    os.kill(pids[0], signal.SIGKILL)
    collect(pool, lambda seen: any(isinstance(item, Died) for item in seen))
    for pid in pids:
        wait_for_exit(pid)


@pytest.mark.tier("ci")
@override_settings(DISTCRON={"SHELL_COMMANDS": ("/bin/sleep",)})
def test_a_program_dies_with_the_process_of_its_run(
    make_pool: Callable[..., ProcessPool],
) -> None:
    pool = make_pool()
    seconds = f"3600.{os.getpid()}"  # found by it
    pool.submit([in_own_process(1, "distcron.shell_command", argv=["/bin/sleep", seconds])])
    (pid,) = wait_for(lambda: processes_with(seconds), what="the program")
    stat = Path(f"/proc/{pid}/stat").read_text()
    os.kill(int(stat.rpartition(")")[2].split()[1]), signal.SIGKILL)
    collect(pool, lambda seen: any(isinstance(item, Died) for item in seen))
    wait_for_exit(pid)


def processes_with(word: str) -> list[int]:
    """Return the processes that have ``word`` as an argument."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                if word.encode() in (entry / "cmdline").read_bytes().split(b"\0"):
                    found.append(int(entry.name))
    return found


@pytest.mark.tier("ci")
def test_an_isolated_job_that_holds_the_gil_ends_at_its_timeout(
    pool: ProcessPool,
) -> None:
    pool.submit(
        [
            in_own_process(
                1, "tests.hold_the_gil", letters=40, timeout_seconds=0.3, kill_grace_seconds=0.2
            )
        ]
    )
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.reason) == ("failed", "timeout")


@pytest.mark.tier("ci")
def test_lost_lease_cancels_a_separate_process_without_killing_it(
    pool: ProcessPool, tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    pool.submit([in_own_process(1, "tests.stubborn", gate=str(gate), kill_grace_seconds=0.0)])
    collect(pool, lambda seen: any(isinstance(item, Progressed) for item in seen))
    pool.cancel({1: "the lease is lost"}, reason="lease_lost")
    assert pool.poll(0.3) == []
    gate.touch()
    assert outcome_of(pool, 1).result == "through"


@pytest.mark.tier("ci")
def test_a_killed_separate_process_harms_no_other_run(pool: ProcessPool, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    pool.submit(
        [
            in_own_process(1, "tests.stubborn", gate=str(gate)),
            assignment(2, "tests.stubborn", gate=str(gate)),
        ]
    )
    pool.submit([in_own_process(7, "tests.kill_own_process")])
    events = collect(pool, lambda seen: any(isinstance(item, Died) for item in seen))
    (death,) = [item for item in events if isinstance(item, Died)]
    assert death == Died((7,), death.cause)
    assert has_terms(death.cause, ("own process", "SIGKILL", "out of memory"))
    gate.touch()
    outcomes = ended(collect(pool, lambda seen: len(ended(seen)) == 2))
    assert {item.outcome.result for item in outcomes.values()} == {"through"}


@pytest.mark.tier("ci")
def test_a_separate_process_reports_an_external_stop(pool: ProcessPool) -> None:
    pool.submit([in_own_process(1, "tests.leave_pid")])
    (pid,) = reported_pids(pool)
    os.kill(pid, signal.SIGTERM)
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.reason) == ("failed", "worker_died")
    assert "its process received SIGTERM" in outcome.error


@pytest.mark.tier("ci")
def test_memory_beyond_the_limit_is_an_error_that_names_it(pool: ProcessPool) -> None:
    # The process is a fork of the one that runs the tests, whose memory counts as well.
    pool.submit([in_own_process(1, "tests.allocate", megabytes=3000, memory_limit_mb=2000)])
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.reason) == ("failed", "error")
    assert outcome.error.startswith("MemoryError")
    assert "2000 MB" in outcome.error
    pool.submit([in_own_process(2, "tests.allocate", megabytes=100, memory_limit_mb=2000)])
    assert outcome_of(pool, 2).state == "succeeded"


def test_when_the_pool_is_killed_the_children_of_its_jobs_end_as_well(
    make_pool: Callable[..., ProcessPool],
) -> None:
    connections.close_all()
    pool = ProcessPool(**sized(1, 1), output_limit_bytes=1000)
    pool.start()
    pool.submit([in_own_process(1, "tests.ignore_sigterm")])
    pids = reported_pids(pool)
    pool.kill()
    for pid in pids:
        wait_for_exit(pid)


def test_when_the_template_is_killed_the_children_of_its_jobs_end_as_well() -> None:
    connections.close_all()
    pool = ProcessPool(**sized(1, 1), output_limit_bytes=1000)
    pool.start()
    pool.submit([in_own_process(1, "tests.ignore_sigterm")])
    pids = reported_pids(pool)
    os.kill(pool._server.pid, signal.SIGKILL)
    with pytest.raises(PoolBroken):
        collect(pool, lambda seen: False)
    pool.kill()
    for pid in pids:
        wait_for_exit(pid)


def test_a_thread_that_wakes_a_killed_pool_writes_into_no_connection() -> None:
    connections.close_all()
    pool = ProcessPool(**sized(1, 1), output_limit_bytes=1000)
    pool.start()
    pool.kill()
    # The numbers of closed descriptors are reused.
    pipes = [os.pipe() for _ in range(8)]
    pool.wake()
    for reading, writing in pipes:
        os.close(writing)
        assert os.read(reading, 1) == b""
        os.close(reading)


# --- recycling --------------------------------------------------------------------


@pytest.mark.tier("ci")
def test_a_worker_is_replaced_after_its_runs_and_none_is_lost(
    make_pool: Callable[..., ProcessPool],
) -> None:
    pool = make_pool(max_runs=20)
    pool.submit(assignment(number, "tests.own_pid") for number in range(100))
    events = collect(
        pool,
        lambda seen: len(ended(seen)) == 100 and len(pool._workers) == 2,
    )
    recycled = [item for item in events if isinstance(item, Recycled)]
    # More than four where a worker was slow and gave back some of its runs.
    assert len(recycled) >= 4
    assert {(item.runs, item.cause) for item in recycled} == {(20, "after 20 runs")}
    assert not any(isinstance(item, Died) for item in events)
    runs_of = collections.Counter(item.outcome.result for item in ended(events).values())
    assert max(runs_of.values()) <= 20


def test_a_worker_finishes_its_runs_while_it_is_replaced(
    make_pool: Callable[..., ProcessPool], tmp_path: Path
) -> None:
    pool = make_pool(processes=1, threads=2, max_runs=1)
    gate = tmp_path / "gate"
    pool.submit([assignment(1, "tests.stubborn", gate=str(gate))])
    assert pool.room(SCHEDULES) == 1
    pool.submit([assignment(2, text="at once")])
    assert outcome_of(pool, 2).result == "at once"
    gate.touch()
    assert outcome_of(pool, 1).result == "through"


@pytest.mark.tier("ci")
def test_a_worker_that_uses_too_much_memory_is_replaced(
    make_pool: Callable[..., ProcessPool],
) -> None:
    pool = make_pool(processes=1, threads=1, max_memory_mb=1, clock=(clock := OffsetClock()))
    pool.submit([assignment(2)])
    outcome_of(pool, 2)
    clock.ahead += 3
    events = collect(pool, lambda seen: any(isinstance(item, Recycled) for item in seen))
    (recycled,) = [item for item in events if isinstance(item, Recycled)]
    assert recycled.cause.endswith(" MB")
    pool.submit([assignment(1, text="still here")])
    assert outcome_of(pool, 1).result == "still here"


# --- state inherited by a fork -------------------------------------------------------


@pytest.mark.django_db
def test_a_pool_refuses_to_start_with_an_open_connection() -> None:
    connection.ensure_connection()
    with pytest.raises(UnsafeToFork, match="database connection 'default'"):
        ProcessPool(**sized(1, 1), output_limit_bytes=1000).start()


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_every_process_has_its_own_database_session(
    make_pool: Callable[..., ProcessPool],
) -> None:
    pool = make_pool(processes=2, threads=1)
    ours = database_session()
    pool.submit(
        [
            assignment(1, "tests.database_session"),
            assignment(2, "tests.database_session"),
            in_own_process(3, "tests.database_session"),
            in_own_process(4, "tests.database_session"),
        ]
    )
    outcomes = ended(collect(pool, lambda seen: len(ended(seen)) == 4))
    theirs = {item.outcome.result for item in outcomes.values()}
    assert len(theirs | {ours}) == 5


@pytest.mark.databases("postgresql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_dedicated", [False, True])
def test_a_worker_reuses_its_session_until_idle(make_pool, settings, monkeypatch, is_dedicated):
    settings.DISTCRON = settings.DISTCRON | {"CONNECTION_IDLE_SECONDS": 0.5}
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
    pool = make_pool(processes=1)
    sessions = []

    def is_reused():
        run_id = len(sessions)
        pool.submit(
            [limited_assignment(run_id, "tests.database_session", dedicated_process=is_dedicated)]
        )
        sessions.append(int(outcome_of(pool, run_id).result))
        return sessions[-1] in sessions[:-1]

    def is_closed():
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1 FROM pg_stat_activity WHERE pid = ANY(%s)", [sessions])
            return not cursor.rowcount

    wait_for(is_reused)
    wait_for(is_closed)


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("in_thread", [False, True])
def test_stopping_a_job_cancels_its_statement(pool, in_thread):
    def is_running():
        return count_running(f"AS {alias}$") > 0

    alias = f"blocked_{uuid.uuid4().hex}"
    job = limited_assignment(1, "tests.slow_statement", alias=alias, in_thread=in_thread)
    pool.submit([job._replace(dedicated_process=True)])
    collect(pool, lambda seen: is_running())
    pool.cancel({1: "enough"}, reason="cancelled")
    skip(pool, HOUR / 2)
    outcome = outcome_of(pool, 1)
    assert (outcome.state, outcome.output) == ("cancelled", "cleaned up\n")
    wait_for(lambda: not is_running())


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("how", ["forced", "on_loop", "shutdown"])
def test_killing_a_shared_worker_ends_its_statements(pool, how):
    alias = f"blocked_{uuid.uuid4().hex}"
    if how == "on_loop":
        job = limited_assignment(
            1, "tests.repeat_slow_statement_on_loop", alias=alias, kill_grace_seconds=0
        )
        pool.submit([job], on_loop=True)
    else:
        pool.submit([assignment(1, "tests.repeat_slow_statement", alias=alias)])
    collect(pool, lambda seen: count_running(f"AS {alias}$"))
    pool.cancel({1: "hung"}, reason="cancelled")
    if how == "shutdown":
        assert pool.kill(flush=True) == []
    else:
        pool.force_stop(1, "hung")
        assert outcome_of(pool, 1).state == "cancelled"
    wait_for(lambda: not count_running(f"AS {alias}$"))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("program", [["/bin/false"], ["/bin/sleep", "600"]], ids=["exits", "hangs"])
def test_a_worker_that_cannot_start_fails_its_run(monkeypatch, program):
    monkeypatch.setattr("distcron_app.workers.node_side.group.START_SECONDS", 0.0)
    monkeypatch.setattr("distcron_app.workers.node_side.group.CHECK_SECONDS", 0.05)
    pool = ProcessPool(**sized(1, 1), output_limit_bytes=1000)
    pool._connect(spawn_server(Invocation(program, dict(os.environ)), None), is_spawning=True)
    try:
        pool.submit([in_own_process(1, "tests.own_pid")])
        (death,) = collect(pool, bool)
    finally:
        pool.kill()
    assert death.run_ids == (1,) and "failed to start" in death.cause


# --- separate processes --------------------------------------------------------------


@pytest.mark.tier("ci")
@pytest.mark.parametrize("reason", ["cancelled", "shutdown"])
def test_a_run_that_waits_for_its_process_can_be_stopped(make_pool, reason) -> None:
    pool = make_pool(processes=1, threads=8)
    # Only four processes start at once.
    pool.submit(in_own_process(number, "tests.cooperative") for number in range(5))
    pool.cancel({4: "enough"}, reason=reason)
    events = collect(pool, lambda _seen: pool.in_flight == 4 and not pool._pending_events)
    if reason == "shutdown":
        assert (returned(events), ended(events)) == ([4], {})
    else:
        outcome = ended(events)[4].outcome
        assert (outcome.state, outcome.reason) == ("cancelled", "cancelled")
        assert has_terms(outcome.error, ("RunStopped", "enough", "not started"))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("isolation", [{"own_process": True}, {"timeout_seconds": 600}])
def test_each_outcome_of_a_burst_includes_the_time_in_its_process(pool, isolation):
    pool.submit(
        limited_assignment(number, "tests.echo", text="a", **isolation) for number in range(12)
    )
    events = collect(pool, lambda seen: len(ended(seen)) == 12)
    outcomes = [event for event in events if isinstance(event, Ended)]
    assert [event.outcome.state for event in outcomes] == ["succeeded"] * 12
    assert all(event.process_seconds > event.outcome.seconds for event in outcomes)


@pytest.mark.databases("postgresql")
@pytest.mark.django_db(transaction=True)
def test_interrupting_a_job_in_a_celery_process_cancels_its_statement():
    alias = f"blocked_{uuid.uuid4().hex}"
    job = limited_assignment(1, "tests.slow_statement", alias=alias, in_thread=False)
    jobs = CeleryJobs(clock=Clock(), output_limit_bytes=100, is_prefork=False, before_kill=print)

    def interrupt():
        with contextlib.closing(connections["default"]):
            wait_for(lambda: count_running(f"AS {alias}$"))
        jobs.kill_runs({1: "enough"}, reason="cancelled")

    with ThreadPoolExecutor(1) as thread:
        interrupted = thread.submit(interrupt)
        assert jobs.execute(job, job.context()).state == "cancelled"
        interrupted.result()
    wait_for(lambda: not count_running(f"AS {alias}$"))
