"""After an outage, a missed run is either made up for or reported."""

import pytest
from django.urls import reverse

from distcron_app import cron, notifications, schedules
from distcron_app.conf import get_config
from distcron_app.models import Notification, Run
from distcron_app.models.failing import unresolved_misses
from distcron_app.testing import run_due, run_until
from tests.factories import make_node, make_run
from tests.integration.notifications.scans import scan_now
from tests.integration.runs.public_jobs import DAY, HOUR, MINUTE, NINE, recording
from tests.integration.schedulerctl import ctl

MONTHLY = cron("0 9 8 * *", timezone="UTC")
HOURLY = cron("0 * * * *", timezone="UTC")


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
    notifications.deliver(get_config())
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
    assert page.context["overview"].missed == [(missed, NINE + 31 * DAY)]
    assert "2 scheduled times, until Thu 08 Feb" in ctl("show", str(missed.pk)).out
    assert not page.context["overview"].health.failing

    form = client.get(url).context["form"]
    client.post(url, {field.name: field.value() or "" for field in form})
    clock.move_to(MINUTE)
    run_due()
    assert [ctx.scheduled_at for ctx in seen] == [NINE + 31 * DAY]
    assert not unresolved_misses(Run)
    assert alerts() == [("monthly", "failed"), ("monthly", "recovered")]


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
