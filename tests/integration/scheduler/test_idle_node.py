"""An idle node makes one query per poll and one per sweep, and still notices all work."""

from datetime import timedelta

import pytest
from django.db.models import F

from distcron_app import job
from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.models import Run, Schedule
from distcron_app.operations.backfills import BackfillRequest, backfill
from distcron_app.operations.runs import run_now
from tests.factories import make_schedule
from tests.integration.scheduler.loops import Loop

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]
WHO = {"actor": "tests", "via": "cli"}


async def on_loop():
    pass


@pytest.fixture
def idle(monkeypatch):
    """Return a node with two lanes, after a poll that found nothing."""
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    job(name="idle.on_loop", shared_loop=True)(on_loop)
    make_schedule("daily", cron="0 0 * * *", starts_at=database_now() + timedelta(days=9))
    loop = Loop(4)
    loop.scheduler._claim()
    return loop


def test_poll_takes_one_query(idle, django_assert_num_queries):
    with django_assert_num_queries(1):
        assert idle.scheduler._claim() == 1.0


def test_an_idle_lane_also_polls_first_because_its_work_may_wait_for_a_key(idle, monkeypatch):
    polled = []
    monkeypatch.setattr(idle.scheduler, "_claim_lane", lambda lane: polled.append(lane) or 1.0)
    busy, other = idle.scheduler._claimers
    busy.wake()
    for _poll in range(60):
        idle.scheduler._claim()
    assert set(polled[::2]) == {busy, other}


def test_sweep_takes_one_query_including_the_clock(idle, django_assert_num_queries):
    def sweep():
        with idle.scheduler._sweep_queries.active():
            idle.scheduler._sweep()

    for _ in range(3):
        sweep()
    with django_assert_num_queries(1):
        sweep()
    assert abs(idle.scheduler._heartbeat.database_time() - database_now()) < timedelta(minutes=1)


@pytest.mark.parametrize("in_loop_lane", [False, True])
def test_next_poll_claims_an_edited_schedule(idle, in_loop_lane):
    changes = {"job": "idle.on_loop", "arguments": {}} if in_loop_lane else {}
    due = database_now() - timedelta(seconds=1)
    Schedule.objects.update(starts_at=None, next_run_at=due, version=F("version") + 1, **changes)
    idle.scheduler._claim()
    assert Run.objects.get().node_id == idle.node_id


def test_next_poll_claims_a_manual_run(idle):
    run_now(Schedule.objects.get(), **WHO)
    idle.scheduler._claim()
    assert Run.objects.get().node_id == idle.node_id


def test_next_poll_claims_a_backfill(idle):
    Schedule.objects.update(starts_at=None)
    end = database_now() - timedelta(days=1)
    request = BackfillRequest(first_at=end - timedelta(days=1), last_at=end)
    backfill(Schedule.objects.get(), request, **WHO)
    idle.scheduler._claim()
    assert Run.objects.get().node_id == idle.node_id


def test_a_lock_error_clears_without_another_claim(monkeypatch):
    monkeypatch.setattr("distcron_app.scheduler.loop.close_old_connections", lambda: None)
    scheduler = Loop(4).scheduler
    scheduler._gate.level("standard")
    scheduler._gate.unavailable["standard"] = "ReadOnlyError"
    scheduler._health.update_locks(scheduler._gate.unavailable)
    scheduler._run_once()
    assert scheduler._health.lock_errors == ""
