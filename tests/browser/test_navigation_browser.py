"""Common paths through the dashboard, in Chromium."""

from typing import Any

import pytest
from playwright.sync_api import Page, expect

pytestmark = pytest.mark.django_db(transaction=True)


def test_traceback_is_within_two_clicks_of_the_overview(page: Page, rows: dict[str, Any]) -> None:
    failed = rows["failed"]
    page.goto("/cron/")
    page.get_by_role("link", name=f"{failed.schedule_name} #{failed.pk}", exact=True).click()
    expect(page.locator("#traceback")).to_be_in_viewport()
    expect(page.locator("#traceback")).to_contain_text("in send_summary")


def test_search_finds_runs_by_error_text_on_mobile(page: Page, rows: dict[str, Any]) -> None:
    page.set_viewport_size({"width": 360, "height": 800})
    page.goto("/cron/nodes/")
    page.get_by_role("searchbox").fill("SERVER IS BUSY")
    page.keyboard.press("Enter")
    results = page.locator(".dc-table--runs tbody th a")
    expect(results).to_have_attribute("href", rows["failed"].get_absolute_url())

    # On the run list, the box is among the filters.
    page.get_by_role("searchbox").fill("no such error")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="Remove filter Search: no such error")).to_be_visible()
    expect(results).to_have_count(0)


def test_saving_returns_to_the_schedule_page(page: Page, rows: dict[str, Any]) -> None:
    url = rows["paused"].get_absolute_url()
    page.goto(url)
    page.get_by_role("link", name="Edit", exact=True).click()
    page.locator("#id_name").fill("Renamed")
    page.get_by_role("button", name="Save", exact=True).first.click()
    expect(page).to_have_url(url)
    expect(page.locator("h1")).to_have_text("Renamed")
