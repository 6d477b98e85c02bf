"""A holiday is a date in the schedule's time zone, unless the calendar names another."""

from datetime import UTC, date, datetime, timedelta
from importlib import import_module
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection
from django.db.models import QuerySet

from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Calendar, Schedule
from distcron_app.operations.edits import plan_zone_move
from distcron_app.queries.monitoring.schedule_summary import summarize_schedules
from distcron_app.queries.scheduling.forecast import read_planned_runs
from distcron_app.queries.scheduling.schedules import calendar_warnings, next_effective_run
from distcron_app.transfer.documents import export_document, plan_calendars
from tests.factories import make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import Member

pytestmark = pytest.mark.django_db

# 06:00 in Jakarta on the holiday, 17 August. In UTC, it is still the 16th.
MORNING = datetime(2047, 8, 16, 23, tzinfo=UTC)
DAY = timedelta(days=1)


def holidays(**values):
    calendar = Calendar.objects.create(name="Holidays", **values)
    calendar.entries.create(first=date(2047, 8, 17), last=date(2047, 8, 17))
    return calendar


def mornings(calendar, **values):
    values = {"cron": "0 6 * * *", "timezone": "Asia/Jakarta", "starts_at": MORNING} | values
    return make_schedule(calendar=calendar, **values)


@pytest.mark.parametrize(
    ("values", "first_run"), [({}, MORNING + DAY), ({"timezone": "UTC"}, MORNING)]
)
def test_predictions_agree_on_the_skipped_day(values, first_run):
    schedule = mornings(holidays(**values))
    (planned,) = read_planned_runs(MORNING - DAY)

    assert next_effective_run(schedule) == first_run
    assert list(planned.due_times(MORNING, MORNING + 2 * DAY)) == [first_run]
    assert bool(calendar_warnings(schedule, MORNING - 90 * DAY)) is bool(values)


def test_a_run_moves_from_the_schedules_own_holiday():
    schedule = mornings(holidays(), cron="0 6 17 8 *", calendar_action="next")

    assert schedule.next_run_at == MORNING + DAY


@pytest.mark.every_database
def test_one_calendar_serves_two_zones_at_the_same_instant():
    calendar = holidays()
    mornings(calendar)
    mornings(calendar, cron="0 23 * * *", timezone="UTC")

    upcoming = summarize_schedules(MORNING - DAY, 10).upcoming

    assert [(each.at, each.timezone) for each in upcoming] == [
        (MORNING, "UTC"),
        (MORNING + DAY, "Asia/Jakarta"),
    ]


@pytest.mark.usefixtures("frozen_clock")
def test_a_node_skips_by_the_date_of_each_schedule():
    # These zones are 25 hours apart, so their dates always differ.
    calendar = Calendar.objects.create(name="Holidays")
    zones = ("Pacific/Kiritimati", "Pacific/Pago_Pago")
    east, west = (due_schedule(timezone=zone) for zone in zones)
    today = (east.next_run_at + timedelta(hours=14)).date()
    calendar.entries.create(first=today, last=today)
    for each in (east, west):
        QuerySet(Schedule).filter(pk=each.pk).update(calendar=calendar)

    claimed = Member(MemoryLockBackend()).tick().claimed

    assert [(run.schedule_key, run.reason) for run in claimed.skipped] == [(east.key, "calendar")]
    assert len(claimed.runs) == 1


def test_the_preview_of_a_zone_change_leaves_out_holidays():
    move = plan_zone_move(mornings(holidays()), "UTC", MORNING - DAY)

    assert (move.before, move.after) == (MORNING + DAY, datetime(2047, 8, 18, 6, tzinfo=UTC))


@pytest.mark.parametrize("zone", ["", "UTC"])
def test_an_export_keeps_the_calendars_zone(zone):
    document = export_document([mornings(holidays(timezone=zone))], with_secrets=False)

    (plan,) = plan_calendars(document)

    assert (plan.calendar.timezone, plan.differences) == (zone, [])


def test_reversing_the_migration_gives_a_calendar_the_projects_zone(settings):
    holidays()
    migration = import_module("distcron_app.migrations.0043_calendar_zone")

    migration.fill_blank_zones(apps, SimpleNamespace(connection=connection))

    assert Calendar.objects.get().timezone == settings.TIME_ZONE
