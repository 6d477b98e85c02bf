"""Alert detection, recipients, content and delivery."""

import copy
import hashlib
import hmac
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.core import mail
from django.db import OperationalError, connection
from django.test import Client
from django.test.utils import CaptureQueriesContext

from distcron_app.checks.doctor.notifications import check_notifications
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import Notification, NotificationLook, Run, Schedule
from distcron_app.notifications.node_alerts import NodeAlert
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import scan
from distcron_app.operations.pauses import pause
from distcron_app.operations.silences import silence_failure
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.views.cache import clear_caches
from tests.factories import make_node, make_schedule
from tests.integration.concurrency import at_once
from tests.integration.notifications.scans import SECOND, make_finished_run, scan_now
from tests.integration.queries.plans import plan_of
from tests.integration.schedulerctl import ctl
from tests.messages import has_terms
from tests.receivers import MailServer, WebhookServer, mail_server, webhook_server
from tests.services import wait_for

pytestmark = pytest.mark.django_db

OPS = {"ops": {"mail": ["ops@example.com"]}}
HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def notify(settings: Any) -> Any:
    """Notify "ops" of every event; return a function that changes the settings."""

    def change(**keys: Any) -> None:
        settings.DISTCRON = {**settings.DISTCRON, **keys}

    change(
        NOTIFY_CHANNELS=OPS,
        NOTIFY=["ops"],
        SITE_URL="https://cron.example.com",
        NOTIFY_GATHER_SECONDS=0,
    )
    return change


def notified() -> list[tuple[str, str]]:
    rows = Notification.objects.order_by("pk").values_list("event", "recipient")
    return [(event, recipient) for event, recipient in rows]


class TestEventDetection:
    def test_a_failure_is_reported_once_and_so_is_the_next_success(self) -> None:
        schedule = make_schedule()
        make_finished_run(schedule, ago=3 * SECOND)
        scan_now()
        scan_now()
        assert notified() == [("failed", "ops")]
        make_finished_run(schedule, "succeeded", ago=2 * SECOND)
        scan_now()
        scan_now()
        assert notified() == [("failed", "ops"), ("recovered", "ops")]

    def test_a_continuing_failure_sends_a_reminder(self) -> None:
        schedule = make_schedule()
        first = make_finished_run(schedule, ago=10 * SECOND)
        scan_now()
        make_finished_run(schedule, ago=5 * SECOND)
        scan_now()
        assert len(notified()) == 1
        Notification.objects.update(at=database_now() - 13 * HOUR)
        make_finished_run(schedule)
        scan_now()
        assert notified() == [("failed", "ops")] * 2
        since = Notification.objects.order_by("-pk")[0].facts["since"]
        assert datetime.fromisoformat(since) < first.finished_at - 12 * HOUR

    def test_a_failure_in_the_middle_of_a_trouble_is_not_reported_after_its_end(self) -> None:
        schedule = make_schedule()
        make_finished_run(schedule, ago=10 * SECOND)
        scan_now()
        make_finished_run(schedule, ago=8 * SECOND)
        make_finished_run(schedule, "succeeded", ago=6 * SECOND)
        scan_now()
        scan_now()
        assert notified() == [("failed", "ops"), ("recovered", "ops")]

    @pytest.mark.tier("ci")
    def test_a_flapping_schedule_does_not_flood(self) -> None:
        schedule = make_schedule()
        for step in range(20, 0, -1):
            make_finished_run(schedule, "failed" if step % 2 else "succeeded", ago=step * SECOND)
            scan_now()
        events = [event for event, _recipient in notified()]
        assert events == ["failed", "recovered"] * 2 + ["failed"]

    def test_a_lost_run_is_reported_although_the_schedule_fails_already(self) -> None:
        schedule = make_schedule()
        make_finished_run(schedule, ago=3 * SECOND)
        scan_now()
        make_finished_run(schedule, "lost", reason="node_died")
        scan_now()
        assert [event for event, _recipient in notified()] == ["failed", "lost"]

    def test_an_attempt_that_is_followed_by_another_is_not_reported(self) -> None:
        run = make_finished_run(make_schedule(), "queued", reason="retry", finished_at=None)
        scan_now()
        assert notified() == []
        assert run.attempt == 1

    def test_manual_runs_do_not_alert(self) -> None:
        make_finished_run(make_schedule(), trigger="manual")
        scan_now()
        assert notified() == []

    def test_a_silenced_failure_is_not_reported_and_another_one_is(self) -> None:
        schedule = make_schedule()
        silence_failure(
            schedule,
            "OSError in shop.send",
            until=database_now() + HOUR,
            reason="vendor outage",
            actor="siti",
            via="cli",
        )
        make_finished_run(schedule, ago=5 * SECOND)
        scan_now()
        assert notified() == []
        make_finished_run(schedule, fingerprint="ValueError in shop.send", ago=2 * SECOND)
        make_finished_run(schedule)
        scan_now()
        assert notified() == [("failed", "ops")]

    def test_a_pause_after_failures_is_reported_and_one_by_a_user_is_not(self) -> None:
        schedule = make_schedule(auto_pause_after=1, notify_on="paused")
        make_finished_run(schedule)
        sweeper = Sweeper(config=get_config(), clock=Clock())
        assert sweeper.sweep(uuid.uuid4(), (), 0.0).paused == (schedule.key,)
        pause([make_schedule()], reason="move", actor="siti", via="cli")
        scan_now()
        scan_now()
        assert notified() == [("paused", "ops")]
        assert "no route to host" in Notification.objects.get().facts["error"]

    def test_skipped_and_late_runs_are_reported_if_subscribed(self) -> None:
        make_finished_run(make_schedule(), "skipped", reason="misfire")
        asks = make_schedule(notify_on="late")
        make_finished_run(asks, "skipped", reason="overlap")
        make_finished_run(asks, "skipped", reason="paused", ago=2 * SECOND)
        slow = make_schedule(notify_on="failed late")
        make_finished_run(slow, "succeeded", due_at=database_now() - 2 * HOUR)
        make_finished_run(make_schedule(notify_on="late"), "succeeded")
        scan_now()
        make_finished_run(asks, "skipped", reason="overlap", ago=SECOND / 2)
        scan_now()
        rows = Notification.objects.order_by("schedule").values_list("schedule", "event")
        assert list(rows) == [(asks.pk, "late"), (slow.pk, "late")]

    def test_events_before_recipients_were_set_do_not_alert(self) -> None:
        make_finished_run(make_schedule(), ago=HOUR)
        scan(get_config())
        assert notified() == []

    def test_a_failure_while_no_node_ran_for_hours_is_reported_when_one_does(self) -> None:
        scan(get_config())
        NotificationLook.objects.update(until=database_now() - 8 * HOUR)
        make_finished_run(make_schedule(), ago=8 * HOUR - SECOND)
        scan(get_config())
        assert notified() == [("failed", "ops")]


