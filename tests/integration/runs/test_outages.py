"""After an outage, a missed run is either made up for or reported."""

import shlex
from datetime import UTC, datetime

import pytest
from django.urls import reverse

from distcron_app import cron, every, schedules
from distcron_app.conf import get_config
from distcron_app.models import Notification, Run, Schedule
from distcron_app.models.failing import unresolved_misses
from distcron_app.notifications.messages import compose
from distcron_app.notifications.outbox import deliver
from distcron_app.testing import run_due, run_until
from distcron_app.timetable import limits
from tests.factories import make_node, make_run
from tests.integration.notifications.scans import scan_now
from tests.integration.runs.public_jobs import DAY, HOUR, MINUTE, NINE, SECOND, recording
from tests.integration.schedulerctl import ctl

MONTHLY = cron("0 9 8 * *", timezone="UTC")
HOURLY = cron("0 * * * *", timezone="UTC")
# Riga's clocks go back from 04:00 to 03:00.
FOLD = datetime(2024, 10, 27, 1, tzinfo=UTC)


@pytest.fixture(autouse=True)
def recipient(settings):
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": ["ops@example.com"]}


def alerts():
    scan_now()
    return sorted((row.facts["key"], row.event) for row in Notification.objects.all())


@pytest.mark.every_database
def test_runs_that_the_default_window_drops_alert_in_one_message(clock, mailoutbox):
    recording("monthly", MONTHLY, alert_after=3)
    recording("weekly", cron("0 9 * * mon", timezone="UTC"), misfire="run_all")
    recording("clustered", cron("0,20,40 9 * * *", timezone="UTC"))
    recording("far-deadline", MONTHLY, start_deadline_seconds=3 * 86_400)
    recording("daily")
    recording("skip", MONTHLY, misfire="skip")
    recording("window", MONTHLY, catchup_window_seconds=86_400)
    recording("deadline", MONTHLY, start_deadline_seconds=60)
    recording("paused", MONTHLY, on_resume="misfire")
    recording("old-release", None)
    schedules.pause("paused", reason="audit")
    clock.move_to(NINE + 26 * HOUR)
    make_run(
        schedules.get("old-release"), "skipped", reason="misfire", finished_at=NINE + 26 * HOUR
    )
    schedules.resume("paused")
    run_due()

    dropped = ["clustered", "far-deadline", "monthly", "weekly"]
    assert Run.objects.filter(reason="misfire").count() == 10
    assert alerts() == [(key, "failed") for key in dropped]
    assert sorted(run.schedule.key for run in unresolved_misses(Run)) == dropped
    deliver(get_config())
    assert len(mailoutbox) == 1


def test_overview_offers_to_run_the_latest_missed_time(clock, admin_user, client):
    seen = recording("monthly", MONTHLY)
    clock.move_to(NINE + 33 * DAY)
    run_due()
    alerts()
    make_node()
    client.force_login(admin_user)
    missed = Run.objects.get()
    url = f"{reverse('distcron:run_now', args=[missed.schedule_id])}?like={missed.pk}"
    page = client.get(reverse("distcron:overview"))
    assert url in page.text
    assert [row[:2] for row in page.context["overview"].missed] == [(missed, NINE + 31 * DAY)]
    assert "2 scheduled times, until Thu 08 Feb" in ctl("show", str(missed.pk)).out
    assert not page.context["overview"].health.failing

    form = client.get(url).context["form"]
    client.post(url, {field.name: field.value() or "" for field in form})
    clock.move_to(MINUTE)
    run_due()
    assert [ctx.scheduled_at for ctx in seen] == [NINE + 31 * DAY]
    assert not unresolved_misses(Run)
    assert alerts() == [("monthly", "failed"), ("monthly", "recovered")]


def backfill_as_advised(mailoutbox):
    scan_now()
    deliver(get_config())
    command = mailoutbox[-1].body.partition("Command: python manage.py schedulerctl ")[2]
    assert ctl(*shlex.split(command.splitlines()[0])).code == 0
    run_until(SECOND)


