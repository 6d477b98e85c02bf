"""Actions on everything that matches a filter, over several requests, in Chromium."""

import pytest
from playwright.sync_api import expect

from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations import batches
from distcron_app.operations.pauses import pause
from tests.browser.conftest import SignIn
from tests.factories import make_past_run, make_schedule

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def customers(monkeypatch: pytest.MonkeyPatch) -> list[Schedule]:
    """Return four schedules with a failed run each. A request changes one object."""
    monkeypatch.setattr(batches, "_REQUEST_SECONDS", 0)
    monkeypatch.setattr(batches, "_BATCH_SIZE", 1)
    made = [make_schedule(f"digest-{number}") for number in range(4)]
    for schedule in (*made, make_schedule("close")):
        make_past_run(schedule, "failed")
    return made


def test_matching_runs_are_retried_over_several_requests(
    sign_in: SignIn, customers: list[Schedule]
) -> None:
    make_past_run(customers[0], "failed", job="removed")
    page = sign_in().new_page()
    page.goto("/cron/runs/")
    page.get_by_text("More filters").click()
    page.get_by_label("Key prefix").fill("digest-")
    page.get_by_role("button", name="Filter", exact=True).click()
    page.get_by_role("link", name="Retry matching…").click()
    expect(page.locator("h1")).to_have_text("Retry: 5 runs")
    page.get_by_role("button", name="Retry").click()
    page.wait_for_url("**/cron/runs/?key_prefix=digest-")
    expect(page.get_by_text("4 runs are queued for a retry.")).to_be_visible()
    expect(page.get_by_text("1 was skipped. Job 'removed': not registered.")).to_be_visible()
    assert Run.objects.filter(state="queued").count() == 4


def test_one_pause_reason_is_resumed_without_javascript_despite_reloads(
    sign_in: SignIn, customers: list[Schedule]
) -> None:
    pause(customers[:1], reason="on holiday", actor="ops", via="cli")
    pause(customers, reason="outage", actor="ops", via="cli")
    page = sign_in(java_script_enabled=False).new_page()
    page.goto("/cron/schedules/?key_prefix=digest-")
    page.get_by_label("All 4 matching schedules").check()
    page.get_by_role("button", name="Resume…").click()
    page.get_by_role("link", name="outage").click()
    expect(page.locator("h1")).to_have_text("Resume: 3 schedules")
    page.get_by_role("button", name="Resume").click()
    for done in (1, 2):
        expect(page.get_by_text(f"{done} of 3 are done.")).to_be_visible()
        page.reload()
        page.get_by_role("button", name="Continue").click()
    page.wait_for_url("**/cron/schedules/?*")
    assert Schedule.objects.get(state="paused") == customers[0]
    assert AuditEntry.objects.filter(verb="resume").count() == 3
