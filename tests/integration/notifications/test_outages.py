"""One outage of many schedules gives few emails and chat messages, and leaves nobody out."""

from datetime import timedelta

import pytest
from django.core import mail

from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import FailureKey, Notification
from distcron_app.notifications.outbox import deliver
from distcron_app.operations import actions
from tests.alert_services import Discord, PagerDuty
from tests.factories import make_schedule
from tests.integration.notifications.incidents import check, mark_invalid, repair
from tests.integration.notifications.scans import make_finished_run, scan_now
from tests.receivers import webhook_server

pytestmark = pytest.mark.django_db

JOB = "project.demo.heartbeat"


@pytest.fixture(autouse=True)
def _notify(settings):
    settings.DISTCRON = settings.DISTCRON | {
        "NOTIFY": ["ops@example.com"],
        "SITE_URL": "https://cron.example.com",
    }


@pytest.fixture
def subjects_after(frozen_clock):
    """Return a function that lets minutes pass, and returns the subjects of the new emails."""

    def wait(minutes=0):
        sent = len(mail.outbox)
        scan_now()
        deliver(get_config())
        frozen_clock.advance(minutes * 60)
        deliver(get_config())
        return [each.subject.removeprefix("[distcron] ") for each in mail.outbox[sent:]]

    return wait


def fail(count, **values):
    """Return new schedules, each with a failed run."""
    schedules = [make_schedule(**values) for _ in range(count)]
    for schedule in schedules:
        make_finished_run(schedule)
    return schedules


def use_channel(settings, channel):
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY_CHANNELS": {"ops": channel}, "NOTIFY": ["ops"]}


def test_an_email_has_the_count_and_examples(subjects_after):
    for seconds, name in enumerate("EDCBA", 1):
        values = {"name": name, "owner": "billing", "runbook_url": f"https://example.com/{name}"}
        make_finished_run(make_schedule(**values), ago=timedelta(seconds=seconds))

    assert subjects_after() == [f"{JOB}: 5 schedules failed"]
    assert mail.outbox[0].body.splitlines()[:-2] == [
        f"{JOB}: 5 schedules failed",
        "OSError: no route to host",
        "Schedules: A, B, C and 2 more",
        "Owner: billing",
        "Details: https://cron.example.com/cron/failures/",
        "Command: python manage.py schedulerctl failures --by-job",
    ]


def test_the_summary_is_in_the_language_of_the_settings(subjects_after, settings):
    settings.LANGUAGE_CODE = "id"
    fail(4)
    assert subjects_after() == [f"{JOB}: 4 jadwal gagal"]


def test_other_errors_and_commands_are_not_merged(subjects_after, settings):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["check", "clearsessions"]}
    for command in ("check", "clearsessions"):
        fail(4, job="distcron.management_command", arguments={"command": command})
    make_finished_run(make_schedule(name="Other"), fingerprint="KeyError in shop.read")

    (subject,) = subjects_after()

    assert set(subject.split("; ")) == {
        "manage.py check: 4 schedules failed",
        "manage.py clearsessions: 4 schedules failed",
        "Other failed",
    }


@pytest.mark.tier("ci")
def test_later_failures_follow_after_ten_minutes_and_then_hourly(subjects_after):
    fail(1, name="First")
    assert subjects_after(1) == ["First failed"]
    for _ in range(2):
        fail(2)
        assert subjects_after(4) == []
    assert subjects_after(1) == [f"{JOB}: 4 schedules failed"]
    fail(5)
    assert subjects_after(59) == []
    assert subjects_after(1) == [f"{JOB}: 5 schedules failed"]
    assert not Notification.objects.waiting().exists()


@pytest.mark.tier("ci")
def test_another_error_is_not_held_and_takes_the_held_alerts_along(subjects_after):
    fail(1)
    subjects_after(2)
    fail(4)
    assert subjects_after(2) == []
    make_finished_run(make_schedule(name="Other"), fingerprint="KeyError in shop.read")
    assert subjects_after() == [f"{JOB}: 4 schedules failed; Other failed"]


def test_a_failure_after_the_all_clear_is_not_held(subjects_after):
    (first,) = fail(1, name="First")
    subjects_after(2)
    make_finished_run(first, "succeeded")
    assert subjects_after(2) == ["First recovered"]
    fail(1, name="Second")
    assert subjects_after() == ["Second failed"]