@pytest.mark.every_database
def test_run_all_alerts_until_the_dropped_times_are_backfilled(clock, mailoutbox):
    seen = recording("sync", HOURLY, misfire="run_all", alert_after=3)
    clock.move_to(NINE + 5 * HOUR + MINUTE)
    run_due()
    clock.move_to(SECOND)
    assert alerts() == alerts() == [("sync", "failed")]
    assert len(seen) == len(unresolved_misses(Run)) == 1
    message = compose(list(Notification.objects.all()), get_config())
    for text in (message.text, message.chat):
        assert "2024-01-08 09:00:00+00:00 to 2024-01-08 13:00:00+00:00" in text
        assert "schedulerctl backfill sync" in text

    backfill_as_advised(mailoutbox)
    assert sorted(ctx.scheduled_at.hour for ctx in seen) == [9, 10, 11, 12, 13, 14]
    assert alerts() == [("sync", "failed"), ("sync", "recovered")]
    assert not unresolved_misses(Run)


@pytest.mark.parametrize(
    ("key", "when", "back_at", "count"),
    [
        ("-x", HOURLY, NINE + 2 * HOUR + MINUTE, 3),
        ("it's late", every(3600, start=NINE + SECOND / 2), NINE + 2 * HOUR + MINUTE, 3),
        ("folded", cron("30 * * * *", timezone="Europe/Riga"), FOLD + HOUR + 31 * MINUTE, 4),
    ],
)
def test_the_advised_backfill_has_exactly_the_dropped_times(
    clock, mailoutbox, key, when, back_at, count
):
    clock.move_to(max(clock.now, back_at - count * HOUR))
    seen = recording("sync", when, misfire="run_all")
    Schedule.objects.update(key=key)
    clock.move_to(back_at)
    run_due()
    backfill_as_advised(mailoutbox)
    assert len(seen) == len({ctx.scheduled_at for ctx in seen}) == count


def test_the_advised_backfill_is_within_the_limit(clock, mailoutbox, monkeypatch):
    monkeypatch.setattr(limits, "MAX_BACKFILL", 2)
    seen = recording("sync", HOURLY, misfire="run_all")
    clock.move_to(NINE + 5 * HOUR + MINUTE)
    run_due()
    backfill_as_advised(mailoutbox)
    assert [ctx.scheduled_at.hour for ctx in seen] == [14, 9, 10]
    assert "first 2 times" in mailoutbox[0].body


def test_dropped_times_and_failures_do_not_hide_each_other(clock):
    recording("sync", HOURLY, misfire="run_all", failures=9)
    for hours in (2, 5):
        clock.move_to(NINE + hours * HOUR + MINUTE)
        run_due()
        Run.objects.filter(state="failed", finished_at=clock.now).update(
            finished_at=clock.now + SECOND
        )
        clock.move_to(2 * SECOND)
        scan_now()
    facts = [row.facts for row in Notification.objects.order_by("at")]
    assert [each.get("first_at", each["state"]) for each in facts] == [
        *("2024-01-08T09:00:00+00:00", "failed", "2024-01-08T12:00:00+00:00")
    ]


def test_run_all_does_not_alert_for_times_that_a_chosen_option_drops(clock):
    recording("window", HOURLY, misfire="run_all", catchup_window_seconds=3600)
    recording("limit", HOURLY, misfire="run_all", catchup_max=1)
    recording("deadline", HOURLY, misfire="run_all", start_deadline_seconds=600)
    recording("paused", HOURLY, misfire="run_all", on_resume="misfire")
    schedules.pause("paused", reason="audit")
    clock.move_to(NINE + 5 * HOUR + MINUTE)
    schedules.resume("paused")
    run_due()
    assert alerts() == [("paused", "failed")]


def test_pause_acknowledges_a_missed_run(clock):
    recording("monthly", MONTHLY)
    clock.move_to(NINE + 2 * DAY)
    run_due()
    assert unresolved_misses(Run)
    schedules.pause("monthly", reason="not needed")
    schedules.resume("monthly")
    assert not unresolved_misses(Run)


@pytest.mark.every_database
@pytest.mark.parametrize("missed", [1, 3])
def test_catch_up_waits_for_a_busy_schedule(clock, missed):
    options = {"misfire": "run_all", "catchup_window_seconds": 86_400}
    seen = recording("sync", HOURLY, **options)
    back_at = NINE + (missed - 1) * HOUR + 10 * MINUTE
    retry = {"attempt": 1, "reason": "retry", "due_at": back_at + MINUTE}
    make_run(schedules.get("sync"), "queued", scheduled_at=NINE - HOUR, **retry)
    clock.move_to(back_at)
    run_until(back_at + 2 * MINUTE)
    assert [ctx.scheduled_at for ctx in seen] == [NINE + n * HOUR for n in range(-1, missed)]
