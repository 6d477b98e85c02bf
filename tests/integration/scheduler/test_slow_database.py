"""Housekeeping takes few round trips, and a job that has ended causes no overlap."""

import pytest

from distcron_app.database.compiled import ExistsBatch
from distcron_app.database.instants import database_now
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.clock import OffsetClock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture
def sweep():
    """Return a function that sweeps as a node does, after the sweeps in which it learns."""
    make_schedule()
    node, batch = make_node(), ExistsBatch()
    sweeper = Sweeper(config=CONFIG, clock=OffsetClock())

    def sweep():
        with batch.active():
            return sweeper.sweep(node.pk, (), database_up_seconds=60)

    for _ in range(2):
        sweep()
    return sweep


def test_an_idle_sweep_takes_one_query(sweep, django_assert_num_queries):
    with django_assert_num_queries(1):
        sweep()


def test_a_sweep_recovers_the_runs_of_the_node_that_it_declares_dead(sweep):
    node = make_node("gone", heartbeat_age_seconds=61)
    run = make_run(state="claimed", node_id=node.pk)
    result = sweep()
    assert (result.dead, result.recovered.requeued) == ((node.pk,), (run.pk,))


def test_an_occurrence_waits_for_the_outcome_of_a_job_that_has_ended():
    ended = set()
    member = Member(MemoryLockBackend(), ended_runs=lambda: ended)
    due_schedule(ago=20)
    (first,) = member.tick().claimed.runs
    Schedule.objects.update(next_run_at=database_now())
    ended.add(first.run_id)
    assert member.tick().wait_seconds == 0
    member.finish(first)
    member.tick()
    assert list(Run.objects.order_by("pk").values_list("state", flat=True)) == [
        "succeeded",
        "claimed",
    ]
