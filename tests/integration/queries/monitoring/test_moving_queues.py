"""Waiting in a queue that moves is no stall, but every other long wait is."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.testing import frozen_clock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.notifications.incidents import check

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

NOW = datetime(2090, 3, 5, 12, tzinfo=UTC)


@pytest.fixture(autouse=True)
def node(settings, db):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NOTIFY": ["ops@example.com"]}
    with frozen_clock(NOW):
        yield make_node()


@pytest.fixture(autouse=True, params=["without tasks", "with tasks"])
def _either_query(request):
    if request.param == "with tasks":
        request.getfixturevalue("use_tasks")


def ago(seconds):
    return NOW - timedelta(seconds=seconds)


def make_started_run(node, *, due, started, finished=None, schedule=None, **values):
    times = {"due_at": ago(due), "started_at": ago(started)}
    if finished is not None:
        times["finished_at"] = ago(finished)
    state = "running" if finished is None else "succeeded"
    return make_run(schedule, state, node=node, attempt=1, **times, **values)


def queued(due, **values):
    return make_run(make_schedule(**values), "queued", due_at=ago(due), **values).schedule


def unclaimed(due, **values):
    schedule = make_schedule(**values)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=ago(due))
    return schedule


def stalled():
    return set(classify_schedules(read_membership()).stalls)


@pytest.mark.parametrize("wait", [queued, unclaimed])
class TestWaiting:
    @pytest.mark.parametrize("ahead", [{"started": 5}, {"started": 90, "finished": 5}])
    def test_behind_runs_that_start_or_end(self, node, wait, ahead):
        make_started_run(node, due=100, **ahead)
        wait(100)
        wait(50, queue="reports")
        assert check() == []

    @pytest.mark.parametrize("state", ["failed", "lost", "cancelled"])
    def test_behind_runs_that_do_not_succeed(self, node, wait, state):
        run = make_started_run(node, due=100, started=90, finished=5)
        Run.objects.filter(pk=run.pk).update(state=state)
        wait(100)
        assert stalled() == set()

    def test_behind_a_hung_job(self, node, wait):
        make_started_run(node, due=100, started=99)
        make_run(state="claimed", node=node, due_at=ago(100), claimed_at=ago(1))
        assert {wait(100).pk} == stalled()

    def test_while_later_runs_overtake(self, node, wait):
        make_started_run(node, due=60, started=5)
        assert {wait(100).pk} == stalled()

    @pytest.mark.parametrize(
        "values", [{"queues": ["other"]}, {"jobs": ["other"]}, {"state": "draining"}]
    )
    def test_without_a_node_for_it(self, node, wait, values):
        make_started_run(node, due=100, started=5, finished=4)
        Node.objects.update(**values)
        assert wait(100).pk in stalled()

    def test_for_more_than_an_hour(self, node, wait):
        make_started_run(node, due=3700, started=5)
        assert {wait(3700).pk} == stalled()

    def test_in_a_long_burst(self, node, wait):
        for started in range(5, 400, 30):
            make_started_run(node, due=600, started=started, finished=started - 1)
        wait(600)
        wait(100)
        assert stalled() == set()

    @pytest.mark.parametrize(("since", "is_stalled"), [(200, False), (400, True)])
    def test_in_a_queue_that_stays_behind(self, node, wait, since, is_stalled):
        schedule = make_schedule()
        for started in range(5, since, 20):
            make_started_run(
                node, schedule=schedule, due=started + 90, started=started, finished=started
            )
        waiting = wait(80)
        assert stalled() == ({waiting.pk} if is_stalled else set())

    def test_in_bursts_that_end_before_the_next(self, node, wait):
        for due, started in ((400, 290), (100, 5)):
            make_started_run(node, due=due, started=started, finished=started)
        wait(100)
        assert stalled() == set()


@pytest.mark.parametrize(
    "values", [{"misfire": "skip"}, {"catchup_window_seconds": 60}, {"start_deadline_seconds": 60}]
)
def test_a_wait_that_costs_the_run_is_a_stall(node, values):
    make_started_run(node, due=100, started=5)
    assert {unclaimed(100, **values).pk} == stalled()


@pytest.mark.parametrize(
    ("due", "values", "is_stalled"),
    [
        (400, {"kind": "interval", "interval_seconds": 10, "cron": ""}, True),
        (400, {"cron": "* * * * *"}, True),
        (400, {"cron": "30 2 * * *\n*/2 * * * *"}, True),
        (400, {"cron": "*/5 * * * *"}, False),
        (400, {"cron": "* * * * *", "misfire": "run_all"}, False),
        (250, {"cron": "* * * * *"}, False),
    ],
)
def test_a_schedule_that_keeps_losing_times_is_stalled(node, due, values, is_stalled):
    make_started_run(node, due=due, started=5)
    unclaimed(due, **values)
    assert bool(stalled()) is is_stalled


def test_an_alert_stays_open_until_its_run_starts(node):
    queued(100)
    assert check() == ["blocked"]
    make_started_run(node, due=100, started=5)
    assert check() == ["blocked"]
    Run.objects.filter(state="queued").update(state="succeeded")
    assert check() == ["blocked", "recovered"]


@pytest.mark.parametrize(("loading", "is_stalled"), [(40, False), (400, True)])
def test_a_worker_that_loads_the_project_stalls_only_if_it_hangs(node, loading, is_stalled):
    run = make_run(state="claimed", node=node, due_at=ago(500), claimed_at=ago(loading))
    for due in (39, 35, 31):
        make_run(run.schedule, "skipped", reason="overlap", due_at=ago(due))
    assert bool(stalled()) is is_stalled
