"""Node rows, health checks and pruning when a trigger starts the nodes."""

import io
from dataclasses import replace
from datetime import timedelta

import pytest
from django.urls import reverse

from distcron_app.checks.doctor.timing import check_trigger
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.history import totals
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.health import read_health
from distcron_app.queries.monitoring.metrics import gauge_families
from distcron_app.scheduler.housekeeping.pruner import Pruner
from distcron_app.scheduler.logging.console import JsonConsole
from distcron_app.scheduler.once import has_upcoming_retry, pending_work
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import Member
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture(autouse=True)
def config(settings):
    settings.DISTCRON = {
        **getattr(settings, "DISTCRON", {}),
        "TRIGGER_INTERVAL_SECONDS": 3600,
        "NODE_NAME": "web",
    }
    return get_config()


def stopped(name="web", seconds_ago=1800, **values):
    values = {"state": "left"} | values
    return make_node(name, heartbeat_age_seconds=seconds_ago, lease_seconds=0, **values)


def due(seconds_ago, key="", **values):
    schedule = make_schedule(key, **values)
    at = database_now() - timedelta(seconds=seconds_ago)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at)
    return schedule


def count_a_run(node_id, *, continued=False):
    counters = totals.NodeTotals(Clock())
    counters.begin(node_id)
    if continued:
        counters.load(database_now())
    counters.ended("succeeded", database_now())
    counters.write(force=True)


def failed_checks():
    return {name for name, count in read_health(read_membership()).checks.items() if count}


@pytest.mark.parametrize(("seconds", "second"), [(27, ""), (59, ""), (61, "overlap")])
def test_only_a_job_longer_than_its_period_overlaps(config, frozen_clock, seconds, second):
    member = Member(MemoryLockBackend(), replace(config, trigger_interval_seconds=60))
    due_schedule(ago=35, interval_seconds=60)
    (first,) = member.tick().claimed.runs
    frozen_clock.advance(seconds)
    Node.objects.update(expires_at=database_now() + timedelta(hours=1))
    assert not member.tick().claimed.runs
    member.finish(first)
    assert len(member.tick().claimed.runs) == (not second)
    assert Run.objects.exclude(pk=first.run_id).get().reason == second


class TestNodeRows:
    def test_row_is_continued_by_one_process_only(self, config):
        row = stopped(alert="old")
        assert nodes.continue_stopped(config) == row.pk
        assert nodes.continue_stopped(config) is None
        continued = Node.objects.alive().get()
        assert (continued.started_at, continued.alert) == (row.started_at, "")

    @pytest.mark.parametrize(
        "values",
        [
            {"state": "dead"},
            {"state": "draining"},
            {"release": "other"},
            {"version": "0.0.1"},
            {"queues": ["reports"]},
            {"is_celery": True},
            {"seconds_ago": 4000},
        ],
    )
    def test_other_rows_are_left_alone(self, config, values):
        stopped(**values)
        assert nodes.continue_stopped(config) is None

    def test_row_with_unrecovered_runs_is_left_alone(self, config):
        make_run(state="running", node=stopped())
        assert nodes.continue_stopped(config) is None

    def test_only_an_idle_row_passes_to_another_name(self, config):
        count_a_run(stopped("pod-1").pk)
        assert nodes.continue_stopped(config) is None
        idle = stopped("pod-2")
        assert nodes.continue_stopped(config) == idle.pk
        assert Node.objects.alive().get().name == "web"

    def test_totals_continue(self):
        row = stopped()
        count_a_run(row.pk)
        count_a_run(row.pk, continued=True)
        for read in (totals.per_minute, totals.per_day):
            assert totals.sum_totals(read(database_now())).succeeded == 2


