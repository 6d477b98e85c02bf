"""Common schedules, typed key by key into the form with its live preview."""

from datetime import UTC, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Page, expect

from distcron_app.models import Schedule
from tests.browser.conftest import SignIn
from tests.factories import make_run, make_schedule
from tests.integration.admin.schedule_pages import url

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def page(sign_in: SignIn) -> Page:
    opened = sign_in(locale="en-US").new_page()
    opened.goto("/admin/distcron/schedule/add/?name=Ledger&job=tests.ledger")
    return opened


def choose(page: Page, repeats: str, *boxes: str, at: str = "0900A") -> None:
    page.get_by_role("radio", name=repeats).check()
    for name in boxes:
        page.get_by_role("checkbox", name=name, exact=True).check()
    page.locator("#id_plain_at").press_sequentially(at)


def save(page: Page, words: str) -> Schedule:
    """Save the form once its preview says ``words``, and open it again."""
    expect(page.locator(".distcron-words")).to_contain_text(words)
    page.press("#id_name", "Enter")
    expect(page.locator(".messagelist .success")).to_be_visible()
    expect(page.locator("#result_list")).to_contain_text(words)
    schedule = Schedule.objects.get()
    page.goto(url(schedule))
    return schedule


def test_weekdays_at_two_times(page: Page) -> None:
    choose(page, "Weekly", "Mon", "Tue", "Wed", "Thu", "Fri", at="0830A")
    page.get_by_role("button", name="Add another time").click()
    page.keyboard.type("0515P")
    schedule = save(page, "At 08:30 and 17:15, Monday to Friday")
    assert schedule.cron == "30 8 * * mon-fri\n15 17 * * mon-fri"
    page.get_by_role("button", name="Remove this time").click()
    assert save(page, "At 08:30, Monday to Friday").cron == "30 8 * * mon-fri"


def test_a_second_time_is_refused_for_every_few_days(page: Page) -> None:
    choose(page, "Daily")
    page.get_by_role("button", name="Add another time").click()
    page.keyboard.type("0515P")
    page.select_option("#id_days_frequency", "few")
    page.fill("#id_calendar_every", "3")
    page.fill("#id_calendar_date", "2090-01-01")
    page.press("#id_name", "Enter")
    expect(page.locator(".field-plain_also_at .errorlist")).to_contain_text("one time of day")
    page.get_by_role("button", name="Remove this time").click()
    assert save(page, "3 days").calendar_time == time(9)


def test_an_end_date_fits_on_a_narrow_schedule_page(page: Page) -> None:
    schedule = make_schedule(ends_at=datetime(2090, 6, 28, tzinfo=UTC))
    page.set_viewport_size({"width": 360, "height": 780})
    page.goto(schedule.get_absolute_url())
    assert page.evaluate("document.documentElement.scrollWidth") == 360


def test_the_times_of_another_year_fit_on_a_narrow_run_page(page: Page) -> None:
    at = datetime(2020, 12, 28, 10, 0, 6, tzinfo=UTC)
    run = make_run(due_at=at, claimed_at=at, started_at=at, finished_at=at)
    page.set_viewport_size({"width": 360, "height": 780})
    page.goto(run.get_absolute_url())
    page.get_by_text("Timing and claim details").click()
    steps = page.locator(".dc-steps dd")
    assert set(steps.evaluate_all("all => all.map(x => x.scrollWidth - x.clientWidth)")) == {0}


def test_a_suggested_fix_fills_in_all_times(page: Page) -> None:
    page.get_by_role("radio", name="Cron expression").check()
    page.fill("#id_cron", "0 9,12,17 31 * *")
    page.get_by_role("button", name="Last day of the month").click()
    assert save(page, "on the last day").cron == "0 9,12,17 L * *"


def test_three_days_before_the_end_of_the_month(page: Page) -> None:
    choose(page, "Monthly")
    page.select_option("#id_plain_on", label="Days before the end of the month")
    page.get_by_label("Days before the end").press_sequentially("3")
    schedule = save(page, "At 09:00, 3 days before the last day of the month")
    assert {(at + timedelta(days=4)).day for at in schedule.upcoming(12)} == {1}
    expect(page.get_by_label("Days before the end")).to_have_value("3")


def test_every_90_minutes_from_a_later_day_and_then_in_office_hours(page: Page) -> None:
    first = datetime.now(UTC).date() + timedelta(days=2)
    page.get_by_role("radio", name="Seconds to hours").check()
    page.locator("#id_interval_seconds").press_sequentially("90")
    page.locator("#id_interval_anchor").press_sequentially(f"{first:%m/%d/%Y}")
    schedule = save(page, "Every 90 minutes")
    assert schedule.next_run_at == datetime.combine(first, time(), ZoneInfo(schedule.timezone))
    page.select_option("#id_interval_frequency", label="At certain hours or days")
    save(page, "Every 90 minutes from 09:00 to 16:30, Monday to Friday")
    page.fill("#id_interval_seconds", "20")
    page.locator("#id_period_until").press_sequentially("0500P")
    save(page, "Every 20 minutes from 09:00 to 17:00, Monday to Friday")