class TestRecipients:
    def test_a_schedule_names_its_own(self) -> None:
        make_finished_run(make_schedule(notify="siti@example.com, budi@example.com"))
        make_finished_run(make_schedule(notify="nobody"))
        scan_now()
        assert notified() == [("failed", "siti@example.com"), ("failed", "budi@example.com")]

    def test_an_address_that_a_channel_reaches_is_reported_once(self) -> None:
        make_finished_run(make_schedule(notify="ops ops@example.com"))
        scan_now()
        assert notified() == [("failed", "ops")]

    def test_addresses_work_without_any_setting(self, notify: Any) -> None:
        notify(NOTIFY_CHANNELS={}, NOTIFY=[])
        make_finished_run(make_schedule())
        make_finished_run(make_schedule(notify="siti@example.com"))
        scan_now()
        assert notified() == [("failed", "siti@example.com")]

    def test_a_schedule_selects_its_events(self) -> None:
        make_finished_run(make_schedule(notify_on="lost"))
        make_finished_run(make_schedule(notify_on="lost"), "lost")
        scan_now()
        assert notified() == [("lost", "ops")]


class TestMessage:
    def message(self) -> mail.EmailMessage:
        deliver(get_config())
        (message,) = mail.outbox
        return message

    def test_it_has_the_error_time_node_link_and_command(self) -> None:
        schedule = make_schedule(
            name="Invoices", owner="finance", runbook_url="https://wiki.example.com/invoices"
        )
        run = make_finished_run(
            schedule,
            scheduled_at=datetime(2026, 3, 1, 19, 0, tzinfo=UTC),
            attempt=3,
            node=make_node(name="web-2"),
        )
        scan_now()
        message = self.message()
        assert (message.subject, message.to) == ("[distcron] Invoices failed", ["ops@example.com"])
        *lines, footer = message.body.splitlines()
        assert has_terms(footer, ("reminders", "12 hours"))
        assert lines == [
            "Invoices failed",
            "OSError: no route to host",
            "Scheduled time: Mon 02 Mar 2026 02:00 WIB",
            "Attempts: 3",
            f"Node: web-2 {str(run.node_id)[:8]}",
            "Owner: finance",
            "Runbook: https://wiki.example.com/invoices",
            f"Details: https://cron.example.com/cron/runs/{run.pk}/",
            f"Command: python manage.py schedulerctl tail {run.pk}",
            "",
        ]

    def test_it_is_in_the_language_of_the_settings(self, settings: Any) -> None:
        settings.LANGUAGE_CODE = "id"
        make_finished_run(make_schedule(name="Faktur"))
        scan_now()
        assert self.message().subject == "[distcron] Faktur gagal"

    def test_a_name_with_line_ends_cannot_write_a_header(self) -> None:
        make_finished_run(make_schedule(name="Invoices\nBcc: all@example.com"))
        scan_now()
        assert self.message().subject == "[distcron] Invoices Bcc: all@example.com failed"

    def test_the_environment_stands_in_front(self, notify: Any) -> None:
        notify(ENVIRONMENT="PROD")
        make_finished_run(make_schedule(name="Invoices"))
        scan_now()
        assert self.message().subject == "[PROD] Invoices failed"

    @pytest.mark.tier("ci")
    def test_many_failures_at_once_are_one_message_for_each_recipient(self) -> None:
        for number in range(60):
            make_finished_run(make_schedule(name=f"Job {number}"), fingerprint=f"Error{number}")
        make_finished_run(make_schedule(name="Import"), "lost")
        scan_now()
        message = self.message()
        assert message.subject == "[distcron] 60 schedules failed, 1 schedule lost a run"
        assert "And 11 more. https://cron.example.com/cron/failures/" in message.body

    def test_a_few_are_named_in_the_subject(self) -> None:
        for name in ("Invoices", "Import"):
            make_finished_run(make_schedule(name=name))
        scan_now()
        assert self.message().subject == "[distcron] Invoices failed; Import failed"

    def test_events_soon_after_a_message_are_batched(self, notify: Any) -> None:
        notify(NOTIFY_GATHER_SECONDS=60)
        make_finished_run(make_schedule())
        scan_now()
        for _ in range(3):
            make_finished_run(make_schedule())
            scan_now()
        first, *others = Notification.objects.order_by("pk")
        assert {each.due_at for each in others} == {first.due_at + 60 * SECOND}
        deliver(get_config())
        assert len(mail.outbox) == 1


