"""``alert_after`` holds an alert back until several runs in a row have failed."""

import json
from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import cron, every, schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Notification, Run, Schedule
from distcron_app.notifications import scanner, streaks
from distcron_app.notifications.events import find_events
from distcron_app.notifications.messages import compose
from distcron_app.operations.reverts import revert_change
from distcron_app.operations.tokens import create_token
from distcron_app.testing import run_due
from tests.factories import make_run, make_schedule, make_user
from tests.integration.admin.form_data import inputs
from tests.integration.notifications.scans import SECOND, make_finished_run
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

MANUAL = {"trigger": "manual", "scheduled_at": None}
RUNS = {
    "fail": {},
    "ok": {"state": "succeeded"},
    "lost": {"state": "lost", "reason": "node_died"},
    "timeout": {"reason": "timeout"},
    "chained": {"trigger": "chain", "scheduled_at": None},
    "skip": {"state": "skipped", "reason": "calendar"},
    "cancel": {"state": "cancelled"},
    "manual-fail": MANUAL,
    "manual-ok": MANUAL | {"state": "succeeded"},
}


@pytest.fixture
def play(settings, frozen_clock):
    """Return a function that takes some steps, scans, and returns the new events."""
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": ["ops@example.com"]}
    scanner.open_cursor()
    seen = []
    actions = {
        "pause": lambda schedule: schedules.pause(schedule.key, reason="test"),
        "resume": lambda schedule: schedules.resume(schedule.key),
        "delete": lambda _: Schedule.objects.all().delete(),
        "finish": lambda _: Schedule.objects.update(state="exhausted", next_run_at=None),
        "queue": lambda schedule: make_run(schedule=schedule, state="queued"),
        "day": lambda _: frozen_clock.advance(86_400),
    }

    def play(schedule, steps=""):
        for step in steps.split():
            frozen_clock.advance(2)
            if step in RUNS:
                make_finished_run(schedule, **RUNS[step])
            else:
                actions[step](schedule)
        frozen_clock.advance(5)
        scanner.scan(get_config())
        new = dict(Notification.objects.exclude(pk__in=seen).values_list("pk", "event"))
        seen.extend(new)
        return " ".join(sorted(new.values())) or "-"

    return play


# A comma is a scan.
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("fail, fail, fail, fail, ok", "-, -, failed, -, recovered"),
        ("fail fail, ok, fail fail, ok", "-, -, -, -"),
        ("fail fail ok fail fail", "-"),
        ("fail fail fail ok, ", "failed, recovered"),
        ("fail fail fail ok fail, ok", "failed, recovered"),
        ("fail fail fail, ok, fail, ok", "failed, recovered, -, -"),
        ("fail day, fail day, fail", "-, -, failed"),
        ("fail fail fail, day fail", "failed, failed"),
        ("timeout chained, lost", "-, lost"),
        ("fail skip cancel manual-fail fail, manual-ok, fail", "-, -, failed"),
        ("fail fail pause, resume fail fail, fail", "-, -, failed"),
        ("fail fail fail pause", "failed"),
        ("pause fail", "failed"),
        ("finish fail, ", "failed, -"),
        ("fail finish queue", "-"),
        ("fail, finish ok", "-, -"),
        ("fail day, finish skip, ", "-, failed, -"),
        ("fail manual-ok day, finish skip", "-, -"),
        ("delete fail", "failed"),
        ("fail ok delete", "-"),
    ],
)
def test_histories(play, steps, expected):
    schedule = make_schedule(alert_after=3)
    assert [play(schedule, each) for each in steps.split(",")] == expected.split(", ")


def test_the_concurrent_run_that_ends_last_completes_the_count(play):
    schedule = make_schedule(alert_after=3, overlap="allow")
    slow = make_run(schedule=schedule, state="queued")
    assert play(schedule, "fail fail day") == "-"
    Run.objects.filter(pk=slow.pk).update(state="failed", finished_at=database_now())
    assert play(schedule) == "failed"


def test_recovery_does_not_call_the_alert_the_first_failure(play):
    schedule = make_schedule(alert_after=3)
    assert [play(schedule, "fail fail fail"), play(schedule, "ok")] == ["failed", "recovered"]
    text = compose([Notification.objects.get(event="recovered")], get_config()).text
    assert "First alert: " in text
    assert "First failure" not in text


