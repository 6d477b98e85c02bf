"""A node's totals, which the charts show, leave out tasks."""

import pytest

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history import totals
from distcron_app.models import Run, Schedule
from distcron_app.workers.attempts.runner import Outcome
from tests import sample_tasks as tasks
from tests.factories import make_node, make_run
from tests.integration.scheduler.loops import Loop

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]


@pytest.fixture
def loop():
    tasks.add.enqueue(1)
    make_run(state="queued")
    return Loop(2)


def start(node_id):
    now = database_now()
    Run.objects.update(state="running", attempt=1, owner_token="a", node_id=node_id, started_at=now)


def stored(session):
    session.totals.write(force=True)
    return totals.sum_totals(totals.per_day(database_now(), 2))


def test_only_a_schedules_start_and_outcome_are_counted(loop):
    session = loop.scheduler._session
    start(loop.node_id)
    claims = lifecycle.committed_claims(["a"], loop.node_id)
    session.add(claims)
    session.record_starts(claims)
    session.outcomes.add(
        [Outcome(run_id=each.run_id, fencing_token=0, state="succeeded") for each in claims]
    )
    session.outcomes.flush(force=True)

    assert session.outcomes.counts_by_state["succeeded"] == 2
    assert (stored(session).succeeded, sum(stored(session).lags)) == (1, 1)


def test_only_a_schedules_lost_run_is_counted(loop):
    session = loop.scheduler._session
    start(make_node("gone", state="left").pk)
    recovered = lifecycle.recover()
    session.outcomes.count_recovered(recovered, "lost")
    assert (len(recovered.lost), stored(session).lost) == (2, 1)


def test_only_a_deleted_schedules_cancelled_run_is_counted(loop):
    Schedule.objects.all().delete()
    result = loop.scheduler._sweeper.sweep(loop.node_id, (), 0)
    assert (Run.objects.filter(state="cancelled").count(), result.cancelled) == (2, 1)