@pytest.fixture
def smtp(settings: Any) -> Iterator[MailServer]:
    with mail_server() as server:
        for name, value in server.settings.items():
            setattr(settings, name, value)
        yield server


@pytest.fixture
def hook(notify: Any) -> Iterator[WebhookServer]:
    with webhook_server() as server:
        notify(NOTIFY_CHANNELS={"chat": {"webhook": server.url}}, NOTIFY=["chat"])
        yield server


def deliver_now() -> Notification:
    """Retry the deferred delivery immediately, and return the only notification."""
    Notification.objects.waiting().update(due_at=database_now() - SECOND)
    deliver(get_config())
    return Notification.objects.get()


class TestMail:
    def test_it_arrives(self, smtp: MailServer) -> None:
        make_finished_run(make_schedule(name="Invoices"))
        scan_now()
        row = deliver_now()
        assert (row.due_at, row.error, row.tries) == (None, "", 1)
        assert row.sent_at is not None
        (message,) = smtp.messages
        assert message["Subject"] == "[distcron] Invoices failed"
        assert smtp.recipients == ["ops@example.com"]

    @pytest.mark.tier("ci")
    @pytest.mark.usefixtures("frozen_clock")
    def test_a_refusal_is_retried_until_it_is_given_up(
        self, smtp: MailServer, caplog: pytest.LogCaptureFixture
    ) -> None:
        smtp.refusal = "450 mailbox busy"
        make_finished_run(make_schedule())
        scan_now()
        pauses = []
        for _ in range(12):
            row = deliver_now()
            assert row.error == "ops@example.com: 450 mailbox busy"
            pauses.append((row.due_at - database_now()).total_seconds() if row.due_at else None)
        assert pauses[:3] == pytest.approx([30, 60, 120], abs=5)
        assert pauses[-1] is None
        assert "notification_given_up recipient=ops" in caplog.text
        assert Notification.objects.given_up().count() == 1

    def test_a_second_try_has_the_id_of_the_first(self, smtp: MailServer) -> None:
        make_finished_run(make_schedule())
        scan_now()
        deliver_now()
        Notification.objects.update(sent_at=None, due_at=database_now() - SECOND)
        deliver_now()
        first, second = smtp.messages
        assert first["Message-ID"] == second["Message-ID"]


