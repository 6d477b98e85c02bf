"""Queued runs of a job that was renamed or removed."""

from datetime import timedelta

import pytest

from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.repairs.unknown_jobs import UnknownJobRuns
from distcron_app.models import Schedule
from distcron_app.queries.documents.runs import read_run_details
from tests.clock import OffsetClock
from tests.factories import make_node, make_run, make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

OLD = "shop.pull_feed"


def state_after_sweep(run, **options):
    UnknownJobRuns(Config(**options), OffsetClock()).end()
    run.refresh_from_db()
    return run.state


def queued(schedule, attempt=1):
    due_at = database_now() + timedelta(hours=1)
    return make_run(schedule, "queued", job=OLD, attempt=attempt, due_at=due_at)


@pytest.mark.parametrize("attempt", [0, 1])
def test_run_fails_if_its_schedule_has_another_job(attempt):
    run = queued(make_schedule(), attempt)
    make_node(jobs=[OLD], state="left")
    make_node(jobs=[OLD], queues=["reports"])

    assert state_after_sweep(run) == "failed"
    assert run.reason == run.fingerprint == "job_not_found"
    assert "Deploy" not in read_run_details(run.pk).explanation.advice


def test_run_is_cancelled_if_its_schedule_was_removed_from_code():
    run = queued(make_schedule(job=OLD))
    Schedule.objects.mark_removed_from_code(database_now())

    assert state_after_sweep(run) == "cancelled"


@pytest.mark.parametrize(
    "node", [{"jobs": [OLD]}, {"jobs": None}, {"jobs": [OLD], "heartbeat_age_seconds": 900}]
)
def test_run_is_left_to_a_node_that_may_have_its_job(node):
    make_node(**node)

    assert state_after_sweep(queued(make_schedule())) == "queued"


def test_run_in_another_queue_is_left_alone():
    assert state_after_sweep(queued(make_schedule()), queues=("reports",)) == "queued"


@pytest.mark.parametrize(
    ("attempt", "seconds", "state"), [(1, 200, "queued"), (1, 400, "failed"), (0, 400, "queued")]
)
def test_job_that_the_schedule_still_names_may_come_back(attempt, seconds, state):
    make_node(jobs=[OLD], state="left", heartbeat_age_seconds=seconds, lease_seconds=0)

    assert state_after_sweep(queued(make_schedule(job=OLD), attempt)) == state


def test_search_for_unknown_jobs_runs_once_in_each_interval(django_assert_num_queries):
    step = UnknownJobRuns(Config(), OffsetClock())
    make_run(state="queued")

    # Each call asks whether any run is queued, which a sweep does in its combined query.
    with django_assert_num_queries(2 + 1):
        assert step.end() == step.end() == 0
