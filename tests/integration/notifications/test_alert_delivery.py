"""Alerts and pings reach loopback servers, whatever those respond."""

import re
from contextlib import ExitStack
from datetime import timedelta

import pytest
from django.utils.http import http_date

from distcron_app.clock import Clock
from distcron_app.conf import get_config, setting_errors
from distcron_app.database.instants import database_now
from distcron_app.models import Notification, NotificationLook, Schedule
from distcron_app.notifications import outbox
from distcron_app.notifications.messages import compose
from distcron_app.notifications.pings import RunPinger, ping_fleet
from tests.alert_services import Discord, PagerDuty, Teams, Telegram
from tests.factories import make_schedule
from tests.integration.notifications.incidents import check, mark_invalid, repair
from tests.integration.notifications.scans import SECOND, make_finished_run, scan_now
from tests.integration.schedulerctl import ctl
from tests.messages import has_terms
from tests.receivers import WebhookServer, mail_server, webhook_server

pytestmark = pytest.mark.django_db


@pytest.fixture
def serve(settings):
    """Return a function that starts a service and makes it the only channel."""

    def start(kind=WebhookServer):
        server = stack.enter_context(webhook_server(kind))
        configure(settings, getattr(server, "channel", {"webhook": server.url}))
        return server

    with ExitStack() as stack:
        yield start


def configure(settings, channel):
    settings.DISTCRON = settings.DISTCRON | {
        "NOTIFY_CHANNELS": {"ops": channel},
        "NOTIFY": ["ops"],
        "NOTIFY_GATHER_SECONDS": 0,
    }


def deliver():
    scan_now()
    outbox.deliver(get_config())


def retry():
    Notification.objects.waiting().update(due_at=database_now() - SECOND)
    outbox.deliver(get_config())


def test_only_the_refused_address_is_retried(settings):
    configure(settings, {"mail": ["ops@example.com", "oncall@example.com"]})
    with mail_server() as server:
        for name, value in server.settings.items():
            setattr(settings, name, value)
        server.busy = {"oncall@example.com"}
        make_finished_run(make_schedule(name="First"), ago=2 * SECOND)
        deliver()
        retry()
        assert Notification.objects.get().error == "oncall@example.com: 450 mailbox busy"
        server.busy = set()
        make_finished_run(make_schedule(name="Second"))
        scan_now()
        retry()
    assert [(each["To"], each["Subject"].split()[1]) for each in server.messages] == [
        ("ops@example.com", "First"),
        ("oncall@example.com", "First"),
        ("ops@example.com", "Second"),
        ("oncall@example.com", "Second"),
    ]
    assert not Notification.objects.waiting().exists()


def test_message_ids_differ_between_installations_and_after_a_restore(serve, settings):
    serve()
    make_finished_run(make_schedule())
    scan_now()
    row = Notification.objects.get()
    ids = {compose([row], get_config()).id for _ in range(2)}
    settings.SECRET_KEY = "another installation"
    ids.add(compose([row], get_config()).id)
    row.at += SECOND
    ids.add(compose([row], get_config()).id)
    assert len(ids) == 3


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("status", "state"), [(200, "sent"), (500, "put_off")])
@pytest.mark.parametrize(
    "body",
    ["ok".encode("utf-16"), b"ok\0\x1b[2J", bytes(range(256)), b"[" * 9000, b"null", b""],
    ids=["utf-16", "nul", "binary", "nested", "json", "empty"],
)
def test_any_response_body_is_recorded(serve, body, status, state):
    server = serve()
    server.status, server.answer = status, body
    make_finished_run(make_schedule())
    deliver()
    row = Notification.objects.get()
    assert row.state == state
    assert (row.answer or row.error).startswith(f"HTTP {status}")
    assert (row.answer or row.error).isprintable()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("header", "body", "seconds"),
    [
        ("600", b"", 600),
        ("", b'{"ok": false, "parameters": {"retry_after": 600}}', 600),
        ("", b'{"retry_after": 64.5}', 64.5),
        ("9" * 30, b"", 86_400),
        *((header, b"", 30) for header in ("1", "-5", "nan", "soon", http_date(0))),
    ],
)
def test_retry_after_sets_the_next_attempt(serve, header, body, seconds):
    server = serve()
    server.status, server.retry_after, server.answer = 429, header, body
    make_finished_run(make_schedule())
    before = database_now()
    deliver()
    assert before <= Notification.objects.get().due_at - seconds * SECOND <= database_now()