class TestWebhook:
    def test_it_gets_the_text_and_the_facts(self, hook: WebhookServer) -> None:
        run = make_finished_run(make_schedule(name="Invoices", key="invoices"))
        scan_now()
        deliver_now()
        (post,) = hook.posts
        url = f"https://cron.example.com/cron/runs/{run.pk}/"
        assert post["text"] == f"Invoices failed · `OSError: no route to host` · {url}"
        (event,) = post["events"]
        assert event["event"] == "failed"
        assert (event["key"], event["run"], event["url"]) == ("invoices", run.pk, url)

    def test_a_chat_gets_plain_text_without_markup(self, hook: WebhookServer, notify: Any) -> None:
        notify(NOTIFY_CHANNELS={"chat": {"webhook": hook.url, "format": "chat"}})
        make_finished_run(
            make_schedule(name="<!channel> A&B"), error="`@all` <https://evil.example|click>"
        )
        scan_now()
        deliver_now()
        (post,) = hook.posts
        assert post.keys() == {"text"}
        assert post["text"].startswith(
            "`&lt;!channel&gt; A&amp;B` failed · `'@all' &lt;https://evil.example|click&gt;` · "
        )

    def test_it_is_signed_if_a_secret_is_set(self, hook: WebhookServer, notify: Any) -> None:
        notify(NOTIFY_CHANNELS={"chat": {"webhook": hook.url, "secret": "s3cret"}})
        make_finished_run(make_schedule())
        scan_now()
        deliver_now()
        at, given = hook.headers[0]["X-Distcron-Signature"].split(",")
        signed = f"{at.removeprefix('t=')}.".encode() + hook.bodies[0]
        assert given == "v1=" + hmac.new(b"s3cret", signed, hashlib.sha256).hexdigest()

    def test_the_response_is_stored_without_the_url(self, hook: WebhookServer) -> None:
        hook.answer = b"queued for hooks/T0P53CRET"
        make_finished_run(make_schedule())
        scan_now()
        assert deliver_now().answer == "HTTP 200: queued for …"

    def test_a_refusal_reports_the_cause_without_the_url(self, hook: WebhookServer) -> None:
        hook.status, hook.answer = 404, b"no such hook: hooks/T0P53CRET"
        make_finished_run(make_schedule())
        scan_now()
        assert deliver_now().error == "HTTP 404: no such hook: …"

    def test_a_redirect_is_not_a_delivery(self, hook: WebhookServer) -> None:
        hook.status, hook.location = 302, hook.url
        make_finished_run(make_schedule())
        scan_now()
        row = deliver_now()
        assert row.sent_at is None
        assert row.error.startswith("HTTP 302")

    def test_a_connection_error_is_reported_without_the_url(self, notify: Any) -> None:
        notify(
            NOTIFY_CHANNELS={"chat": {"webhook": "http://127.0.0.1:9/hooks/T0P53CRET"}},
            NOTIFY=["chat"],
        )
        make_finished_run(make_schedule())
        scan_now()
        error = deliver_now().error
        assert "refused" in error
        assert "T0P53CRET" not in error


def test_without_recipients_there_is_one_query_per_minute(notify: Any) -> None:
    notify(NOTIFY_CHANNELS={}, NOTIFY=[])
    make_schedule()
    notifier = Notifier(config=get_config(), clock=Clock())
    with CaptureQueriesContext(connection) as asked:
        for _ in range(5):
            notifier.poll()
    assert len(asked) == 1


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_recent_failures_are_found_by_index() -> None:
    old = make_finished_run(make_schedule(), ago=1000 * HOUR, scheduled_at=None)
    copies = [copy.copy(old) for _ in range(2000)]
    for each in copies:
        each.pk = None
    Run.objects.bulk_create(copies)
    recent = Run.objects.filter(state__in=Run.BROKEN_STATES, finished_at__gte=database_now())
    # SQLite uses no partial index for parameters.
    assert connection.vendor == "sqlite" or "distcron_run_broken" in plan_of(recent)


