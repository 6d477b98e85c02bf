"""Real workers that run short jobs back to back, and the node that feeds them."""

import pytest

from distcron_app.jobs.execution.runner import Outcome
from distcron_app.scheduler.workers import Ended, pacing
from tests.integration.scheduler.loops import Loop
from tests.integration.scheduler.pools import assignment, collect, ended

pytestmark = pytest.mark.tier("ci")
THREADS = 4


@pytest.fixture
def pool(make_pool, monkeypatch):
    """A pool whose worker has come down to one thread, however loaded this machine is."""
    monkeypatch.setattr(pacing, "_TOO_IDLE", -1)
    monkeypatch.setattr(pacing, "_TOO_BUSY", -1)
    monkeypatch.setattr(pacing, "SHORT_SECONDS", 3600)
    return make_pool(processes=1, threads=THREADS)


def run_all(pool, run_ids):
    pool.submit(assignment(run_id, "tests.busy") for run_id in run_ids)
    return ended(collect(pool, lambda seen: len(ended(seen)) == len(run_ids)))


def test_the_node_is_told_what_a_run_would_take_on_all_threads(pool):
    events = run_all(pool, range(200)).values()
    assert {each.outcome.state for each in events} == {"succeeded"}
    assert max(round(each.paced_seconds / each.outcome.seconds) for each in events) == THREADS


def test_short_jobs_that_turn_slow_do_not_hold_up_the_others(pool, tmp_path):
    run_all(pool, range(200))
    gate = tmp_path / "gate"
    pool.submit(assignment(pk, "tests.busy", gate=str(gate)) for pk in (1001, 1002, 1003))
    assert run_all(pool, range(2000, 2020)).keys() == set(range(2000, 2020))
    gate.touch()
    assert ended(collect(pool, lambda seen: len(ended(seen)) == 3)).keys() == {1001, 1002, 1003}


@pytest.mark.parametrize(
    ("seconds", "paced_seconds", "reserve"),
    [(0.002, 0.008, 0.008), (0.008, 0.008, 0), (0.0001, 0.0004, 0)],
    ids=["one thread", "all threads", "too short"],
)
def test_only_unused_threads_make_a_reserve(pool, seconds, paced_seconds, reserve):
    (worker,) = pool._workers
    outcome = Outcome(1, 1, "succeeded", seconds)
    assert worker.ended(outcome, paced_seconds) == Ended(outcome, paced_seconds=paced_seconds)
    assert pool._workers.reserve_seconds() == reserve


@pytest.mark.django_db
def test_a_node_starts_only_as_many_runs_ahead_as_one_thread_executes():
    loop = Loop(THREADS)
    first, *_others = loop.accept(*[0] * 60)
    loop.pool.runs.remove(first)
    event = Ended(Outcome(first, 0, "succeeded", seconds=0.002), paced_seconds=0.008)
    loop.scheduler._supervisor.handle_events([event])
    loop.scheduler._supervisor.start_ready()
    assert len(loop.in_flight) == THREADS + 25
