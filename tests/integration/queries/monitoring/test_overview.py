"""The overview's data, and next run times that respect the holiday calendar."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app.database.instants import database_now
from distcron_app.models import Calendar, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.documents.schedules import SCHEDULE, read_schedule_statuses
from distcron_app.queries.monitoring.badges import feed
from distcron_app.queries.monitoring.overview import overview
from distcron_app.queries.scheduling.schedules import next_effective_run
from tests.factories import make_run, make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

HOLIDAY = datetime(2047, 3, 1, tzinfo=UTC)


def starting_on_a_holiday(**values):
    """Return a schedule whose calendar excludes March 1 and 2 in Jakarta (UTC+7)."""
    calendar = Calendar.objects.create(name="Holidays", timezone="Asia/Jakarta")
    calendar.entries.create(first=HOLIDAY.date(), last=HOLIDAY.date() + timedelta(days=1))
    calendar.refresh_from_db()
    defaults = {"cron": "0 9 * * *", "timezone": "UTC", "starts_at": HOLIDAY}
    return make_schedule(calendar=calendar, calendar_action="skip", **defaults | values)


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"max_runs": 1}, datetime(2047, 3, 3, 9, tzinfo=UTC)),
        ({"cron": "* * * * *"}, datetime(2047, 3, 2, 17, tzinfo=UTC)),
        ({"ends_at": HOLIDAY + timedelta(days=1)}, None),
    ],
)
def test_the_next_effective_run_is_after_the_holidays(values, expected):
    assert next_effective_run(starting_on_a_holiday(**values)) == expected


def test_json_has_both_the_next_scheduled_time_and_the_next_run():
    starting_on_a_holiday()

    data = SCHEDULE.serialize(read_schedule_statuses(Schedule.objects.all())[0])

    assert data["next_run_at"] == "2047-03-01T09:00:00Z"
    assert data["next_effective_run_at"] == "2047-03-03T09:00:00Z"


def test_the_icalendar_feed_leaves_out_holidays():
    events = feed(starting_on_a_holiday(), HOLIDAY)

    assert "DTSTART:20470301" not in events
    assert "DTSTART:20470303" in events


def test_upcoming_times_leave_out_holidays():
    starting_on_a_holiday()
    for days in (0, 2):
        make_schedule(cron="0 9 * * *", timezone="UTC", starts_at=HOLIDAY + timedelta(days=days))

    upcoming = overview(read_membership()).upcoming

    assert [(time.at.day, time.count) for time in upcoming] == [(1, 1), (3, 2)]


def test_failures_are_counted_exactly_and_paused_schedules_listed_separately():
    failing, paused = make_schedule(), make_schedule(state="paused")
    for _ in range(105):
        make_run(schedule=failing, state="failed", finished_at=database_now())

    data = overview(read_membership())

    assert data.problem_count == data.failing[0].count == 105
    assert (data.broken, data.paused) == ([], [paused])
