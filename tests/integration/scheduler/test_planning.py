"""Planning many schedules takes few statements, and leaves the loop time for due runs."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import job
from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.models import Calendar, Run, Schedule
from distcron_app.scheduler.housekeeping import replanning, sweeper
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.testing import run_due
from tests.clock import OffsetClock
from tests.factories import make_node, make_past_run, make_schedule
from tests.integration.scheduler.loops import Loop
from tests.integration.scheduler.members import CONFIG

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def insert(count, prefix="customer", **values):
    defaults = {"name": "Digest", "job": "project.demo.heartbeat", "cron": "0 8 1 1 *"}
    Schedule.objects.bulk_create(
        Schedule(key=f"{prefix}-{number}", **defaults | values) for number in range(count)
    )
    return Schedule.objects.filter(key__startswith=prefix)


def sweep(clock=None):
    return Sweeper(config=CONFIG, clock=clock or OffsetClock()).sweep(make_node().pk, (), 0)


def unplanned(count, prefix):
    calendar = Calendar.objects.create(name=prefix)
    insert(count, prefix, calendar=calendar)
    insert(count, f"{prefix}-once", kind="once", run_at=database_now() + timedelta(days=1))
    for number in range(count):
        insert(1, f"{prefix}-invalid-{number}", job=f"gone.job_{number}")
    return lambda: not Schedule.objects.unplanned().exists()


def repaired(count, prefix):
    for schedule in insert(count, prefix, state="invalid", state_reason="Unknown job."):
        make_past_run(schedule, scheduled_at=database_now() - timedelta(days=1))
    return lambda: not Schedule.objects.filter(next_run_at=None).exists()


def expired_pauses(count, prefix):
    insert(count, prefix, state="paused", paused_until=database_now() - timedelta(seconds=1))
    return lambda: not Schedule.objects.filter(state="paused").exists()


def old_zone_data(count, prefix):
    next_run_at = database_now() + timedelta(days=400)
    insert(count, prefix, next_run_at=next_run_at, planned_zones="2001a")
    return lambda: not Schedule.objects.filter(planned_zones="2001a").exists()


def failing(count, prefix):
    for schedule in insert(count, prefix, kind="manual", cron="", auto_pause_after=1):
        make_past_run(schedule, "failed")
    return lambda: not Schedule.objects.filter(state="active").exists()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("arrange", [unplanned, repaired, expired_pauses, old_zone_data])
def test_statements_do_not_grow_with_the_batch(arrange):
    counts = []
    for size in (2, 2, 12):
        is_done = arrange(size, f"batch{len(counts)}")
        with CaptureQueriesContext(connection) as queries:
            result = sweep()
        assert (is_done(), result.has_backlog) == (True, False)
        counts.append(len(queries))
    assert counts[1] == counts[2]


def test_each_invalid_schedule_gets_its_own_reason():
    unplanned(2, "mixed")
    assert len(sweep().invalid) == 2
    for schedule in Schedule.objects.filter(state="invalid"):
        assert schedule.job in schedule.state_reason


@pytest.mark.tier("ci")
@pytest.mark.parametrize("arrange", [unplanned, repaired, expired_pauses, old_zone_data, failing])
def test_sweeps_stop_when_their_time_is_up_and_continue_later(arrange, monkeypatch):
    monkeypatch.setattr(replanning, "SLICE_SECONDS", 0)
    monkeypatch.setattr(sweeper, "_RESUME_BATCH", 2)
    is_done = arrange(3, "slow")
    assert (sweep().has_backlog, is_done()) == (True, False)
    run_due()
    assert is_done()


def test_schedules_that_stay_invalid_are_no_backlog_and_do_not_starve_others(monkeypatch):
    monkeypatch.setattr(replanning, "SLICE_SECONDS", 0)
    insert(2, "broken", state="invalid", cron="never")
    insert(1, "fixed", state="invalid")
    node, each = make_node(), Sweeper(config=CONFIG, clock=OffsetClock())
    results = [each.sweep(node.pk, (), 0) for _ in range(3)]
    assert [key for result in results for key in result.reactivated] == ["fixed-0"]
    assert not any(result.has_backlog for result in results if not result.reactivated)


def test_plan_is_dropped_if_the_row_changed_meanwhile(monkeypatch):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    def edit(**arguments):
        Schedule.objects.filter(key="customer-0").update(cron="0 9 1 1 *")

    job(name="planning.edits", validate=edit)(lambda: None)
    rows = insert(2, job="planning.edits")
    replanning.plan_unplanned()
    assert [row.key for row in rows.unplanned()] == ["customer-0"]


def test_loop_starts_a_due_run_between_the_slices_of_a_backlog(monkeypatch, frozen_clock):
    monkeypatch.setattr(replanning, "SLICE_SECONDS", 0)
    due = make_schedule()
    rows = insert(5)
    Schedule.objects.filter(pk=due.pk).update(next_run_at=database_now())
    loop = Loop(2)
    loop.scheduler._sweep_if_due()
    loop.scheduler._claim()
    assert Run.objects.get(pk__in=loop.in_flight).schedule == due
    assert rows.unplanned().count() == 4
    frozen_clock.advance(0.5)
    loop.scheduler._sweep_if_due()
    assert rows.unplanned().count() == 3
