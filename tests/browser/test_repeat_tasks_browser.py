"""Schedules that are entered without cron syntax, in a small and in a large project."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Page, expect

from distcron_app.models import Calendar, Schedule
from tests.browser.conftest import SignIn

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def page(sign_in: SignIn, shops: int) -> Page:
    """Return a page without JavaScript, which no task needs."""
    return sign_in(java_script_enabled=False).new_page()


def open_add_form(page: Page, repeats: str) -> None:
    page.goto("/admin/distcron/schedule/")
    page.get_by_role("link", name="Add schedule").last.click()
    page.fill("#id_name", "Payroll")
    page.select_option("#id_job", "project.demo.heartbeat")
    page.get_by_role("radio", name=repeats).check()


def save_and_list_runs(page: Page) -> list[str]:
    """Save the form, and return the first runs of 2051 in local time."""
    page.locator(".submit-row [name=_save]").click()
    expect(page.locator(".success")).to_be_visible()
    schedule = Schedule.objects.get(key="payroll")
    start, end = (datetime(year, 1, 1, tzinfo=UTC) for year in (2051, 2052))
    times = schedule.timetable().between(start, end, limit=4)
    return [f"{at.astimezone(ZoneInfo(schedule.timezone)):%a %d %b %H:%M}" for at in times]


def test_every_other_friday(page: Page) -> None:
    open_add_form(page, "Weekly")
    page.get_by_role("combobox", name="Frequency").select_option(label="Every 2 or more weeks")
    page.get_by_label("Starting on").fill("2051-01-01")
    page.get_by_role("checkbox", name="Fri", exact=True).check()
    page.fill("#id_plain_at", "17:00")
    days = ["06 Jan", "20 Jan", "03 Feb", "17 Feb"]
    assert save_and_list_runs(page) == [f"Fri {day} 17:00" for day in days]


def test_last_working_day_of_the_month(page: Page) -> None:
    holidays = Calendar.objects.create(name="Holidays", weekdays="6,7")
    holidays.entries.create(first="2051-03-31", last="2051-03-31")
    open_add_form(page, "Monthly")
    page.select_option("#id_plain_on", label="The last working day")
    page.fill("#id_plain_at", "18:00")
    page.select_option("#id_calendar", label="Holidays")
    days = ["Tue 31 Jan", "Tue 28 Feb", "Thu 30 Mar", "Fri 28 Apr"]
    assert save_and_list_runs(page) == [f"{day} 18:00" for day in days]


def test_more_times_and_dates_without_a_time(page: Page) -> None:
    open_add_form(page, "Daily")
    page.fill("#id_plain_at", "08:30")
    page.get_by_label("Also at").fill("17:15")
    page.get_by_role("button", name="Add another time").click()
    page.get_by_label("Also at").nth(1).fill("12:00")
    page.get_by_label("Ends").select_option(label="On a date")
    page.get_by_label("End date").press_sequentially("03/01/2090")
    page.locator("#id_starts_at").press_sequentially("03/01/2090")
    save_and_list_runs(page)
    schedule = Schedule.objects.get(key="payroll")
    runs = [
        f"{at.astimezone(ZoneInfo(schedule.timezone)):%d %b %H:%M}" for at in schedule.upcoming(9)
    ]
    assert runs == ["01 Mar 08:30", "01 Mar 12:00", "01 Mar 17:15"]
