"""Everyday tasks from start to finish, in a small and in a large project."""

from datetime import timedelta

import pytest
from django.core.mail import EmailMessage
from django.utils import timezone
from playwright.sync_api import Page, expect

from distcron_app import cron, schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import scan_until_now
from distcron_app.testing import run_until
from distcron_app.testing.clock import clock_at
from tests.browser import seed
from tests.browser.conftest import SignIn

pytestmark = pytest.mark.django_db(transaction=True)

ADMIN_LIST = "/admin/distcron/schedule/"


@pytest.fixture
def page(sign_in: SignIn, shops: int) -> Page:
    """Return a page without JavaScript, which no task needs."""
    assert Schedule.objects.count() == shops
    return sign_in(java_script_enabled=False).new_page()


def search(page: Page, text: str) -> None:
    box = page.locator("main [name=q]")
    box.fill(text)
    with page.expect_navigation():
        box.press("Enter")


def paused_keys() -> set[str]:
    return set(Schedule.objects.filter(state="paused").values_list("key", flat=True))


def test_pause_a_customers_schedules_in_the_dashboard(page: Page) -> None:
    page.goto("/cron/schedules/")
    search(page, "customer-42")
    page.get_by_role("link", name="Show only the tag “customer-42”").click()
    page.get_by_label("All 2 matching schedules").check()
    page.get_by_role("button", name="Pause…").click()
    page.get_by_label("Reason").fill("Unpaid invoice")
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_text("2 schedules were paused.")).to_be_visible()
    assert paused_keys() == {"digest-42", "export-42"}


def test_pause_a_customers_schedules_in_the_admin(page: Page) -> None:
    page.goto(ADMIN_LIST)
    assert page.locator("#changelist-filter a").count() < 50, "not a link for each customer"
    search(page, "customer-42")
    page.get_by_role("link", name="Show only the tag “customer-42”").click()
    expect(page.get_by_role("link", name="Remove filter Tag: customer-42")).to_be_visible()
    for box in page.locator("#result_list tbody").get_by_role("checkbox").all():
        box.check()
    page.get_by_label("Action:").select_option("Pause…")
    page.click("button[name=index]")
    page.get_by_label("Reason").fill("Unpaid invoice")
    page.get_by_role("button", name="Pause", exact=True).click()
    expect(page.locator(".success")).to_contain_text("2 schedules")
    assert paused_keys() == {"digest-42", "export-42"}


def test_explain_last_nights_failure_and_retry_it(page: Page) -> None:
    night = timezone.localtime(database_now() - timedelta(days=1)).replace(
        hour=4, minute=0, second=0, microsecond=0
    )
    error = "ConnectionError: The bank did not answer."
    failed = seed.run(
        Schedule.objects.get(key="sync-stock"),
        night,
        "failed",
        reason="error",
        error=error,
        seconds=3,
    )
    seed.run(Schedule.objects.get(key="clean-up"), night, "succeeded", seconds=1)
    page.goto("/cron/runs/")
    page.get_by_label("failed").check()
    page.get_by_role("button", name="Filter", exact=True).click()
    page.wait_for_url("**state=failed*")
    page.locator("tbody th a").click()
    expect(page.get_by_text(error).first).to_be_visible()
    page.get_by_role("link", name="Retry…").click()
    page.get_by_role("button", name="Retry").click()
    page.wait_for_url(f"**{failed.get_absolute_url()}")
    failed.refresh_from_db()
    assert (failed.state, failed.due_at > night) == ("queued", True)

    # The run still belongs to that night.
    page.goto("/cron/runs/")
    page.get_by_label("Schedule", exact=True).fill("Sync stock")
    page.get_by_label("From").fill(f"{night - timedelta(days=1):%Y-%m-%d}")
    page.get_by_label("Time of day").first.fill("22:00")
    page.get_by_label("Until").fill(f"{night:%Y-%m-%d}")
    page.get_by_label("Time of day").last.fill("04:30")
    page.get_by_role("button", name="Filter").click()
    page.wait_for_url("**until=*")
    row = page.get_by_role("row", name=f"#{failed.pk} Sync stock")
    expect(row.locator("[data-label='Scheduled time'] time").first).to_contain_text("04:00")


def test_get_an_email_on_failure(page: Page, mailoutbox: list[EmailMessage]) -> None:
    failing = {"job": "project.demo.flaky_mail", "arguments": {"fail_rate": 1.0}}
    Schedule.objects.filter(key="bank-import").update(**failing)
    page.goto(ADMIN_LIST)
    search(page, "import bank")
    page.get_by_role("link", name="Bank import").click()
    page.locator("summary", has_text="Alerts").click()
    page.locator("[name=notify]").fill("ops@shop.test")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".success")).to_contain_text("Bank import")
    schedule = Schedule.objects.get(key="bank-import")
    with clock_at(schedule.next_run_at - timedelta(minutes=1)):
        # Do a node's work, of which run_until() leaves out the alerts.
        for _minute in range(5):
            run_until(timedelta(minutes=1), only=schedule.key)
            scan_until_now(get_config())
            deliver(get_config())
    (mail,) = mailoutbox
    assert (mail.to, "Bank import" in mail.subject) == (["ops@shop.test"], True)


def test_see_who_changed_the_time_and_undo_it(page: Page) -> None:
    job = Schedule.objects.get(key="export-42").job
    schedules.create_or_update("export-42", job, cron("0 5 * * *"), actor="budi", reason="Earlier")
    page.goto("/cron/schedules/")
    search(page, "export 42")
    expect(page.locator("tbody th a").first).to_have_text("Export for Shop 42")
    page.locator("tbody th a").first.click()
    change = page.get_by_role("listitem").filter(has_text="budi")
    expect(change).to_contain_text("At 23:42 every day → At 05:00 every day")
    change.get_by_role("link", name="Revert…").click()
    page.get_by_role("button", name="Revert").click()
    expect(page.get_by_text("At 23:42 every day").first).to_be_visible()
    assert Schedule.objects.get(key="export-42").cron == "42 23 * * *"
