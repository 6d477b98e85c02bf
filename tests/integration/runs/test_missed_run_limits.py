"""Catching up on missed runs, together with the grace period, holidays and a schedule's end."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app import every, job, schedules
from distcron_app.models import Calendar, CalendarEntry
from distcron_app.testing import frozen_clock, run_due
from tests.code import Code

START = datetime(2090, 1, 2, 23, 41, tzinfo=UTC)
MINUTE = timedelta(minutes=1)


@pytest.fixture(autouse=True)
def clock(db, monkeypatch):
    Code(monkeypatch)
    job(name="poll")(lambda: None)
    with frozen_clock(START) as frozen:
        yield frozen


def add(**options):
    schedules.create_or_update("poll", "poll", every(5, "minutes"), **options)


def run_after(minutes):
    return [f"{run.scheduled_time:%H:%M}" for run in run_due(minutes * MINUTE, only="poll")]


@pytest.mark.parametrize("misfire", ["run_all", "skip"])
def test_the_window_does_not_apply_within_the_grace_period(misfire):
    add(misfire=misfire, misfire_grace_seconds=400)
    assert run_after(15) == ["23:50", "23:55"]


def test_expired_runs_leave_room_under_the_run_limit():
    add(misfire="run_all", catchup_window_seconds=900, start_deadline_seconds=120, max_runs=2)
    assert run_after(15) == ["23:55"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"ends_at": START + 10 * MINUTE}, ["23:50"]),
        ({"calendar": "Holidays"}, ["23:55"]),
        ({"max_runs": 1}, []),
    ],
)
def test_a_resume_catches_up_on_the_latest_time_that_would_have_run(clock, options, expected):
    calendar = Calendar.objects.create(name="Holidays", timezone="UTC")
    holiday = START.date() + timedelta(days=1)
    CalendarEntry.objects.create(calendar=calendar, first=holiday, last=holiday)
    add(**options)
    run_after(4)
    schedules.pause("poll", reason="outage")
    clock.move_to(31 * MINUTE)
    schedules.resume("poll", missed="latest")
    assert run_after(0) == expected


def test_the_deadline_of_a_waiting_run_counts_from_the_end_of_its_jitter():
    # This key delays each run by 438 s, so 23:50 has until 00:00:18.
    jitter = {"spread_seconds": 600, "spread_key": "other", "start_deadline_seconds": 180}
    add(misfire="run_all", catchup_window_seconds=900, **jitter)
    assert run_after(13) == ["23:45", "23:50"]
