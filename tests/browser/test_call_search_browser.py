"""Find one order's call among many, and retry it."""

import pytest
from playwright.sync_api import expect

from distcron_app.models import Run
from tests import sample_tasks as tasks
from tests.browser.conftest import SignIn
from tests.integration.views.task_pages import ended

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("use_tasks")]


def test_a_call_is_found_by_its_argument_and_retried(sign_in: SignIn) -> None:
    wanted = ended(tasks.add, "failed", 471_100_001, "ada@example.com" + "x" * 200)
    ended(tasks.add, "failed", 4_711_000_010)
    ended(tasks.refuse, "failed", 471_100_001)
    page = sign_in(viewport={"width": 360, "height": 800}).new_page()
    page.goto("/cron/runs/")
    expect(page.get_by_text("refuse('••••')")).to_be_visible()

    page.locator("main [name=q]").fill("471100001")
    page.keyboard.press("Enter")

    expect(page.locator(".dc-table--runs tbody th")).to_have_count(1)
    expect(page.get_by_text("add(471100001, 'ada@example.com")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    page.get_by_role("link", name="Retry matching…").click()
    page.get_by_label("Reason").fill("The mail server is back")
    with page.expect_navigation():
        page.get_by_role("button", name="Retry").click()
    assert list(Run.objects.filter(state="queued")) == [wanted]