@pytest.mark.django_db(transaction=True)
class TestNodes:
    """Several nodes at once, with their scan and delivery threads."""

    def notifier(self) -> Notifier:
        return Notifier(config=get_config(), clock=Clock())

    @pytest.mark.parametrize(
        ("options", "events", "count"),
        [
            ({"format": "chat"}, ["failed"], 1),
            ({"format": "chat"}, ["lost"], 0),
            ({}, ["failed"], 0),
            ({"format": "pagerduty", "routing_key": "a" * 32}, ["failed"], 0),
        ],
    )
    def test_only_people_who_get_failures_are_warned_of_a_growing_worker(
        self, settings, options, events, count
    ):
        with webhook_server() as hook:
            channels = {"ops": {"webhook": hook.url, **options}}
            settings.DISTCRON = {
                "NOTIFY_CHANNELS": channels,
                "NOTIFY": ["ops"],
                "NOTIFY_ON": events,
            }
            alert = NodeAlert(key="growth", node="web-1", config=get_config())
            list(alert.report_growth({}, cause="worker process 7 keeps growing"))
            assert len(hook.posts) == count

    def test_a_growing_worker_is_reported_once(self, smtp: MailServer, frozen_clock: Any) -> None:
        notifier, counts = self.notifier(), []
        for smtp.refusal in ("450 busy", "", ""):
            notifier.report_growth("worker process 7 keeps growing")
            notifier.wait(30)
            counts.append(len(smtp.messages))
            frozen_clock.advance(3600)
        assert counts == [0, 1, 1]
        assert smtp.messages[0]["Subject"].endswith("keeps growing")
        assert "worker process 7" in smtp.messages[0].get_content()

    @pytest.mark.tier("ci")
    @pytest.mark.every_database
    def test_many_that_sweep_at_once_send_one_message(self, smtp: MailServer) -> None:
        for _ in range(3):
            make_finished_run(make_schedule())

        def act() -> None:
            notifier = self.notifier()
            for _ in range(5):
                notifier.poll()
                notifier.wait(30)

        at_once([act] * 4)
        assert Notification.objects.filter(sent_at__isnull=False).count() == 3
        assert len(smtp.messages) == 1

    @pytest.mark.tier("ci")
    def test_a_hung_mail_server_does_not_block_scans(self, smtp: MailServer) -> None:
        smtp.greets.clear()
        make_finished_run(make_schedule())
        scan(get_config())
        notifier = self.notifier()
        notifier.poll()
        wait_for(lambda: smtp.callers, what="the thread to call the mail server")
        NotificationLook.objects.update(until=database_now() - 5 * SECOND)
        make_finished_run(make_schedule())
        notifier.poll()
        wait_for(lambda: Notification.objects.count() == 2, what="the second failure to be seen")
        assert smtp.messages == []
        smtp.greets.set()
        notifier.wait(30)
        assert len(smtp.messages) == 1

    def test_notifications_claimed_by_a_dead_node_are_sent_by_another(
        self, smtp: MailServer
    ) -> None:
        make_finished_run(make_schedule())
        scan(get_config())
        Notification.objects.update(token="dead", due_at=database_now() + HOUR, tries=1)
        deliver(get_config())
        assert smtp.messages == []
        Notification.objects.update(due_at=database_now() - SECOND)
        deliver(get_config())
        assert len(smtp.messages) == 1

    def test_a_node_that_has_just_started_reports_failures(self) -> None:
        make_finished_run(make_schedule())
        sweeper = Sweeper(config=get_config(), clock=Clock())
        sweeper.sweep(uuid.uuid4(), (), 1.0)
        sweeper.notifier.wait(30)
        assert notified() == [("failed", "ops")]


class TestForm:
    """Recipients in the admin and the dashboard."""

    def post(self, admin_client: Client, schedule: Schedule, **typed: Any) -> str:
        path = f"/admin/distcron/schedule/{schedule.pk}/change/"
        page = admin_client.get(path)
        form = page.context["adminform"].form
        values = {name: form[name].value() for name in form.fields}
        data = {name: value for name, value in values.items() if value not in (None, "", False)}
        links = {"links-TOTAL_FORMS": 0, "links-INITIAL_FORMS": 0}
        data["seen_version"] = form.version
        return admin_client.post(path, {**data, **links, **typed}).text

    @pytest.mark.tier("ci")
    def test_recipients_and_events_are_stored(self, admin_client: Client) -> None:
        schedule = make_schedule()
        self.post(admin_client, schedule, notify="ops, a@example.com", notify_on=["lost", "late"])
        schedule.refresh_from_db()
        assert (schedule.notify, schedule.notify_on) == ("ops, a@example.com", "lost late")
        html = admin_client.get(schedule.get_absolute_url()).text
        assert "ops, a@example.com" in html
        assert f"{Notification.Event.LOST.label}, {Notification.Event.LATE.label}" in html

    @pytest.mark.tier("ci")
    def test_an_unknown_name_is_refused_with_a_suggestion(self, admin_client: Client) -> None:
        html = self.post(admin_client, make_schedule(), notify="opps")
        assert "Did you mean &#x27;ops&#x27;?" in html

    def test_a_channel_that_has_gone_keeps_no_schedule_from_running(self) -> None:
        schedule = make_schedule(notify="gone")
        Schedule.objects.update(next_run_at=None)
        Sweeper(config=get_config(), clock=Clock()).sweep(uuid.uuid4(), (), 0.0)
        schedule.refresh_from_db()
        assert schedule.state == "active"


