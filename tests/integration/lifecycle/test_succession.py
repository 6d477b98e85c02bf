"""A slot's outcome is stored with its next start, and late reports lose no work."""

import itertools

import pytest

from distcron_app import lifecycle
from distcron_app.database.connection import connection
from distcron_app.models import ChainLink, Run
from tests.factories import make_node, make_schedule
from tests.integration.lifecycle.attempts import failed, start_next_attempt, started
from tests.integration.lifecycle.fixtures import claimed_run, kill_node, report, started_run

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def states(*runs):
    return [Run.objects.get(pk=run.run_id).state for run in runs]


def lose(node):
    kill_node(node)
    assert lifecycle.recover().lost


@pytest.mark.parametrize("delivery", ["at_most_once", "at_least_once", "transactional"])
def test_a_claim_starts_nothing(delivery):
    run = Run.objects.get(pk=claimed_run(make_node(), delivery=delivery).run_id)
    assert (run.state, run.attempt, run.started_at) == ("claimed", 0, None)


@pytest.mark.parametrize(
    "outcome", [{}, {"result": {"sent": 3}}, {"output": "Sent."}, {"state": "failed"}], ids=str
)
def test_outcomes_and_starts_are_stored_together(outcome):
    node = make_node()
    plain, other = started_run(node), started_run(node)
    first, second = claimed_run(node), claimed_run(node)
    reports = [report(plain), report(other, **outcome)]
    result, begun = lifecycle.finish_and_start(reports, [first, second], node.pk)
    assert result.accepted == {plain.run_id, other.run_id}
    assert begun == {first.run_id, second.run_id}
    assert states(plain, other, first) == ["succeeded", reports[1].state, "running"]
    assert Run.objects.get(pk=other.run_id).result == outcome.get("result")


@pytest.mark.databases("postgresql")
@pytest.mark.django_db(transaction=True)
def test_plain_successes_and_their_successors_take_one_statement(django_assert_num_queries):
    node = make_node()
    runs = [claimed_run(node) for _ in range(3)]
    lifecycle.finish_and_start([], runs[:1], node.pk)
    for ended, following in itertools.pairwise(runs):
        reports = [report(ended)]
        with django_assert_num_queries(1, connection=connection):
            lifecycle.finish_and_start(reports, [following], node.pk)
    assert states(*runs) == ["succeeded", "succeeded", "running"]


def test_followers_are_queued_before_the_next_start(monkeypatch):
    node, follower = make_node(), make_schedule(kind="manual", cron="")
    parent, other, following = started_run(node), started_run(node), claimed_run(node)
    ChainLink.objects.create(
        schedule_id=parent.schedule.schedule_id, follower=follower, event="succeeded"
    )
    reports = [report(parent), report(other)]
    with monkeypatch.context() as patch:
        patch.setattr("distcron_app.lifecycle.attempts.outcome.finish", None)
        with pytest.raises(TypeError):
            lifecycle.finish_and_start(reports, [following], node.pk)
    assert states(parent, other, following) == ["running", "running", "claimed"]
    result, begun = lifecycle.finish_and_start(reports, [following], node.pk)
    assert (result.accepted, begun) == ({parent.run_id, other.run_id}, {following.run_id})
    assert Run.objects.get(schedule=follower).state == "queued"


def test_a_dead_node_stores_its_late_outcome_but_starts_nothing():
    node = make_node()
    ended, following = started_run(node), claimed_run(node)
    lose(node)
    result, begun = lifecycle.finish_and_start([report(ended)], [following], node.pk)
    assert (result.late, begun) == ({ended.run_id}, set())
    assert states(ended, following) == ["succeeded", "queued"]


def test_a_late_failure_gets_its_retry():
    node = make_node()
    run = started(node)
    lose(node)
    assert list(lifecycle.finish([failed(run)]).retried) == [run.run_id]
    row = Run.objects.get(pk=run.run_id)
    assert (row.state, row.reason, row.finished_at, row.fingerprint) == (
        "queued",
        "retry",
        None,
        None,
    )
    assert [each.error for each in row.attempts.all()] == ["OSError: no route"]
    assert start_next_attempt(make_node(), run.run_id).attempt_number == 2


@pytest.mark.parametrize("has_begun", [True, False])
def test_a_lost_run_does_not_start_again_after_its_follower_was_queued(has_begun):
    node, follower = make_node(), make_schedule(kind="manual", cron="")
    run = started(node)
    ChainLink.objects.create(
        schedule_id=run.schedule.schedule_id, follower=follower, event="failed"
    )
    lose(node)
    if has_begun:
        assert lifecycle.finish([failed(run)]).late == {run.run_id}
    else:
        assert lifecycle.requeue_unstarted([run._replace(state="running")]) == 0
    assert states(run) == ["failed" if has_begun else "lost"]
    assert Run.objects.filter(schedule=follower).count() == 1


def test_a_lost_run_is_requeued_if_its_node_knows_that_it_never_began():
    node = make_node()
    run = started_run(node)
    lose(node)
    assert lifecycle.requeue_unstarted([run]) == 0
    assert lifecycle.requeue_unstarted([run._replace(state="running")]) == 1
    row = Run.objects.get(pk=run.run_id)
    assert (row.state, row.reason, row.attempt, row.finished_at) == ("queued", "", 0, None)