def test_mondays_in_new_york_until_a_date(page: Page) -> None:
    choose(page, "Weekly", "Mon", at="1130P")
    page.fill("#id_timezone", "America/New_York")
    page.get_by_label("Ends").select_option(label="On a date")
    page.get_by_label("End date").press_sequentially("03/01/2094")
    schedule = save(page, "At 23:30 every Monday, until 1 March 2094")
    last = datetime(2094, 3, 1, 23, 30, tzinfo=ZoneInfo("America/New_York"))
    assert (schedule.first_after(last - timedelta(days=1)), schedule.first_after(last)) == (
        last,
        None,
    )
    page.get_by_label("Ends").select_option(label="After a number of runs")
    page.get_by_label("Maximum runs").press_sequentially("5")
    assert save(page, "every Monday, at most 5 runs").ends_at is None


def test_first_monday_of_each_quarter_with_four_arguments(page: Page) -> None:
    for name, keys in {"region": "west", "since": "03/01/2027", "batch": "50", "full": " "}.items():
        page.get_by_label(name, exact=True).press_sequentially(keys)
    choose(page, "Monthly")
    page.select_option("#id_months_frequency", label="Every quarter: Jan, Apr, Jul, Oct")
    page.select_option("#id_plain_on", "weekday")
    schedule = save(page, "first Monday of the month, in January, April, July and October")
    assert schedule.arguments == {
        "region": "west",
        "since": "2027-03-01",
        "batch": 50,
        "full": True,
    }


def test_the_1st_and_15th_then_a_new_time_and_holidays(page: Page) -> None:
    choose(page, "Monthly", "1", "15")
    save(page, "At 09:00 on the 1st and 15th")
    page.locator("#id_plain_at").press_sequentially("1030A")
    expect(page.locator(".distcron-words")).to_contain_text("10:30")
    with page.expect_popup() as opened:
        page.click("#add_id_calendar")
    opened.value.fill("#id_name", "Days off")
    for name in ("Thu", "Fri", "Sat", "Sun"):
        opened.value.get_by_role("checkbox", name=name).check()
    opened.value.click("[name=_save]", no_wait_after=True)
    expect(page.locator(".distcron-skipped").first).to_be_visible()
    assert save(page, "At 10:30 on the 1st and 15th").calendar.name == "Days off"


def test_once_needs_no_seconds_and_names_its_zone_once(page: Page) -> None:
    page.get_by_role("radio", name="Once", exact=True).check()
    page.fill("#id_timezone", "Asia/Tokyo")
    page.locator("#id_run_at").press_sequentially("03/01/2090")
    page.locator("[name=run_at_time]").press_sequentially("0900A")
    words = "Once at 09:00 on 1 March 2090 (Asia/Tokyo)"
    expect(page.locator(".distcron-words")).to_contain_text(f"{words} Next run")
    assert save(page, words).run_at == datetime(2090, 3, 1, tzinfo=UTC)


def test_three_retries_five_minutes_apart(page: Page) -> None:
    choose(page, "Daily")
    page.get_by_text("Retries and timeout").click()
    page.get_by_label("Maximum attempts").fill("4")
    page.get_by_label("Retry backoff").select_option(label="fixed delay")
    page.fill("#id_backoff_delays", "300")
    expect(page.get_by_text("3 times, after 0 to 5 min each time")).to_be_visible()
    page.get_by_label("Retry jitter").select_option(label="no jitter")
    expect(page.get_by_text("3 times, after 5 min each time")).to_be_visible()
    assert save(page, "At 09:00").backoff_jitter == "none"


def test_the_picker_says_how_to_list_a_missing_command(page: Page) -> None:
    page.fill("#id_job", "rebuild_search_index")
    page.press("#id_job", "Enter")
    expect(page.locator(".dc-search").get_by_role("status")).to_contain_text("MANAGEMENT_COMMANDS")


def test_editing_after_duplicate_changes_the_copy(page: Page) -> None:
    original = make_schedule("acme")
    page.goto(original.get_absolute_url())
    page.get_by_label("More actions for Acme").click()
    page.get_by_role("link", name="Duplicate").click()
    page.get_by_role("button", name="Duplicate").click()
    page.fill("#id_name", "Globex")
    page.press("#id_name", "Enter")
    expect(page.get_by_role("link", name="Resume")).to_be_visible()
    names = dict(Schedule.objects.values_list("key", "name"))
    assert names == {"acme": original.name, "acme-copy": "Globex"}