@pytest.mark.tier("ci")
def test_each_recipient_hears_at_once_and_only_of_their_own_schedules(subjects_after):
    fail(4, name="Acme", notify="acme@example.com ops@example.com")
    subjects_after(2)
    fail(1, name="Bolt", notify="bolt@example.com ops@example.com")

    assert subjects_after(2) == ["Bolt failed"]
    subjects_after(10)

    told = sorted((each.to[0], "Acme" in each.body, "Bolt" in each.body) for each in mail.outbox)
    assert told == [
        ("acme@example.com", True, False),
        ("bolt@example.com", False, True),
        ("ops@example.com", False, True),
        ("ops@example.com", True, False),
    ]


@pytest.mark.tier("ci")
def test_an_undelivered_alert_holds_nothing_back(subjects_after):
    fail(1)
    scan_now()
    Notification.objects.update(due_at=None, tries=12, error="550 refused")
    subjects_after(2)
    fail(1, name="Second")
    assert subjects_after() == ["Second failed"]


@pytest.mark.tier("ci")
def test_recoveries_are_one_message_when_the_last_schedule_recovers(subjects_after):
    schedules = fail(4)
    subjects_after(2)
    for schedule in schedules[:3]:
        make_finished_run(schedule, "succeeded")
        assert subjects_after(2) == []
    make_finished_run(schedules[3], "succeeded")
    assert subjects_after() == [f"{JOB}: 4 schedules recovered"]


def test_a_schedule_that_keeps_failing_delays_recoveries_by_ten_minutes(subjects_after):
    first, _second = fail(2, name="First")
    subjects_after(2)
    make_finished_run(first, "succeeded")
    assert subjects_after(9) == []
    assert subjects_after(1) == ["First recovered"]


@pytest.mark.tier("ci")
def test_stalls_and_their_ends_are_summarized(frozen_clock):
    schedules = [make_schedule() for _ in range(8)]
    for schedule in schedules[:4]:
        mark_invalid(schedule)
    check()
    frozen_clock.advance(120)
    for schedule in schedules[4:]:
        mark_invalid(schedule)
    check()
    assert [each.subject for each in mail.outbox] == [f"[distcron] {JOB}: 4 schedules are invalid"]
    frozen_clock.advance(120)
    for schedule in schedules:
        repair(schedule)
    check()
    assert [each.subject for each in mail.outbox[1:]] == [
        f"[distcron] {JOB}: 4 schedules are invalid; {JOB}: 8 schedules recovered"
    ]


@pytest.mark.tier("ci")
def test_silencing_the_job_covers_held_and_later_failures_until_it_ends(subjects_after):
    error, author = FailureKey(JOB, "", "OSError in shop.send"), {"actor": "siti", "via": "cli"}
    fail(1)
    subjects_after(2)
    fail(1)
    subjects_after(2)
    until = database_now() + timedelta(days=1)
    actions.SILENCE_JOB.perform(error, until=until, reason="known", user=None, **author)
    fail(1)
    assert subjects_after(70) == []
    subjects_after()
    actions.END_JOB_SILENCE.perform(error, user=None, **author)
    fail(1, name="Later")
    assert subjects_after() == ["Later failed"]


def test_a_chat_gets_one_line_that_fits_with_names_as_plain_text(subjects_after, settings):
    with webhook_server(Discord) as server:
        use_channel(settings, server.channel)
        for _ in range(4):
            make_finished_run(make_schedule(name="@all" + "🔥" * 150), error="🔥" * 500)
        subjects_after()
    (line,) = server.texts[0].splitlines()
    assert line.startswith(f"`{JOB}`: 4 schedules failed")
    assert line.count("`@all") == 3
    assert len(line.encode("utf-16-le")) <= 2 * 2000


def test_a_webhook_gets_every_event_without_delay(subjects_after, settings):
    with webhook_server() as server:
        use_channel(settings, {"webhook": server.url})
        for _ in range(2):
            fail(4)
            subjects_after(1)
    assert [(len(post["events"]), len(post["text"].splitlines())) for post in server.posts] == [
        (4, 4),
        (4, 4),
    ]
    assert set(server.posts[0]["events"][0]) == {
        *("event", "at", "since", "alert", "key", "name", "job", "timezone", "owner", "runbook"),
        *("run", "scheduled_at", "state", "reason", "error", "attempt", "node", "node_id", "url"),
    }


def test_pagerduty_gets_a_request_for_each_schedule(subjects_after, settings):
    with webhook_server(PagerDuty) as server:
        use_channel(settings, server.channel)
        for count in (4, 1):
            fail(count)
            subjects_after(1)
    assert len({post["dedup_key"] for post in server.posts}) == 5


@pytest.mark.tier("ci")
def test_stored_rows_without_a_cause_are_neither_held_nor_merged(subjects_after):
    fail(1)
    subjects_after(2)
    fail(4)
    scan_now()
    Notification.objects.update(job_label="", cause="")
    assert subjects_after() == ["4 schedules failed"]
