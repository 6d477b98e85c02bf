"""Schedules that are limited to environments. A change of settings stands for another process."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from django.core import checks
from django.core.exceptions import ValidationError
from django.urls import reverse

from distcron_app import cron, job, once, schedules
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.clock import Clock
from distcron_app.conf import get_config, setting_errors
from distcron_app.contrib.sentry import monitored_schedule
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import celery_dispatch
from distcron_app.models import (
    AuditEntry,
    Backfill,
    ChainLink,
    Incident,
    Notification,
    Run,
    Schedule,
)
from distcron_app.notifications.incidents import check_incidents
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import scan
from distcron_app.operations.backfills import BackfillRequest, backfill
from distcron_app.operations.edits import duplicate
from distcron_app.operations.reverts import revert_change
from distcron_app.operations.runs import retry_run
from distcron_app.operations.tokens import create_token
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.backlog import backlog
from distcron_app.queries.monitoring.badges import feed
from distcron_app.queries.monitoring.health import read_health
from distcron_app.queries.monitoring.schedule_summary import summarize_failures, summarize_schedules
from distcron_app.queries.run_explanations.states import explain_run
from distcron_app.queries.scheduling.schedules import schedules_matching
from distcron_app.queries.time_explanations.explain import explain_time
from distcron_app.scheduler.due.reader import RECHECK_SECONDS, DueReader
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.testing import frozen_clock, run_due, run_until
from distcron_app.views.cache import clear_caches
from tests.clock import ManualClock
from tests.code import Code
from tests.factories import make_node, make_past_run, make_run, make_schedule
from tests.integration.notifications.scans import make_finished_run
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

NINE = datetime(2090, 1, 9, 9, tzinfo=UTC)
SECOND, HOUR, DAY = timedelta(seconds=1), timedelta(hours=1), timedelta(days=1)
DAILY = cron("0 9 * * *", timezone="UTC")
JOB = "project.demo.heartbeat"
BY = {"actor": "ops", "via": "cli"}


@pytest.fixture(autouse=True)
def code(monkeypatch, db):
    Schedule.objects.all().delete()
    clear_caches()
    return Code(monkeypatch)


@pytest.fixture(autouse=True)
def use_environment(settings):
    """Begin in production, and return a function that changes the environment."""

    def change(name, **keys):
        settings.DISTCRON = {**settings.DISTCRON, "ENVIRONMENT": name, **keys}

    change("Production", NOTIFY=["ops@example.com"], NOTIFY_GATHER_SECONDS=0)
    return change


@pytest.fixture(params=["option", "default"])
def make_production_only(request, use_environment):
    """Return a factory of daily schedules for production, limited in each of the two ways."""
    if request.param == "default":
        use_environment("Production", DEFAULT_ENVIRONMENTS=["production"])
    own = "production" if request.param == "option" else ""
    values = {"environments": own, "cron": "0 9 * * *", "timezone": "UTC"}
    return lambda key="close", **more: make_schedule(key, **values | more)


@pytest.fixture
def clock():
    with frozen_clock(NINE - SECOND) as frozen:
        yield frozen


def rows():
    return list(Schedule.objects.order_by("pk").values()), list(Run.objects.values())


def failing_job():
    @job(name="flaky")
    def flaky():
        raise OSError("down")

    return "flaky"


def has_work():
    return DueReader(get_config(), Clock()).may_have_work(without=())


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize(
    ("name", "defaults", "expected"),
    [
        ("", [], {"", "*"}),
        ("", ["prod"], {"*"}),
        ("本番", [], {"", "*"}),
        ("PROD", [], {"", "*", "prod", "qa prod"}),
        ("prod", ["*"], {"", "*", "prod", "qa prod"}),
        (" Prod  EU ", ["Prod EU"], {"", "*", "prod-eu"}),
        ("prod_eu", ["prod"], {"*"}),
        ("qa", ["prod"], {"*", "qa prod"}),
    ],
)
def test_python_and_sql_agree(use_environment, name, defaults, expected):
    for value in ("", "*", "prod", "qa prod", "prod-eu", "preprod"):
        make_run(make_schedule(environments=value), "queued")
    use_environment(name, DEFAULT_ENVIRONMENTS=defaults)
    everything = Schedule.objects.all()
    assert {each.environments for each in everything if each.runs_here} == expected
    assert {each.environments for each in everything.here()} == expected
    assert set(everything.elsewhere()) == set(everything) - set(everything.here())
    assert {run.schedule.environments for run in Run.objects.here()} == expected
    assert set(Run.objects.here()) == {run for run in Run.objects.all() if run.starts_here}


class TestStarts:
    @pytest.mark.tier("ci")
    @pytest.mark.every_database
    def test_staging_leaves_everything_for_production(
        self, make_production_only, use_environment, clock
    ):
        make_production_only()
        make_production_only("once", kind="once", run_at=NINE)
        make_production_only("paused", state="paused", paused_until=NINE)
        make_production_only("renamed", job="gone")
        make_run(make_production_only("manual", kind="manual"), "queued")
        make_run(make_production_only("retry", kind="manual"), "queued", attempt=1, reason="retry")
        make_run(make_production_only("old-job", kind="manual"), "queued", job="gone")
        make_run(
            make_production_only("deadline", kind="manual", start_deadline_seconds=1), "queued"
        )
        Schedule.objects.filter(pk=make_production_only("unplanned").pk).update(cron="0 8 * * *")
        before = rows()
        use_environment("staging")
        assert run_until(NINE + 10 * SECOND) == []
        assert not has_work()
        assert rows() == before
        use_environment("production")
        assert {"close", "once", "manual", "retry"} <= {run.schedule.key for run in run_due()}

    @pytest.mark.tier("ci")
    def test_a_lifted_restriction_follows_the_misfire_policy(
        self, make_production_only, use_environment, clock
    ):
        make_production_only()
        use_environment("staging")
        clock.move_to(NINE + 90 * DAY + HOUR)
        assert run_due() == []
        schedules.update("close", environments=["*"])
        assert [run.scheduled_at for run in run_due()] == [NINE + 90 * DAY]

    @pytest.mark.every_database
    def test_polls_begin_behind_the_overdue_schedules(
        self, make_production_only, use_environment, clock
    ):
        make_production_only()
        use_environment("staging")
        clock.move_to(NINE + 90 * DAY + HOUR)
        node_clock = ManualClock()
        reader = DueReader(get_config(), node_clock)
        assert not reader.may_have_work(without=())
        schedules.create_or_update("own", JOB, once(clock.now + 60 * SECOND), environments=["*"])
        assert not reader.may_have_work(without=())
        clock.move_to(clock.now + 60 * SECOND)
        assert reader.may_have_work(without=())
        schedules.delete("own", reason="done")
        schedules.update("close", environments=["*"])
        assert not reader.may_have_work(without=())
        node_clock.seconds += RECHECK_SECONDS
        assert reader.may_have_work(without=())

    @pytest.mark.tier("ci")
    def test_a_manual_run_and_its_retries_stay_where_requested(
        self, make_production_only, use_environment, clock
    ):
        make_production_only(job=failing_job(), max_attempts=2, retry_stops_at_next=True)
        use_environment("staging")
        clock.move_to(NINE + HOUR)
        requested = schedules.run_now("close")
        use_environment("production")
        assert not Run.objects.here().exists()
        use_environment("staging")
        (run,) = run_until(HOUR)
        assert (run.pk, run.state, run.attempt) == (requested.pk, "failed", 2)

    @pytest.mark.tier("ci")
    def test_a_copied_failure_can_be_retried_manually(
        self, make_production_only, use_environment, clock
    ):
        run = make_past_run(make_production_only(), "failed", scheduled_at=NINE - DAY)
        use_environment("staging", SENTRY_MONITORS=["*"])
        retry_run(run, **BY)
        assert [each.state for each in run_due()] == ["succeeded"]
        assert monitored_schedule("close", run.pk) is None

    def test_a_recovered_run_is_not_restarted(self, make_production_only, use_environment, clock):
        schedule = make_production_only(delivery="at_least_once")
        run = make_past_run(schedule, "running", node=make_node(state="dead"))
        use_environment("staging")
        assert run_due() == []
        run.refresh_from_db()
        assert run.state == "queued"
        assert "another environment" in explain_run(run, database_now()).warning

    @pytest.mark.tier("ci")
    @pytest.mark.every_database
    def test_only_a_backfill_requested_here_continues(
        self, make_production_only, use_environment, clock
    ):
        schedule = make_production_only()
        backfill(schedule, BackfillRequest(first_at=NINE - 2 * DAY, last_at=NINE - DAY), **BY)
        use_environment("staging")
        clock.move_to(NINE + HOUR)
        assert not has_work()
        own = backfill(schedule, BackfillRequest(first_at=NINE, last_at=NINE), **BY)
        assert [run.backfill_id for run in run_until(SECOND)] == [own.pk]
        assert Backfill.objects.active().count() == 1

    def test_a_chain_stops_at_a_limited_follower(
        self, make_production_only, use_environment, clock
    ):
        parent, follower = (
            make_production_only("parent", environments="*"),
            make_production_only(kind="manual"),
        )
        last = make_production_only("last", kind="manual", environments="*")
        ChainLink.objects.create(schedule=parent, follower=follower, event="succeeded")
        ChainLink.objects.create(schedule=follower, follower=last, event="skipped")
        use_environment("staging")
        assert [run.schedule for run in run_due(NINE)] == [parent]
        assert list(follower.runs.values_list("state", "reason")) == [("skipped", "environment")]
        assert not last.runs.exists()

    @pytest.mark.tier("ci")
    def test_recovery_in_staging_keeps_the_follower_for_production(
        self, make_production_only, use_environment, clock
    ):
        parent, follower = make_production_only("parent"), make_production_only(kind="manual")
        ChainLink.objects.create(schedule=parent, follower=follower, event="failed")
        make_past_run(parent, "running", node=make_node(state="dead"))
        use_environment("staging")
        assert run_due() == []
        use_environment("production")
        assert [run.schedule for run in run_due()] == [follower]

    @pytest.mark.every_database
    def test_a_dispatched_celery_run_is_not_resent_or_started(
        self, make_production_only, use_environment
    ):
        run = make_past_run(make_production_only(), "claimed", claimed_at=database_now() - HOUR)
        use_environment("staging")
        assert celery_dispatch.messages_to_resend(SECOND) == []
        assert celery_dispatch.read_dispatched(run.pk, run.owner_token) is None
        use_environment("production")
        assert len(celery_dispatch.messages_to_resend(SECOND)) == 1
        assert celery_dispatch.read_dispatched(run.pk, run.owner_token) is not None

    def test_copied_failures_do_not_pause(self, make_production_only, use_environment, clock):
        make_finished_run(make_production_only(auto_pause_after=1))
        node = make_node().pk
        for name, paused in (("staging", ()), ("production", ("close",))):
            use_environment(name)
            assert Sweeper(config=get_config(), clock=Clock()).sweep(node, (), 0).paused == paused


class TestAlerts:
    @pytest.mark.tier("ci")
    def test_a_scan_in_staging_does_not_hide_an_event(
        self, make_production_only, use_environment, clock, mailoutbox
    ):
        schedule = make_production_only()
        scan(get_config())
        make_finished_run(schedule)
        use_environment("staging")
        for _minute in range(3):
            clock.move_to(clock.now + 60 * SECOND)
            scan(get_config())
        assert not Notification.objects.exists()
        use_environment("production")
        scan(get_config())
        assert Notification.objects.get().event == "failed"
        use_environment("staging")
        deliver(get_config())
        assert mailoutbox == []
        use_environment("production")
        deliver(get_config())
        assert len(mailoutbox) == 1

    @pytest.mark.tier("ci")
    def test_incidents_are_neither_raised_nor_resolved(
        self, make_production_only, use_environment, clock
    ):
        def check_twice():
            for _check in range(2):
                clock.move_to(clock.now + 60 * SECOND)
                scan(get_config())
                check_incidents(get_config())

        make_production_only(job="gone")
        check_twice()
        alerted = list(Notification.objects.values()), list(Incident.objects.values())
        assert len(alerted[0]) == 1
        make_production_only("overdue")
        use_environment("staging")
        clock.move_to(NINE + 3 * DAY)
        check_twice()
        assert (list(Notification.objects.values()), list(Incident.objects.values())) == alerted


class TestVerdicts:
    @pytest.fixture
    def troubled(self, make_production_only, use_environment, clock):
        schedule = make_production_only()
        make_production_only("invalid", job="gone")
        Schedule.objects.filter(pk=make_production_only("renamed").pk).update(job="gone")
        clock.move_to(NINE + HOUR)
        make_finished_run(schedule, "lost")
        make_past_run(schedule, "queued")
        make_node()
        assert not read_health(read_membership()).is_healthy
        use_environment("staging")
        return schedule

    @pytest.mark.tier("ci")
    @pytest.mark.every_database
    def test_nothing_needs_attention(self, troubled):
        now = database_now()
        assert read_health(read_membership()).problems == []
        assert {each.level for each in check_schedules(get_config())} == {"ok"}
        assert ctl("status").code == 0
        assert backlog(now).is_empty
        summary = summarize_schedules(now, 5)
        assert not (summary.invalid or summary.upcoming)
        assert summarize_failures(now) == []
        for state in ("overdue", "failing", "unacknowledged"):
            assert not schedules_matching(state=state).exists()
        assert "VEVENT" not in feed(troubled, now)

    @pytest.mark.tier("ci")
    def test_metrics_leave_it_out(self, troubled, use_environment, client):
        use_environment("staging", METRICS_CLIENTS=["127.0.0.1"])
        text = client.get(reverse("distcron:metrics")).text
        assert "distcron_schedules_overdue 0\n" in text
        assert 'distcron_schedules{state="invalid"} 0\n' in text
        assert "distcron_schedule_silent_timestamp_seconds{" not in text

    @pytest.mark.tier("ci")
    def test_pages_and_commands_say_why(self, troubled, admin_client):
        note = troubled.environment_note()
        assert "production" in note
        assert "staging" in note
        for url in (
            troubled.get_absolute_url(),
            reverse("admin:distcron_schedule_changelist"),
            reverse("admin:distcron_schedule_change", args=[troubled.pk]),
        ):
            assert note in admin_client.get(url).text
        for url in (troubled.get_absolute_url(), reverse("distcron:schedules")):
            text = admin_client.get(url).text
            assert "dc-state--elsewhere" in text
            assert "dc-state--overdue" not in text
            assert "holidays skipped" not in text
        assert "other environment" in ctl("list").out
        for command in ("show", "next"):
            assert "staging" in ctl(command, "close").out
        listed = ctl("list", "--json").data["schedules"][0]
        assert (listed["runs_here"], listed["effective_environments"]) == (False, ["production"])
        assert listed["next_effective_run_at"] is None
        for at in (NINE, NINE + DAY):
            assert explain_time(troubled, at, now=database_now()).code == "environment"

    @pytest.mark.tier("ci")
    def test_a_preview_still_has_times(self, troubled):
        assert schedules.preview("0 9 * * *").times


class TestSetting:
    @pytest.mark.parametrize("given", [["Production", " QA  EU"], "PRODUCTION, qa-eu production"])
    def test_names_are_normalized(self, given):
        entry = schedules.Entry("close", JOB, DAILY, environments=given)
        schedules.apply([entry])
        assert schedules.get("close").environments == "production qa-eu"
        schedules.apply([entry])
        assert schedules.get("close").version == 1
        Schedule.objects.update(environments=given)
        assert schedules.get("close").environments == "production qa-eu"

    @pytest.mark.parametrize("given", [["prod*"], ["*", "qa"], ["pröd"], [None], [""], ["x" * 201]])
    def test_invalid_names_are_refused(self, given):
        with pytest.raises(ValidationError) as raised:
            schedules.create_or_update("close", JOB, DAILY, environments=given)
        assert set(raised.value.message_dict) == {"environments"}

    @pytest.mark.parametrize("given", ["production", ["prod*"], ["*", "qa"], [""]])
    def test_an_invalid_default_is_refused(self, given):
        (error,) = setting_errors({"DEFAULT_ENVIRONMENTS": given})
        assert error.key == "DEFAULT_ENVIRONMENTS"

    def test_cli_export_import_copy_and_revert(self, tmp_path):
        assert ctl("add", "close", JOB, "0 9 * * *").code == 0
        assert "environments" not in ctl("export").out
        assert "qa" in ctl("edit", "close", "--set", "environments=QA").out
        change = AuditEntry.objects.latest("pk")
        assert change.after == {"environments": "qa"}
        assert duplicate(schedules.get("close"), **BY).environments == "qa"
        file = tmp_path / "schedules.yaml"
        file.write_text(ctl("export").out)
        stored = schedules.get("close")
        revert_change(stored, change, **BY)
        assert schedules.get("close").environments == ""
        assert ctl("import", str(file), "--yes").code == 0
        assert schedules.get("close").environments == "qa"

    def test_http_api(self, admin_user, client):
        _token, text = create_token(admin_user, "test", **BY)
        body = {"key": "close", "job": JOB, "cron": "0 9 * * *", "environments": ["QA EU"]}
        created = client.post(
            "/cron/api/schedules",
            json.dumps(body),
            "application/json",
            headers={"Authorization": f"Bearer {text}"},
        ).json()
        assert created["settings"]["environments"] == "qa-eu"
        assert created["schedule"]["runs_here"] is False


class TestWithoutEnvironment:
    def ids(self, **options):
        found = checks.run_checks(**options)
        return [each.id for each in found if each.id.startswith("distcron.E")]

    def test_nothing_is_reported_without_a_restriction(self, use_environment, code):
        use_environment("", DEFAULT_ENVIRONMENTS=["*"])
        code.define(cron("0 9 * * *", environments=["*"]))
        make_schedule(environments="*")
        assert self.ids(databases=["default"]) == []

    def test_the_default_fails_a_check(self, use_environment):
        use_environment("", DEFAULT_ENVIRONMENTS=["production"])
        assert self.ids() == ["distcron.E070"]

    def test_code_fails_a_check_and_does_not_run(self, use_environment, code, clock):
        code.define(cron("0 9 * * *", timezone="UTC", environments=["Production"]))
        assert self.ids() == []
        use_environment("")
        assert self.ids() == ["distcron.E071"]
        assert ctl("sync").code == 0
        assert Schedule.objects.get().environments == "production"
        assert run_due(NINE) == []

    @pytest.mark.tier("ci")
    @pytest.mark.every_database
    def test_rows_fail_the_database_check_and_doctor(self, use_environment):
        make_schedule(environments="production")
        use_environment("")
        assert self.ids() == []
        assert self.ids(databases=["default"]) == ["distcron.E072"]
        assert [each.code for each in check_schedules(get_config())] == ["schedules.environment"]

    def test_only_a_new_restriction_is_refused(self, use_environment):
        make_schedule("close", environments="production")
        use_environment("")
        schedules.update("close", notes="Still editable.")
        with pytest.raises(ValidationError, match="ENVIRONMENT"):
            schedules.update("close", environments=["staging"])
        schedules.update("close", environments=[])