class TestHealth:
    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("state", ["left", "dead", "draining", "active"])
    def test_nothing_is_wrong_between_triggers(self, state):
        stopped(state=state)
        due(1700)
        make_run(state="queued", due_at=database_now() - timedelta(seconds=1700))
        assert failed_checks() == set()

    @pytest.mark.tier("ci")
    def test_commands_pass_between_triggers(self):
        stopped()
        schedule = due(1700)
        status = ctl("status", "--json")
        assert (status.code, status.data["scheduler_healthy"]) == (0, True)
        assert "next trigger" in ctl("status").out
        assert ctl("nodes").code == 0
        findings = ctl("doctor", "--json").data["findings"]
        bad = {each["code"] for each in findings if each["level"] != "ok"}
        assert not bad & {"nodes.alive", "schedules.overdue", "schedules.queue"}
        answer = ctl("run", schedule.key)
        assert "next trigger" in answer.out + answer.error

    @pytest.mark.tier("ci")
    def test_missed_trigger_is_reported(self):
        stopped(seconds_ago=4000)
        due(3900)
        assert failed_checks() == {"no_nodes", "overdue"}
        assert ctl("status").code == ctl("nodes").code == 1
        assert "runscheduler --once" in ctl("doctor").out

    def test_without_the_setting_a_stopped_node_does_not_count(self, settings):
        settings.DISTCRON = settings.DISTCRON | {"TRIGGER_INTERVAL_SECONDS": 0}
        stopped(seconds_ago=1)
        assert failed_checks() == {"no_nodes"}

    def test_queue_is_served_by_a_node_that_waits(self):
        make_node(queues=["default"])
        stopped(queues=["reports"])
        make_schedule(queue="reports")
        assert failed_checks() == set()
        make_schedule(queue="nobody")
        assert failed_checks() == {"blocked"}

    def test_metrics_count_waiting_nodes(self):
        stopped()
        families = gauge_families(read_membership(), 0)
        (family,) = [each for each in families if each.name == "distcron_nodes"]
        assert "waiting" in repr(family)

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(("seconds_ago", "is_missed"), [(1800, False), (4000, True)])
    def test_pages(self, admin_client, seconds_ago, is_missed):
        stopped(seconds_ago=seconds_ago)
        make_schedule()
        text = admin_client.get(reverse("distcron:overview")).text
        assert ("A trigger was missed" in text) is is_missed
        assert ("waiting for the next trigger" in text) is not is_missed


class TestDoctor:
    def test_names_schedules_that_the_trigger_is_too_slow_for(self, config):
        make_schedule("hourly", cron="7 * * * *")
        make_schedule("daily", cron="0 3 * * *")
        make_schedule("twice", cron="0,10 9 1 * *")
        make_schedule("minutely", cron="* * * * *")
        make_schedule("paused", cron="* * * * *", state="paused")
        make_schedule("urgent", cron="0 3 * * *", start_deadline_seconds=60)
        found = {each.code: each.text.rpartition(": ")[2] for each in check_trigger(config)}
        assert found == {"timing.trigger": "minutely, twice", "timing.deadline": "urgent"}

    def test_short_day_is_not_too_frequent(self, config):
        make_schedule(cron="0 9 * * *", timezone="Europe/Berlin")
        (finding,) = check_trigger(replace(config, trigger_interval_seconds=86_400))
        assert finding.level == "ok"

    def test_says_nothing_without_the_setting(self, config):
        make_schedule(cron="* * * * *")
        assert list(check_trigger(replace(config, trigger_interval_seconds=0))) == []


class TestPendingWork:
    def test_future_and_foreign_work_is_not_pending(self, config):
        due(-600)
        due(5, queue="reports")
        make_run(state="queued", due_at=database_now() + timedelta(seconds=600))
        assert pending_work(replace(config, queues=("default",))) is None

    def test_value_changes_with_the_work(self, config):
        due(5)
        before = pending_work(config)
        assert before is not None
        assert pending_work(config) == before
        make_run(state="queued")
        assert pending_work(config) != before

    def test_upcoming_retry(self, config):
        soon = database_now() + timedelta(seconds=600)
        make_run(state="queued", due_at=soon)
        assert not has_upcoming_retry(config, 900)
        make_run(state="queued", due_at=soon, attempt=1)
        assert has_upcoming_retry(config, 900)
        assert not has_upcoming_retry(config, 60)


def test_single_pass_prunes_every_schedule_wherever_it_begins(frozen_clock):
    schedules = [make_schedule() for _ in range(4)]
    latest = {make_run(each, scheduled_at=database_now()).pk for each in schedules}
    pruner = Pruner(
        clock=frozen_clock, log=JsonConsole(io.StringIO()), shard=lambda: nodes.SINGLE_SHARD
    )
    for _ in range(8):
        old = database_now() - timedelta(days=400)
        for schedule in schedules:
            make_run(schedule, "skipped", scheduled_at=old, due_at=old, finished_at=old)
        pruner._make_single_pass()
        assert set(Run.objects.values_list("pk", flat=True)) == latest