class TestCommand:
    """``schedulerctl test-notify``, and the doctor's notification checks."""

    def test_it_sends_a_message_and_says_so(self, smtp: MailServer) -> None:
        make_schedule(key="invoices", notify="ops siti@example.com")
        answer = ctl("test-notify", "invoices")
        assert answer.code == 0, answer.error
        assert smtp.recipients == ["ops@example.com", "siti@example.com"]
        assert smtp.messages[0]["Subject"] == "[distcron] Test alert"
        assert "✔ accepted" in answer.out

    def test_without_a_name_each_channel_gets_one(self, hook: WebhookServer) -> None:
        answer = ctl("test-notify", "--json")
        assert answer.data["messages"] == [
            {"recipient": "chat", "by": "webhook", "addresses": [], "sent": True, "error": ""}
        ]
        assert hook.posts[0]["events"] == [{"event": "test"}]

    def test_a_channel_can_be_tested_without_the_database(self, hook: WebhookServer) -> None:
        def refuse(*_args: Any) -> None:
            raise OperationalError("connection refused")

        with connection.execute_wrapper(refuse):
            assert ctl("test-notify", "chat").code == 0
        assert len(hook.posts) == 1

    def test_a_refusal_exits_with_6_and_shows_the_response(self, hook: WebhookServer) -> None:
        hook.status, hook.answer = 403, b"invalid_token"
        answer = ctl("test-notify", "chat")
        assert (answer.code, "HTTP 403: invalid_token" in answer.out) == (6, True)
        assert "T0P53CRET" not in answer.out + answer.error

    @pytest.mark.parametrize("words", [["opps"], ["quiet"], []])
    def test_an_unknown_recipient_exits_with_4(self, words: list[str], notify: Any) -> None:
        make_schedule(key="quiet", notify="nobody")
        notify(NOTIFY_CHANNELS={}, NOTIFY=[])
        assert ctl("test-notify", *words).code == 4
        assert mail.outbox == []

    def test_a_slip_in_the_name_of_a_channel_is_named(self) -> None:
        answer = ctl("test-notify", "opps")
        assert (answer.code, "Did you mean ops?" in answer.error) == (4, True)

    def test_the_doctor_reports_an_unreachable_recipient_until_a_delivery_succeeds(
        self, hook: WebhookServer, notify: Any
    ) -> None:
        hook.status = 500
        make_finished_run(make_schedule())
        scan_now()
        deliver_now()
        make_schedule(key="invoices", notify="gone")
        found = check_notifications(get_config())
        assert [(each.code, each.subject) for each in found] == [
            ("notifications.unsent", "chat"),
            ("notifications.recipient", "invoices"),
        ]
        assert "HTTP 500" in found[0].text
        hook.status = 200
        deliver_now()
        assert [each.code for each in check_notifications(get_config())] == [
            "notifications.recipient"
        ]

    @pytest.mark.tier("ci")
    def test_the_overview_shows_an_unreachable_recipient_until_a_delivery_succeeds(
        self, hook: WebhookServer, admin_client: Client
    ) -> None:
        def overview() -> str:
            clear_caches()
            return admin_client.get("/cron/").text

        make_node()
        hook.status = 500
        schedule = make_schedule()
        make_finished_run(schedule, ago=2 * SECOND)
        scan_now()
        deliver_now()
        make_finished_run(schedule, "succeeded")
        Run.objects.filter(state="failed").delete()
        html = overview()
        assert "dc-health--bad" in html
        assert "1 recipient is unreachable" in html
        assert "not receiving alerts" in html
        hook.status = 200
        deliver_now()
        html = overview()
        assert 'class="dc-health"' in html
        assert "is unreachable" not in html
