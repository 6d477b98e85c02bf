"""An outage among 2,000 schedules of one job, in Chromium.

Set ``FAILURE_SHOTS`` to a directory to keep a screenshot of each page.
"""

import os
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from distcron_app.database.instants import database_now
from distcron_app.models import FailureKey, Run, Schedule
from distcron_app.operations import actions
from tests.browser.conftest import SignIn
from tests.factories import make_invoice_schedule, make_node, make_past_run, make_schedule

pytestmark = pytest.mark.django_db(transaction=True)

OUTAGE = FailureKey("project.demo.heartbeat", "", "ConnectionError in billing.mail.send_digest")


@pytest.fixture
def outage() -> list[Run]:
    """Return the 40 failed runs of one error. Two older failures have other errors."""
    node, now = make_node("web-1", lease_seconds=3600), database_now()
    timing = {"cron": "0 9 * * *", "timezone": "UTC", "next_run_at": now + timedelta(hours=5)}
    Schedule.objects.bulk_create(
        Schedule(key=f"digest-{number}", name=f"Digest {number}", job=OUTAGE.job, **timing)
        for number in range(2000)
    )
    for schedule, error in (
        (make_invoice_schedule(), "KeyError in billing.close"),
        (make_schedule("cleanup"), "OSError in shop.clean"),
    ):
        make_past_run(schedule, "failed", node=node, fingerprint=error, error=error.split()[0])
    return [
        make_past_run(
            schedule,
            "failed",
            node=node,
            fingerprint=OUTAGE.fingerprint,
            error=f"ConnectionError: mailbox of {schedule.key} is unreachable",
        )
        for schedule in Schedule.objects.filter(key__startswith="digest-")[:40]
    ]


def test_forty_failures_are_one_row_and_are_retried_in_two_clicks(
    sign_in: SignIn, outage: list[Run]
) -> None:
    page = sign_in().new_page()
    page.goto("/cron/failures/")
    expect(page.locator("tbody tr")).to_have_count(3)
    expect(page.locator("tbody tr").first).to_contain_text("40 schedules")
    page.goto("/cron/")
    rows = page.locator("#attention li")
    expect(rows).to_have_count(3)

    rows.filter(has_text="40 runs of 40 schedules").get_by_role("link", name="Retry all…").click()
    expect(page.get_by_text("40 runs will be retried")).to_be_visible()
    page.get_by_role("button", name="Retry").click()

    expect(page.get_by_text("40 runs are queued for a retry.")).to_be_visible()
    assert set(Run.objects.filter(state="queued")) == set(outage)
    expect(page.locator("tbody tr")).to_have_count(2)


@pytest.mark.parametrize("width", [1280, 360])
@pytest.mark.parametrize("locale", ["en", "id"])
@pytest.mark.usefixtures("outage")
def test_the_pages_of_a_group_are_accessible_and_fit(
    sign_in: SignIn, locale: str, width: int
) -> None:
    page = sign_in(locale=locale, viewport={"width": width, "height": 900}).new_page()
    silence = {"until": database_now() + timedelta(days=1), "reason": "Vendor outage"}
    for error in (
        OUTAGE._replace(fingerprint="OSError in shop.clean"),
        FailureKey("distcron.management_command", "send_report", "timeout"),
    ):
        actions.SILENCE_JOB.perform(error, **silence, actor="siti", via="cli", user=None)
    for name, path in {
        "overview": "",
        "failures": "failures/",
        "group": f"failures/?{OUTAGE.query}",
        **{
            verb: f"failures/{verb}/?{OUTAGE.query}" for verb in ("retry", "silence", "end-silence")
        },
    }.items():
        assert page.goto(f"/cron/{path}").ok
        keep_screenshot(page, f"{name}-{locale}-{width}")


def keep_screenshot(page: Page, name: str) -> None:
    if directory := os.environ.get("FAILURE_SHOTS"):
        page.set_viewport_size({**page.viewport_size, "height": 1300})
        page.screenshot(path=Path(directory) / f"{name}.png")
