"""Everyday tasks from start to finish, in a small and in a large project."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from distcron_app.models import Schedule
from tests.browser.conftest import SignIn

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def page(sign_in: SignIn, shops: int) -> Page:
    """Return a page without JavaScript, which no task needs."""
    assert Schedule.objects.count() == shops
    return sign_in(java_script_enabled=False).new_page()


def paused_keys() -> set[str]:
    return set(Schedule.objects.filter(state="paused").values_list("key", flat=True))


def test_pause_a_customers_schedules_in_the_dashboard(page: Page) -> None:
    page.goto("/cron/schedules/")
    page.get_by_label("Search", exact=True).fill("customer-42")
    page.keyboard.press("Enter")
    page.wait_for_url("**q=customer-42*")
    page.get_by_role("link", name="customer-42", exact=True).first.click()
    page.get_by_label("All 2 matching schedules").check()
    page.get_by_role("button", name="Pause…").click()
    page.get_by_label("Reason").fill("Unpaid invoice")
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_text("2 schedules were paused.")).to_be_visible()
    assert paused_keys() == {"digest-42", "export-42"}
