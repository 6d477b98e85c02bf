"""Tasks that look ahead, in a small and in a large project."""

from datetime import timedelta

import pytest
from django.utils import timezone
from playwright.sync_api import Page, expect

from distcron_app.clock import utc_now
from distcron_app.models import Schedule
from tests.browser.conftest import SignIn

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _afternoon(settings) -> None:
    """Put the project in a time zone where it is about 14:00, so that the night lies ahead."""
    hours_ahead = (14 - utc_now().hour + 12) % 24 - 12
    settings.TIME_ZONE = f"Etc/GMT{-hours_ahead:+d}"


@pytest.fixture
def page(sign_in: SignIn, shops: int) -> Page:
    return sign_in(java_script_enabled=False).new_page()


def show(page: Page, since: str, until: str) -> None:
    page.get_by_label("From", exact=True).fill(since)
    page.get_by_label("Until", exact=True).fill(until)
    page.get_by_role("button", name="Show", exact=True).click()


def test_see_what_runs_tonight(page: Page, shops: int) -> None:
    exports = (shops - 4) // 2
    agenda = page.locator("#agenda")
    names = agenda.locator("li .dc-name")

    page.goto("/cron/")
    page.locator("main").get_by_role("link", name="Forecast").click()
    page.get_by_role("link", name="Tonight").click()

    expect(agenda.get_by_role("heading")).to_contain_text(
        f"{exports + 4:,} runs of {exports + 3:,} schedules"
    )
    if shops > 10:
        expect(names).to_have_text(["project.demo.heartbeat"])
        names.click()
        expect(names).to_have_count(50)
    expect(agenda.locator("li").first).to_contain_text("Export for Shop")
    show(page, "00:00", "06:00")
    expect(names).to_have_text(["Sync stock", "Bank import", "Billing clean up", "Sync stock"])


def test_a_bar_lists_its_runs(page: Page) -> None:
    page.goto("/cron/forecast/")

    page.locator(".dc-loads a", has_text="03:30").click()

    expect(page.locator("#agenda li .dc-name")).to_have_text(["Billing clean up"])


def test_skip_tomorrows_run(page: Page) -> None:
    tomorrow = timezone.localtime(Schedule.objects.get(key="bank-import").next_run_at)
    day_after = f"{tomorrow + timedelta(days=1):%a %-d %b}"

    page.goto("/cron/forecast/")
    show(page, "01:00", "04:00")
    page.locator("#agenda").get_by_role("link", name="Bank import").click()
    page.get_by_role("link", name="Pause…").click()
    page.get_by_label("Reason").fill("The bank is closed")
    page.get_by_label("Until").fill(f"{tomorrow:%Y-%m-%d}")
    page.get_by_label("Time of day").fill("03:00")
    page.get_by_role("button", name="Pause").click()

    expect(page.locator("#next-run")).to_contain_text(day_after)
    expect(page.locator(".dc-list--times li").first).to_contain_text(day_after)
    page.goto("/cron/forecast/?since=01:00&until=04:00")
    expect(page.locator("#agenda li .dc-name")).to_have_text(["Billing clean up"])
    show(page, f"{tomorrow + timedelta(days=1):%Y-%m-%d} 01:00", "04:00")
    expect(page.locator("#agenda li .dc-name")).to_have_text(["Bank import", "Billing clean up"])