def test_a_missed_one_off_alerts(play):
    at = database_now() + timedelta(hours=1)
    schedule = make_schedule(kind="once", cron="", run_at=at, alert_after=3)
    make_finished_run(schedule, "skipped", reason="misfire")
    assert play(schedule) == "failed"


def test_pruning_cannot_hold_the_alert_back_for_good(play):
    schedule = make_schedule(alert_after=5, keep_failed=2)
    assert [play(schedule, "fail"), play(schedule, "fail")] == ["-", "failed"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"max_attempts": 3, "backoff_delays": "0"}, "-"),
        ({"max_runs": 2}, "failed"),
        ({"auto_pause_after": 2}, "failed paused"),
        ({"auto_pause_after": 2, "auto_pause_minutes": 5, "notify_on": "failed"}, "failed"),
    ],
)
def test_two_failures_on_a_node(play, frozen_clock, options, expected):
    timing = every(1, "hours", start=database_now() + timedelta(hours=1), alert_after=3, **options)
    schedules.create_or_update("poll", "tests.fail", timing)
    events = []
    for _run in range(2):
        frozen_clock.advance(3600)
        run_due()
        events.append(play(None))
    assert Run.objects.filter(state="failed").count() == 2
    assert events == ["-", expected]


@pytest.mark.every_database
def test_schedules_are_counted_apart_and_read_together(play, monkeypatch):
    def add_and_search(prefix):
        for limit in (1, 2, 3):
            schedule = make_schedule(f"{prefix}{limit}", alert_after=limit)
            make_finished_run(schedule, ago=2 * SECOND)
            make_finished_run(schedule)
        now = database_now()
        with CaptureQueriesContext(connection) as queries:
            find_events(get_config(), now - 9 * SECOND, now)
        return len(queries)

    assert add_and_search("a") == add_and_search("b")
    monkeypatch.setattr(streaks, "_SCHEDULES_PER_QUERY", 3)
    play(None)
    assert {each.facts["key"] for each in Notification.objects.all()} == {"a1", "a2", "b1", "b2"}


@pytest.mark.parametrize("value", [0, -1, 101, None, "", "many"])
def test_an_invalid_limit_is_refused(value):
    with pytest.raises(ValidationError, match="alert_after"):
        schedules.create_or_update("poll", "tests.fail", cron("* * * * *"), alert_after=value)
    schedule = make_schedule()
    schedule.alert_after = value
    with pytest.raises(ValidationError, match="alert_after"):
        schedule.full_clean()


@pytest.mark.parametrize("value", [-1, 2**63])
def test_an_error_names_the_range(admin_client, value):
    page = f"/admin/distcron/schedule/{make_schedule('poll').pk}/change/"
    with pytest.raises(ValidationError, match="from 1 to 100"):
        schedules.update("poll", alert_after=value)
    assert "from 1 to 100" in ctl("edit", "poll", "--set", f"alert_after={value}").error
    assert "from 1 to 100" in admin_client.post(page, {"alert_after": value}).text


def test_the_interfaces_read_and_write_it(admin_client, tmp_path):
    def exported():
        return json.loads(ctl("export", "--json").out)["schedules"][0].get("alert_after")

    schedule = make_schedule("poll", notify="ops@example.com")
    assert exported() is None  # Earlier releases refuse an unknown field.
    ctl("edit", "poll", "--set", "alert_after=2")
    assert exported() == 2
    document = tmp_path / "schedules.json"
    document.write_text(ctl("export", "--json").out)

    _token, text = create_token(make_user(is_superuser=True), "t", actor="a", via="cli")
    headers = {"Authorization": f"Bearer {text}"}
    url = "/cron/api/schedules/poll"
    admin_client.patch(url, {"alert_after": 3}, "application/json", headers=headers)
    assert "after 3 failures in a row" in admin_client.get(schedule.get_absolute_url()).text

    page = f"/admin/distcron/schedule/{schedule.pk}/change/"
    for posted, expected in (({}, 3), ({"alert_after": "4"}, 4), ({"alert_after": ""}, None)):
        data = inputs(admin_client.get(page).text)
        del data["alert_after"]
        assert admin_client.post(page, data | posted).status_code == 302
        assert exported() == expected

    schedule, entry = Schedule.objects.get(), AuditEntry.objects.latest("pk")
    revert_change(schedule, entry, actor="a", via="cli")
    assert exported() == 4
    Schedule.objects.all().delete()
    ctl("import", str(document), "--yes")
    assert exported() == 2