def test_a_retry_after_date_also_holds_back_later_alerts(serve):
    server = serve()
    until = database_now() + timedelta(hours=2)
    server.status, server.retry_after = 503, http_date(until.timestamp() + 2)
    for _ in range(2):
        make_finished_run(make_schedule())
        deliver()
    assert len(server.posts) == 1
    assert Notification.objects.filter(due_at__gte=until).count() == 2


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (Discord, "`@all '<b>` failed · `[a](b) & 5%`"),
        (Telegram, "<code>@all `&lt;b&gt;</code> failed · <code>[a](b) &amp; 5%</code>"),
        (Teams, "@all `<b> failed · [a](b) & 5%"),
        (PagerDuty, "[distcron] @all `<b> failed · [a](b) & 5%"),
    ],
)
def test_names_and_errors_stay_plain_text(serve, service, expected):
    server = serve(service)
    make_finished_run(make_schedule(name="@all `<b>"), error="[a](b)\n& 5%")
    deliver()
    assert server.texts == [expected]
    assert ctl("test-notify", "ops").code == 0


def test_discord_confirms_delivery_and_disables_mentions(serve):
    server = serve(Discord)
    ctl("test-notify")
    assert server.paths[0].endswith("?wait=true")
    assert server.posts[0]["allowed_mentions"] == {"parse": []}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("service", [Discord, Telegram, Teams])
def test_a_digest_fits_the_size_limit_and_counts_the_rest(serve, service):
    server = serve(service)
    for number in range(20):
        make_finished_run(
            make_schedule(name="請" * 200), error="🔥" * 500, fingerprint=f"Error{number}"
        )
    deliver()
    *shown, last = server.texts[0].splitlines()
    assert last == f"And {20 - len(shown)} more."


class TestPagerDuty:
    def test_a_renamed_schedule_resolves_without_asking_for_recoveries(self, serve):
        server = serve(PagerDuty)
        schedule = make_schedule(notify_on="failed lost")
        make_finished_run(schedule, ago=4 * SECOND)
        make_finished_run(schedule, "lost", ago=3 * SECOND)
        make_finished_run(make_schedule(key="other"))
        deliver()
        assert len(server.open_alerts) == 2
        Schedule.objects.filter(pk=schedule.pk).update(key="renamed")
        make_finished_run(schedule, "succeeded")
        deliver()
        assert [each["custom_details"]["key"] for each in server.open_alerts.values()] == ["other"]

    @pytest.mark.tier("ci")
    def test_a_stall_resolves_separately_from_a_failure(self, serve):
        server = serve(PagerDuty)
        schedule = make_schedule(notify_on="failed")
        make_finished_run(schedule)
        deliver()
        mark_invalid(schedule)
        check()
        assert [each["class"] for each in server.open_alerts.values()] == ["failed", "invalid"]
        repair(schedule)
        check()
        assert [each["class"] for each in server.open_alerts.values()] == ["failed"]

    def test_a_resolve_does_not_overtake_its_trigger(self, serve):
        server = serve(PagerDuty)
        server.status = 500
        schedule = make_finished_run(make_schedule(), ago=3 * SECOND).schedule
        deliver()
        server.status = 200
        make_finished_run(schedule, "succeeded")
        deliver()
        retry()
        assert [each["event_action"] for each in server.posts] == ["trigger", "trigger", "resolve"]

    def test_an_alert_older_than_the_retention_period_still_resolves(self, serve):
        server = serve(PagerDuty)
        schedule = make_finished_run(make_schedule(), ago=3 * SECOND).schedule
        deliver()
        Notification.objects.update(planned_at=database_now() - timedelta(days=31))
        assert outbox.prune_notifications() == 0
        make_finished_run(schedule, "succeeded")
        deliver()
        assert (server.open_alerts, outbox.prune_notifications()) == ({}, 1)

    @pytest.mark.tier("ci")
    def test_a_rate_limited_backlog_is_delivered_in_full(self, serve):
        server = serve(PagerDuty)
        for _ in range(14):
            make_finished_run(make_schedule())
        scan_now()
        for _ in range(14):
            server.quota = 1
            retry()
        assert len(server.open_alerts) == len(server.texts) == 14

    def test_a_test_message_leaves_no_alert_open(self, serve):
        server = serve(PagerDuty)
        assert ctl("test-notify").code == 0
        assert (len(server.texts), server.open_alerts) == (1, {})

    def test_an_echoed_key_is_hidden(self, serve):
        server = serve(PagerDuty)
        server.status, server.answer = 400, f"bad key {server.KEY}".encode()
        assert ctl("test-notify", "--json").data["messages"][0]["error"] == "HTTP 400: bad key …"


@pytest.mark.every_database
def test_the_cluster_pings_once_per_interval_and_after_a_clock_step(serve, settings):
    server = serve()
    settings.DISTCRON = settings.DISTCRON | {"PING_URL": server.url, "PING_SECONDS": 3600}
    for count, hours in enumerate((-2, 2, 0), start=1):
        ping_fleet(get_config())
        ping_fleet(get_config())
        assert server.paths == ["/hooks/T0P53CRET"] * count
        NotificationLook.objects.update(pinged_at=database_now() + timedelta(hours=hours))


