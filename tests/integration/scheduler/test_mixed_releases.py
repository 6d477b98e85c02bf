"""Nodes whose job registries differ, and runs that a deploy interrupts."""

from datetime import timedelta

import pytest
from django.db import models

from distcron_app import lifecycle
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.due.reader import MIN_READ_ROWS
from distcron_app.scheduler.housekeeping import replanning
from tests.factories import make_node
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CONFIG

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("frozen_clock"),
]
NEW_JOB = "shop.added"


def write(schedule, **values):
    """Write columns as another node would, without planning or validation here."""
    models.QuerySet(Schedule).filter(pk=schedule.pk).update(**values)


@pytest.mark.tier("ci")
def test_overdue_schedules_of_other_nodes_stay_active_and_do_not_fill_the_batch(member):
    make_node(jobs=[NEW_JOB])
    for _ in range(MIN_READ_ROWS + 1):
        write(due_schedule(ago=50), job=NEW_JOB)
    own = due_schedule(ago=1)

    assert member.tick(1).wait_seconds == 0
    assert [run.schedule.schedule_id for run in member.tick(1).claimed.runs] == [own.pk]
    assert not Schedule.objects.filter(state="invalid").exists()


@pytest.mark.parametrize("other", [{"queues": ["reports"]}, {"state": "draining"}])
def test_job_of_a_node_that_will_not_claim_it_counts_as_unknown(member, other):
    make_node(jobs=[NEW_JOB], **other)
    schedule = due_schedule(ago=50)
    write(schedule, job=NEW_JOB)

    assert member.tick().invalid == (schedule.key,)


def test_unknown_job_stays_due_until_its_grace_period_has_passed(member, frozen_clock):
    schedule = due_schedule(ago=1)
    write(schedule, job=NEW_JOB)

    frozen_clock.advance(30 - (frozen_clock.now() - schedule.next_run_at).total_seconds())
    assert member.tick().invalid == ()

    frozen_clock.advance(5)
    assert member.tick().invalid == (schedule.key,)


@pytest.mark.tier("ci")
def test_queued_runs_of_unknown_jobs_do_not_fill_the_batch(member):
    schedule = due_schedule(ago=-600)
    for _ in range(MIN_READ_ROWS):
        lifecycle.queue_manual(schedule, by="test", behind=True)
    Run.objects.update(job=NEW_JOB)
    own = lifecycle.queue_manual(due_schedule(ago=-600), by="test")

    claimed = member.dispatcher.claim_queued(member.row.pk, 4)

    assert [run.run_id for run in claimed.runs] == [own.pk]


def test_planning_is_left_to_the_node_that_has_the_job():
    make_node(jobs=[NEW_JOB])
    write(due_schedule(ago=1), job=NEW_JOB, next_run_at=None)

    assert replanning.plan_unplanned() == ()
    assert Schedule.objects.get().state == "active"


def test_schedule_that_an_older_release_invalidated_continues_after_its_last_row(member):
    schedule = due_schedule(ago=590, misfire="skip")
    first = schedule.next_run_at
    assert member.tick().claimed.skipped[0].details["count"] == 10
    write(schedule, state="invalid", next_run_at=None, planned_from=first - timedelta(days=1))

    assert replanning.Reactivator(CONFIG, member.clock).reactivate() == (schedule.key,)
    assert Schedule.objects.get().next_run_at == first + timedelta(minutes=10)


@pytest.mark.parametrize("wrong", [{"job": NEW_JOB}, {"lock_level": "x"}, {"arguments": {"x": 1}}])
def test_schedule_that_still_cannot_run_stays_invalid(member, wrong):
    write(due_schedule(ago=1), state="invalid", next_run_at=None, **wrong)

    assert replanning.Reactivator(CONFIG, member.clock).reactivate() == ()
    assert Schedule.objects.get().state == "invalid"


def test_only_crashes_count_against_max_recoveries(member):
    lifecycle.queue_manual(due_schedule(ago=-600, delivery="at_least_once"), by="test")
    states = []
    for reason in ("shutdown", "shutdown", "worker_died", "shutdown", "worker_died"):
        (run,) = member.dispatcher.claim_queued(member.row.pk, 1).runs
        lifecycle.start([run], member.row.pk)
        lifecycle.recover_owned([run], reason=reason, final_state="failed", detail="")
        member.leases.release_runs([run.run_id])
        states.append(Run.objects.get().state)

    assert states == ["queued", "queued", "queued", "queued", "failed"]
