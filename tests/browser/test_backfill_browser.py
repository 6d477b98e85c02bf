"""The two steps of a backfill in a real Chromium, and its progress without a reload."""

from typing import Any

import pytest
from django.urls import reverse
from playwright.sync_api import Page

from distcron_app.models import Backfill, Run
from tests.browser.conftest import SignIn, inspect

pytestmark = pytest.mark.django_db(transaction=True)
NARROW = 390


@pytest.fixture
def page(sign_in: SignIn, rows: dict[str, Any]) -> Page:
    opened = sign_in(viewport={"width": NARROW, "height": 844}).new_page()
    opened.clock.install()
    return opened


def assert_readable(page: Page) -> None:
    assert inspect(page) == []


def test_a_backfill_is_counted_changed_queued_and_followed(
    page: Page, rows: dict[str, Any]
) -> None:
    schedule = rows["schedule"]
    page.goto(reverse("distcron:backfills", args=[schedule.pk]))
    assert_readable(page)
    page.get_by_role("link", name="Backfill…").first.click()
    page.get_by_label("From", exact=True).fill("2026-06-01")
    page.get_by_label("To", exact=True).fill("2026-06-03")
    page.get_by_label("Overlap").select_option("side_by_side")
    assert_readable(page)
    page.get_by_role("button", name="Preview").click()
    page.get_by_text("Step 2 of 2").wait_for()
    assert_readable(page)
    counted = page.get_by_role("button", name="Queue").inner_text()
    page.get_by_role("button", name="Change").click()
    assert page.get_by_label("From", exact=True).input_value() == "2026-06-01"
    assert not Run.objects.filter(trigger="backfill").exists()

    page.get_by_role("button", name="Preview").click()
    page.get_by_role("button", name="Queue").dblclick()
    page.get_by_text("runs finished.").wait_for()
    assert_readable(page)
    found = Backfill.objects.latest("pk")
    assert counted == f"Queue {found.planned} runs"
    assert (found.planned, found.runs.count(), found.overlap) == (72, 72, "side_by_side")

    first = found.runs.order_by("due_at").first()
    Run.objects.filter(pk=first.pk).update(state="succeeded")
    page.clock.run_for(4_000)
    page.get_by_text(f"1 of {found.planned} runs finished.").wait_for()
    page.get_by_role("link", name="Cancel…").click()
    page.get_by_label("Reason").fill("wrong range")
    page.get_by_role("button", name="Cancel backfill").click()
    page.get_by_text("is cancelled.").wait_for()
    assert_readable(page)