@pytest.mark.parametrize("answer", ["OK", "OK (not found)", "OK (rate limited)\n"])
def test_a_ping_that_the_monitor_ignores_is_logged(serve, settings, caplog, answer):
    server = serve()
    server.answer = answer.encode()
    settings.DISTCRON = settings.DISTCRON | {"PING_URL": server.url}

    ping_fleet(get_config())

    failure = f"ping_failed check=fleet error=HTTP 200: {answer.strip()}"
    assert (failure in caplog.text, len(server.paths)) == (answer != "OK", 1)


def test_run_pings_are_retried_in_order_and_keep_the_url_out_of_the_log(serve, settings, caplog):
    class Flaky(WebhookServer):
        def respond(self, path, document):
            return (503, 200, 404)[len(self.paths)], path.encode()

    server = serve(Flaky)
    settings.DISTCRON = settings.DISTCRON | {
        "PING_SCHEDULES": {"invoices": f"{server.url}/?create=1"}
    }
    pinger = RunPinger(config=get_config(), clock=Clock())
    pinger.started("other", 1)
    pinger.started("invoices", 2)
    pinger.finished("invoices", 2, "cancelled")
    pinger.flush(60)
    assert [path.partition("&rid=")[0] for path in server.paths] == [
        f"/hooks/T0P53CRET/{signal}?create=1" for signal in ("start", "start", "fail")
    ]
    assert "ping_failed check=invoices error=HTTP 404" in caplog.text
    assert "T0P53CRET" not in caplog.text


def channel(**options):
    return {"NOTIFY_CHANNELS": {"ops": {"webhook": "https://example.com/T0P53CRET", **options}}}


@pytest.mark.parametrize(
    ("given", "named"),
    [
        (channel(format="pagerduty"), "ops.routing_key"),
        (channel(format="telegram", chat_id=""), "ops.chat_id"),
        (channel(routing_key="T0P53CRET"), ("ops.routing_key", "only", "'pagerduty'")),
        ({"PING_URL": "example.com/T0P53CRET"}, "PING_URL"),
        ({"PING_SCHEDULES": {"invoices": "T0P53CRET"}}, "PING_SCHEDULES.invoices"),
        ({"PING_SCHEDULES": {"https://example.com/T0P53CRET": "invoices"}}, "schedule keys"),
    ],
)
def test_a_wrong_setting_is_named_without_its_secret(given, named):
    (problem,) = setting_errors(given)
    assert has_terms(str(problem), named)
    assert "T0P53CRET" not in str(problem)


class TestEmailOrder:
    """The last email about a schedule has its latest event, even if an earlier one is retried."""

    @pytest.fixture
    def server(self, settings):
        configure(settings, {"mail": ["ops@example.com", "oncall@example.com"]})
        with mail_server() as server:
            for name, value in server.settings.items():
                setattr(settings, name, value)
            yield server

    @staticmethod
    def events(server, address="oncall@example.com"):
        texts = [each.get_content() for each in server.messages if each["To"] == address]
        return re.findall(r"^Invoices (failed|recovered)", "\n".join(texts), re.MULTILINE)

    @staticmethod
    def fail():
        schedule = make_finished_run(make_schedule(name="Invoices"), ago=4 * SECOND).schedule
        deliver()
        return schedule

    @pytest.mark.parametrize("busy", [["oncall"], ["ops", "oncall"]])
    def test_a_retried_failure_does_not_follow_its_recovery(self, server, busy):
        server.busy = {f"{name}@example.com" for name in busy}
        schedule = self.fail()
        server.busy = set()
        make_finished_run(make_schedule(name="Other"), ago=4.5 * SECOND)
        make_finished_run(schedule, "succeeded")
        deliver()
        retry()
        assert self.events(server) == ["failed", "recovered"]
        assert self.events(server, "ops@example.com") == ["failed", "recovered"]

    def test_a_retried_recovery_does_not_follow_the_next_failure(self, server):
        schedule = self.fail()
        server.refusal = "451 try again later"
        make_finished_run(schedule, "succeeded", ago=3 * SECOND)
        deliver()
        server.refusal = ""
        make_finished_run(schedule)
        deliver()
        retry()
        assert self.events(server) == ["failed", "recovered", "failed"]

    def test_a_refused_address_delays_no_other_and_loses_no_try(self, server):
        server.busy = {"oncall@example.com"}
        make_finished_run(self.fail(), "succeeded")
        deliver()
        assert self.events(server, "ops@example.com") == ["failed", "recovered"]
        assert [row.tries for row in Notification.objects.waiting()] == [1, 1]

    def test_a_recovery_waits_for_a_failure_that_another_node_is_sending(self, server):
        server.refusal = "451 try again later"
        schedule = self.fail()
        server.refusal = ""
        Notification.objects.update(token="reserved")
        make_finished_run(schedule, "succeeded")
        deliver()
        assert server.messages == []
        retry()
        assert self.events(server) == ["failed", "recovered"]
