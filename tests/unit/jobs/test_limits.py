"""Timeouts and memory limits, without worker processes."""

import asyncio
import dataclasses
import re
import signal
import threading
from datetime import timedelta
from unittest.mock import Mock

import pytest

from distcron_app import job
from distcron_app.errors import RunStopped, RunTimedOut
from distcron_app.lifecycle import ClaimedRun, ScheduleSnapshot
from distcron_app.workers.attempts.runner import Outcome, execute
from distcron_app.workers.node_side.timeouts import TimeoutEnforcer
from tests.clock import ManualClock
from tests.unit.jobs.assignments import assignment
from tests.unit.jobs.contexts import make_context
from tests.unit.lifecycle.retry_decisions import ERROR, NOW, POLICY, retry_decision

pytestmark = pytest.mark.usefixtures("own_registry")

TOO_LONG = "it exceeded its timeout of 3 s"


# --- when a step is due -------------------------------------------------------------


def test_steps_are_due_once_and_in_order() -> None:
    clock, sent = ManualClock(), []
    enforcer = TimeoutEnforcer(
        clock,
        find_worker=lambda run_id: Mock(pid=run_id, stop=None),
        send_signal=lambda *signalled: sent.append(signalled),
    )
    enforcer.plan(1, "kill", 30.0)
    enforcer.plan(1, "terminate", 5.0)
    enforcer.plan(1, "terminate", 20.0)
    enforcer.plan(2, "terminate", 10.0)
    enforcer.plan(3, "kill", 1.0)
    enforcer.clear(3)
    assert enforcer.wait_seconds == pytest.approx(10.0)
    clock.seconds += 25
    enforcer.enforce()
    assert sent == [(2, signal.SIGTERM), (1, signal.SIGTERM)]
    clock.seconds += 10
    enforcer.enforce()
    assert sent[2:] == [(1, signal.SIGKILL)]
    assert enforcer.wait_seconds == float("inf")


# --- attempt timeout -------------------------------------------------------------------


def claimed(
    limit: int | None, total: int | None, first_seconds_ago: float | None = None
) -> ClaimedRun:
    first = None if first_seconds_ago is None else NOW - timedelta(seconds=first_seconds_ago)
    schedule = ScheduleSnapshot(1, "key", "name", "job", {}, "at_most_once", 1)
    return ClaimedRun(
        run_id=1,
        scheduled_at=NOW,
        due_at=NOW,
        state="claimed",
        attempt=0,
        fencing_token=1,
        owner_token="token",
        schedule=schedule._replace(run_timeout_seconds=limit, total_timeout_seconds=total),
        first_started_at=first,
    )


@pytest.mark.parametrize(
    ("run", "seconds", "limit"),
    [
        (claimed(None, None), None, ""),
        (claimed(30, None), 30, "30 s"),
        (claimed(30, None, 500), 30, "30 s"),
        (claimed(None, 60), 60, "60 s"),
        (claimed(30, 60, 20), 30, "30 s"),
        (claimed(30, 60, 45), 15, "60 s"),
        (claimed(30, 60, 70), -10, "60 s"),
    ],
)
def test_attempt_is_limited_by_its_timeout_and_the_remaining_total(
    run: ClaimedRun, seconds: float | None, limit: str
) -> None:
    allowed, cause = run.seconds_allowed(NOW)
    assert allowed == seconds
    assert re.findall(r"\d+ s", cause) == ([limit] if limit else [])
    assert bool(cause) is bool(limit)
    assert ("total" in cause) is (limit == "60 s")


# --- retries ----------------------------------------------------------------------------


def test_timeout_is_retried_only_if_enabled() -> None:
    wanted = dataclasses.replace(POLICY, on_timeout=True)
    assert retry_decision(timed_out=True) is None
    assert retry_decision(policy=wanted, timed_out=True) == NOW + timedelta(seconds=10)
    # The error filters do not apply to timeouts.
    filtered = dataclasses.replace(wanted, give_up_on=frozenset(ERROR))
    assert retry_decision(policy=filtered, timed_out=True) is not None


