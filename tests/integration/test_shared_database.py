"""A run's environment follows it. A change of settings stands for another process."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app import job, schedules
from distcron_app.clock import Clock
from distcron_app.conf import current_environment, get_config
from distcron_app.models import ChainLink, Notification, NotificationLook, Run, Schedule
from distcron_app.notifications.incidents import check_incidents
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.pings import RunPinger, ping_fleet
from distcron_app.notifications.scanner import clean_up, scan_until_now
from distcron_app.operations.backfills import BackfillRequest, backfill
from distcron_app.operations.runs import retry_run
from distcron_app.scheduler.sent_tasks import _awaiting
from distcron_app.testing import frozen_clock, run_due, run_until
from tests.code import Code
from tests.factories import make_node, make_past_run, make_schedule
from tests.integration.notifications.scans import make_finished_run
from tests.receivers import webhook_server
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

NINE = datetime(2090, 1, 9, 9, tzinfo=UTC)
SECOND, HOUR, DAY = timedelta(seconds=1), timedelta(hours=1), timedelta(days=1)
BY = {"actor": "ops", "via": "cli"}
BOTH = ("staging", "production")


@pytest.fixture(autouse=True)
def broken(monkeypatch, db):
    """Register the job "flaky", which fails while the returned list is not empty."""
    Schedule.objects.all().delete()
    Code(monkeypatch)
    errors = []

    @job(name="flaky")
    def flaky():
        if errors:
            raise errors[0]

    return errors


@pytest.fixture(autouse=True)
def clock():
    with frozen_clock(NINE - SECOND) as frozen:
        yield frozen


@pytest.fixture(autouse=True)
def use_environment(settings):
    def change(name, **keys):
        settings.DISTCRON = {**settings.DISTCRON, "ENVIRONMENT": name, **keys}

    # The same name in each environment, so that one's rows could pass for the other's.
    change("production", NOTIFY=["ops@example.com"], NOTIFY_GATHER_SECONDS=0)
    return change


@pytest.fixture
def sent_alerts(use_environment, clock, mailoutbox):
    """Let the environments look for alerts in turn; return the events that each has sent."""

    def look(names=BOTH):
        sent = {}
        for name in names * 2:
            use_environment(name)
            clock.move_to(clock.now + 11 * SECOND)
            scan_until_now(get_config())
            check_incidents(get_config())
            waiting = list(Notification.objects.waiting().values_list("pk", flat=True))
            deliver(get_config())
            for row in Notification.objects.filter(pk__in=waiting, sent_at__isnull=False):
                sent.setdefault(name, []).append(row.kind)
        assert bool(mailoutbox) == bool(sent)
        mailoutbox.clear()
        return sent

    return look


def daily(key, environments, **values):
    values = {"cron": "0 9 * * *", "timezone": "UTC", "job": "flaky"} | values
    return make_schedule(key, environments=environments, **values)


def chain(first, middle, last):
    a, b, c = daily("a", first), daily("b", middle, kind="manual"), daily("c", last, kind="manual")
    ChainLink.objects.create(schedule=a, follower=b, event="succeeded")
    ChainLink.objects.create(schedule=b, follower=c, event="succeeded")
    return a


def outcomes():
    return list(Run.objects.order_by("pk").values_list("schedule__key", "state", "environment"))


class TestChains:
    @pytest.mark.parametrize("middle", ["*", ""])
    @pytest.mark.parametrize(
        ("origin", "first"),
        [
            *(
                (each, first)
                for each in ("run", "retry", "backfill")
                for first in ("production", "*")
            ),
            ("timetable", "*"),
        ],
    )
    def test_a_chain_stays_where_it_began(self, use_environment, clock, origin, first, middle):
        parent = chain(first, middle, "production")
        use_environment("staging")
        if origin == "run":
            schedules.run_now("a")
        elif origin == "retry":
            failed = make_past_run(parent, "failed", scheduled_at=NINE - DAY)
            Run.objects.update(environment="production")
            retry_run(failed, **BY)
        elif origin == "backfill":
            request = BackfillRequest(first_at=NINE - DAY, last_at=NINE - DAY)
            backfill(parent, request, **BY)
        else:
            clock.move_to(NINE)
        assert not Run.objects.open().here(current_environment()._replace(name="production"))
        run_until(timedelta())
        assert outcomes() == [
            ("a", "succeeded", "staging"),
            ("b", "succeeded", "staging"),
            ("c", "skipped", "staging"),
        ]
        assert Run.objects.get(schedule__key="b").requested_in == "staging"

    def test_the_child_of_a_run_that_staging_recovers_is_left_to_production(self, use_environment):
        parent = chain("*", "*", "production")
        ChainLink.objects.filter(schedule=parent).update(event="failed")
        dead = make_node(state="dead")
        make_past_run(parent, "running", node=dead, environment="production")
        use_environment("staging")
        assert run_due() == []
        use_environment("production")
        assert [run.schedule.key for run in run_due()] == ["b", "c"]

    @pytest.mark.parametrize("name", ["web", ""])
    def test_a_label_binds_no_run(self, use_environment, name):
        chain("", "", "")
        use_environment(name)
        schedules.run_now("a")
        use_environment("worker")
        assert [run.requested_in for run in run_due()] == [None] * 3


class TestAlerts:
    @pytest.mark.parametrize("environments", size(["*", ""], full=["*", "", "production staging"]))
    def test_failure_reminder_and_recovery(
        self, use_environment, clock, sent_alerts, broken, environments
    ):
        daily("a", environments)
        assert sent_alerts() == {}

        def run_in(name, day):
            use_environment(name)
            clock.move_to(max(clock.now, NINE + day * DAY))
            assert len(run_due()) == 1
            return sent_alerts()

        broken.append(OSError("down"))
        assert run_in("production", 0) == {"production": ["failed"]}
        assert run_in("staging", 1) == {"staging": ["failed"]}
        assert run_in("production", 2) == {"production": ["failed"]}
        broken.clear()
        assert run_in("staging", 3) == {"staging": ["recovered"]}
        assert run_in("production", 4) == {"production": ["recovered"]}

    def test_a_manual_success_in_staging_resolves_nothing(self, use_environment, sent_alerts):
        make_finished_run(daily("a", "production", kind="manual"), environment="production")
        assert sent_alerts() == {"production": ["failed"]}
        use_environment("staging")
        schedules.run_now("a")
        run_due()
        assert sent_alerts() == {}

    def test_an_outage_in_staging_holds_back_nothing(self, use_environment, sent_alerts):
        use_environment("production", NOTIFY_GATHER_SECONDS=60)
        for name in BOTH:
            make_finished_run(daily(name, "*", kind="manual"), environment=name)
            assert sent_alerts() == {name: ["failed"]}

    def test_each_environment_hears_of_a_stalled_or_paused_schedule(self, clock, sent_alerts):
        daily("a", "*", job="gone")
        assert sent_alerts() == {"staging": ["invalid"], "production": ["invalid"]}
        assert sent_alerts() == {}
        Schedule.objects.update(
            state="paused",
            state_by=Schedule.SCHEDULER_ACTOR,
            state_at=clock.now,
            auto_pause_after=1,
        )
        found = sent_alerts()
        assert [sorted(found[name]) for name in BOTH] == [["paused", "recovered"]] * 2

    @pytest.mark.parametrize("name", BOTH)
    def test_only_its_environment_hears_of_a_stalled_run(self, clock, sent_alerts, name):
        schedule = daily("a", "*", kind="manual")
        make_past_run(schedule, "queued", requested_in=name, due_at=clock.now - HOUR)
        assert sent_alerts() == {name: ["blocked"]}
        assert sent_alerts() == {}

    @pytest.mark.parametrize("name", ["production", ""])
    def test_rows_of_an_earlier_release_are_reported_once(
        self, use_environment, clock, sent_alerts, name
    ):
        schedule, other = daily("a", "", kind="manual"), daily("b", "", kind="manual")
        use_environment("")
        make_finished_run(schedule)
        scan_until_now(get_config())
        make_finished_run(other)
        clock.move_to(clock.now + HOUR)
        assert sent_alerts((name,)) == {name: ["failed", "failed"]}
        make_finished_run(schedule, "succeeded", environment=name or None)
        assert sent_alerts((name,)) == {name: ["recovered"]}

    @pytest.mark.parametrize(
        ("environments", "expected"), [("", ["failed", "recovered"]), ("*", [])]
    )
    def test_only_a_label_is_taken_over(self, clock, sent_alerts, environments, expected):
        first, second = (daily(key, environments, kind="manual") for key in "ab")
        make_finished_run(first, environment="blue")
        assert sent_alerts(("blue",)) == {"blue": ["failed"]}
        make_finished_run(second, environment="blue")
        make_finished_run(first, "succeeded", environment="green")
        assert sent_alerts(("green",)) == {}
        clock.move_to(clock.now + 2 * HOUR)
        assert sent_alerts(("green",)) == {}
        clean_up(get_config())
        assert sorted(sent_alerts(("green",)).get("green", [])) == expected

    def test_pruning_in_staging_waits_for_the_scan_of_production(
        self, use_environment, clock, sent_alerts
    ):
        sent_alerts()
        since = NotificationLook.objects.unscanned_since()
        clock.move_to(clock.now + HOUR)
        sent_alerts(("staging",))
        assert since <= NotificationLook.objects.unscanned_since() < since + 60 * SECOND


class TestPings:
    def test_each_environment_sends_its_fleet_ping(self, use_environment):
        with webhook_server() as hook:
            for name in BOTH * 2:
                use_environment(name, PING_URL=f"{hook.url}/{name}")
                ping_fleet(get_config())
        assert [path.rpartition("/")[2] for path in hook.paths] == list(BOTH)

    @pytest.mark.parametrize(("name", "count"), [("staging", 0), ("production", 1)])
    def test_only_its_environment_reports_a_lost_run_or_follows_a_task(
        self, use_environment, name, count
    ):
        schedule = daily("a", "*")
        lost = make_finished_run(schedule, "lost", environment="production")
        make_past_run(schedule, "running", node=None, environment="production")
        with webhook_server() as hook:
            use_environment(name, PING_SCHEDULES={"a": hook.url})
            pinger = RunPinger(config=get_config(), clock=Clock())
            pinger.interrupted([lost.pk])
            pinger.flush(60)
        assert len(hook.paths) == count
        assert _awaiting(current_environment()).queryset.count() == count
