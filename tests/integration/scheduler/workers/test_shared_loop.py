"""Async jobs on a shared event loop, with real worker processes."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import Group
from django.db import connection

from distcron_app import job
from distcron_app.clock import Clock
from distcron_app.jobs import registry
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.due.lanes import node_lanes
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.events import Died, OverLimit, Progressed, Stuck
from distcron_app.workers.node_side import handle, timeouts
from distcron_app.workers.node_side.pool import ProcessPool
from tests.factories import make_run, make_schedule
from tests.integration.scheduler.pools import collect, ended, limited_assignment, outcome_of
from tests.services import wait_for
from tests.system.app import loop_jobs

Start = Callable[..., ProcessPool]
SHORT_TIMEOUT = {"timeout_seconds": 0.05, "kill_grace_seconds": 0.1}


@pytest.fixture(autouse=True)
def _jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    loop_jobs.register()


@pytest.fixture
def start(make_pool: Start, settings: Any) -> Start:
    def start_pool(middleware: str = "", **options: Any) -> ProcessPool:
        if middleware:
            paths = [f"{loop_jobs.__name__}.{middleware}_middleware"]
            settings.DISTCRON = {**settings.DISTCRON, "JOB_MIDDLEWARE": paths}
        return make_pool(processes=1, **options)

    return start_pool


def call(run_id: int, name: str, **fields: Any) -> Assignment:
    return limited_assignment(run_id, loop_jobs.PREFIX + name, **fields)


def run_all(pool: ProcessPool, *assignments: Assignment) -> list[Outcome]:
    pool.submit(assignments, on_loop=True)
    events = ended(collect(pool, lambda seen: len(ended(seen)) == len(assignments)))
    return [events[each.run_id].outcome for each in assignments]


def wait_for_event(pool: ProcessPool, kind: type) -> list[Any]:
    return collect(pool, lambda seen: any(isinstance(each, kind) for each in seen))


def start_job(pool: ProcessPool, assignment: Assignment) -> None:
    pool.submit([assignment], on_loop=True)
    wait_for_event(pool, Progressed)


def test_a_sync_job_cannot_opt_in() -> None:
    with pytest.raises(TypeError, match="shared_loop"):
        job(name="tests.sync", shared_loop=True)(lambda: None)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("middleware", ["", "tenant"])
def test_concurrent_runs_have_their_own_output_and_context(
    start: Start, settings: Any, middleware: str
) -> None:
    for outcome in run_all(start(middleware), *(call(pk, "meet", parties=50) for pk in range(50))):
        pk = outcome.run_id
        tenant, suffix = (pk, "succeeded\n") if middleware else (0, "")
        assert outcome.result == [settings.LANGUAGE_CODE, settings.TIME_ZONE, tenant]
        assert outcome.output == f"{pk}\nWARNING shop: {pk}\n{suffix}"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("middleware", "in_task"), [("", False), ("", True), ("tenant", True)])
def test_any_exception_ends_only_its_run(start: Start, middleware: str, in_task: bool) -> None:
    kinds = ["error", "exit", "exit_zero", "interrupt", "cancelled"]
    calls = [call(pk, "throw", kind=kind, in_task=in_task) for pk, kind in enumerate(kinds)]
    outcomes = run_all(start(middleware), *calls)
    assert [each.reason for each in outcomes] == ["error", "exit_code", "", "error", "error"]
    assert outcomes[0].is_logged
    assert outcomes[0].fingerprint == "ValueError in tests.system.app.loop_jobs.throw"
    assert "shared_loop" not in outcomes[0].traceback


def test_a_run_that_cannot_be_called_fails(start: Start) -> None:
    outcomes = run_all(start(), call(1, "missing"), call(2, "throw"))
    assert [each.reason for each in outcomes] == ["job_not_found", "invalid_arguments"]


def test_a_logged_error_fails_only_its_run(start: Start) -> None:
    @job(name=f"{loop_jobs.PREFIX}log", shared_loop=True)
    async def log(count: int) -> None:
        for _ in range(2 * count):
            logging.getLogger("shop").error("problem")
            await asyncio.sleep(0)

    calls = [call(pk, "log", count=pk)._replace(fail_on_logged_error=pk < 2) for pk in range(3)]
    outcomes = [(each.state, each.logged_error_count) for each in run_all(start(), *calls)]
    assert outcomes == [("succeeded", 0), ("failed", 2), ("succeeded", 4)]


def test_leftover_tasks_end_before_the_outcome(start: Start) -> None:
    (outcome,) = run_all(start(), call(1, "abandon"))
    assert (outcome.state, outcome.output) == ("succeeded", "cleaned up\n")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("how", "middleware"), [("obey", ""), ("swallow", ""), ("block", ""), ("block", "tenant")]
)
def test_a_timeout_spares_other_runs(
    start: Start, tmp_path: Path, how: str, middleware: str
) -> None:
    pool = start(middleware)
    start_job(pool, call(1, "hold", gate=str(tmp_path / "gate")))
    (outcome,) = run_all(pool, call(2, "resist", how=how, **SHORT_TIMEOUT))
    assert (outcome.state, outcome.reason) == ("failed", "timeout")
    (tmp_path / "gate").touch()
    assert outcome_of(pool, 1).state == "succeeded"


def test_a_failed_run_does_not_time_out_while_it_is_logged(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, gate = Clock(), tmp_path / "gate"
    pool = start(clock=clock)
    start_job(pool, call(1, "log_slowly", gate=str(gate), timeout_seconds=600))
    monkeypatch.setattr(clock, "monotonic", lambda: Clock().monotonic() + 601)
    assert not any(isinstance(each, OverLimit) for each in pool.poll(0))
    gate.touch()
    outcome = outcome_of(pool, 1)
    assert (outcome.reason, outcome.is_logged) == ("error", True)


@pytest.mark.tier("ci")
def test_a_stuck_job_is_killed_after_the_other_runs(start: Start, tmp_path: Path) -> None:
    pool = start()
    start_job(pool, call(1, "hold", gate=str(tmp_path / "gate")))
    start_job(pool, call(2, "resist", how="swallow_all", kill_grace_seconds=0))
    pool.cancel({2: "it took too long"}, reason="timeout")
    wait_for_event(pool, Stuck)
    (later,) = run_all(pool, call(3, "hold", gate=str(tmp_path)))
    (tmp_path / "gate").touch()
    events = ended(collect(pool, lambda seen: 2 in ended(seen)))
    assert (events[1].outcome.state, events[2].outcome.reason) == ("succeeded", "timeout")
    assert events[1].outcome.result != later.result


def test_a_run_stays_open_until_its_thread_has_stopped(start: Start) -> None:
    pool = start()
    start_job(pool, call(1, "resist", how="block_thread", kill_grace_seconds=0))
    pool.cancel({1: "a user asked"}, reason="cancelled")
    outcome = outcome_of(pool, 1)
    assert outcome.state == "cancelled"
    assert "killed" in outcome.error


def test_an_unresponsive_loop_is_killed(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handle, "UNRESPONSIVE_SECONDS", 0.1)
    monkeypatch.setattr(timeouts, "_EVICT_SECONDS", 0.05)
    pool = start()
    start_job(pool, call(1, "hold", gate=str(tmp_path / "gate")))
    start_job(pool, call(2, "resist", how="block_forever", kill_grace_seconds=0))
    pool.cancel({2: "a user asked"}, reason="cancelled")
    stopped, died = wait_for_event(pool, Died)
    assert (stopped.outcome.state, died.run_ids) == ("cancelled", (1,))


def test_a_crashed_worker_is_replaced(start: Start) -> None:
    pool = start()
    pool.submit([call(1, "crash")], on_loop=True)
    (death,) = wait_for_event(pool, Died)
    assert death == Died((1,), death.cause)
    assert death.cause.endswith("exit code 7")
    assert run_all(pool, call(2, "abandon"))[0].state == "succeeded"


def test_a_recycled_worker_finishes_its_runs_and_exits(start: Start, tmp_path: Path) -> None:
    calls = [call(pk, "hold", gate=str(tmp_path)) for pk in (2, 3)]
    _, old, new = run_all(start("tenant", max_runs=2), call(1, "meet", parties=1), *calls)
    assert old.result != new.result
    wait_for(lambda: not Path(f"/proc/{old.result}").exists(), 60, "the worker to exit")


@pytest.mark.databases("postgresql")
@pytest.mark.django_db(transaction=True)
class TestConnections:
    @pytest.mark.parametrize(("middleware", "limit"), [("", 2), ("query", 4)])
    def test_runs_share_a_few_connections(self, start: Start, middleware: str, limit: int) -> None:
        calls = [
            call(pk, "query", statements=["SELECT pg_backend_pid()"], parties=30)
            for pk in range(30)
        ]
        outcomes = run_all(start(middleware), *calls)
        assert {each.state for each in outcomes} == {"succeeded"}
        assert len({each.result for each in outcomes}) <= limit

    @pytest.mark.databases("postgresql", "mysql")
    def test_connection_set_up_does_not_keep_a_thread(self, start: Start) -> None:
        calls = [call(pk, "query", statements=["SELECT 1"], parties=3) for pk in range(3)]
        assert [each.result for each in run_all(start(threads=1), *calls)] == [1, 1, 1]

    def test_session_state_stays_with_its_run(self, start: Start) -> None:
        show = "SHOW search_path"
        setter = call(1, "query", statements=["SET search_path = tenant", show], parties=2)
        pool = start()
        own, other = run_all(pool, setter, call(2, "query", statements=[show, show], parties=2))
        (later,) = run_all(pool, call(3, "query", statements=[show]))
        assert own.result == "tenant"
        assert other.result == later.result == '"$user", public'

    def test_a_job_sees_the_session_state_of_its_middleware(self, start: Start) -> None:
        (outcome,) = run_all(start("session"), call(1, "query", statements=["SHOW search_path"]))
        assert outcome.result == "tenant"

    def test_a_broken_connection_is_replaced(self, start: Start) -> None:
        pool, terminate = start(threads=1), "SELECT pg_terminate_backend(pg_backend_pid())"
        assert run_all(pool, call(1, "query", statements=[terminate]))[0].state == "failed"
        assert run_all(pool, call(2, "query", statements=["SELECT 1"]))[0].result == 1

    @pytest.mark.parametrize("middleware", ["", "session"])
    def test_an_idle_connection_is_closed(
        self, start: Start, settings: Any, middleware: str
    ) -> None:
        def is_closed() -> bool:
            with connection.cursor() as cursor:
                cursor.execute("SELECT 1 FROM pg_stat_activity WHERE pid = %s", [outcome.result])
                return cursor.fetchone() is None

        settings.DISTCRON = {**settings.DISTCRON, "CONNECTION_IDLE_SECONDS": 0.1}
        pool = start(middleware, threads=1)
        (outcome,) = run_all(pool, call(1, "query", statements=["SELECT pg_backend_pid()"]))
        assert outcome.state == "succeeded"
        wait_for(is_closed, 60, "the connection to close")
        assert run_all(pool, call(2, "query", statements=["SELECT 1"]))[0].result == 1

    def test_an_iterator_keeps_its_cursor(self, start: Start) -> None:
        Group.objects.all().delete()
        Group.objects.bulk_create(Group(name=name) for name in "abc")
        outcomes = run_all(start(), *(call(pk, "iterate") for pk in range(4)))
        assert [each.result for each in outcomes] == [["a", "b", "c"]] * 4


@pytest.mark.every_database
@pytest.mark.django_db
def test_each_schedule_and_run_is_in_one_lane() -> None:
    name = loop_jobs.PREFIX + "abandon"
    on_loop = make_schedule(job=name, run_timeout_seconds=5)
    others = [
        make_schedule(job=name, isolation="own"),
        make_schedule(job=name, delivery="transactional"),
        make_schedule(),
    ]
    for each in (on_loop, *others):
        make_run(schedule=each, job=each.job, delivery=each.delivery)
    for is_loop, expected in ((True, {on_loop}), (False, set(others))):
        lane = next(each for each in node_lanes(has_loops=True) if each.is_loop == is_loop)
        assert set(Schedule.objects.filter(lane.condition())) == expected
        assert {
            run.schedule for run in Run.objects.filter(lane.condition("schedule__"))
        } == expected