def test_no_attempt_starts_after_the_total_timeout() -> None:
    assert retry_decision(stop_at=NOW + timedelta(seconds=10)) is None
    assert retry_decision(stop_at=NOW + timedelta(seconds=11)) is not None


# --- cancellation and outcomes -----------------------------------------------------------


def outcome_of(function: object, *, cause: str = "", after_seconds: float = 0.0) -> Outcome:
    """Run ``function`` as a job, and ask it to stop for ``cause`` once it has started."""
    clock = ManualClock()
    context = make_context(clock=clock)

    def reported(**given: object) -> object:
        if cause:
            context.cancel(cause, reason="timeout")
        clock.seconds += after_seconds
        return function(context)  # type: ignore[operator]

    job(name="test.job")(reported)
    return execute(assignment(), context=context, output_limit_bytes=1000)


def test_check_raises_run_timed_out_and_the_run_fails() -> None:
    outcome = outcome_of(lambda context: context.check(), cause=TOO_LONG)
    assert (outcome.state, outcome.reason, outcome.exceptions) == ("failed", "timeout", ())
    assert outcome.error.startswith("RunTimedOut") and outcome.error.endswith(f"{TOO_LONG}.")


def test_job_that_returns_after_its_timeout_fails_and_keeps_its_result() -> None:
    outcome = outcome_of(lambda context: "done", cause=TOO_LONG, after_seconds=12.3)
    assert (outcome.state, outcome.reason, outcome.result) == ("failed", "timeout", "done")
    assert outcome.error.startswith("RunTimedOut")
    assert TOO_LONG in outcome.error and "12.3 s" in outcome.error


def test_job_that_raises_after_its_timeout_reports_both_errors() -> None:
    def fail(context: object) -> None:
        raise OSError("no route")

    outcome = outcome_of(fail, cause=TOO_LONG, after_seconds=4.0)
    assert (outcome.state, outcome.reason) == ("failed", "timeout")
    assert "4.0 s" in outcome.error and "OSError: no route" in outcome.error
    assert "no route" in outcome.traceback


def test_an_async_job_that_is_cancelled_before_it_awaits_stops_at_its_first_await() -> None:
    async def work(context: object) -> None:
        await asyncio.sleep(60)

    outcome = outcome_of(work, cause=TOO_LONG)
    assert (outcome.state, outcome.reason) == ("failed", "timeout")


def test_an_interrupt_that_comes_after_the_block_does_nothing() -> None:
    context = make_context()
    calls: list[str] = []
    with context.interrupted_by(lambda: calls.append("interrupt")):
        pass
    context.cancel("enough")
    assert calls == []


def test_an_interrupt_is_called_once_from_the_thread_that_cancels() -> None:
    context = make_context()
    calls: list[str] = []
    with context.interrupted_by(lambda: calls.append(threading.current_thread().name)):
        for name in ("first", "second"):
            thread = threading.Thread(target=context.cancel, args=["enough"], name=name)
            thread.start()
            thread.join()
    assert calls == ["first"]


# --- SIGTERM in a separate process ------------------------------------------------------


def test_terminate_raises_in_the_job_only() -> None:
    context = make_context()
    context.cancel(TOO_LONG, reason="timeout")
    context.terminate("SIGTERM")
    with (
        pytest.raises(RunTimedOut, match=r"3 s; stopped by SIGTERM\.$"),
        context.in_job(),
    ):
        context.terminate("SIGTERM")
    context.terminate("SIGTERM")


def test_terminate_without_a_request_reports_an_external_termination() -> None:
    outcome = outcome_of(lambda context: context.terminate("SIGTERM"))
    assert (outcome.state, outcome.reason) == ("failed", "worker_died")
    assert "its process received SIGTERM" in outcome.error


def test_job_can_succeed_while_it_is_being_terminated() -> None:
    def tidy(context: object) -> str:
        try:
            context.terminate("SIGTERM")  # type: ignore[attr-defined]
        except RunStopped:
            return "tidied up"
        return "not stopped"

    outcome = outcome_of(tidy)
    assert (outcome.state, outcome.result) == ("succeeded", "tidied up")
