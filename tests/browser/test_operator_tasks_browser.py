"""An operator's tasks: rerun a failure, stop everything, and ask the history."""

import re
from datetime import timedelta

import pytest
from playwright.sync_api import Page, expect

from distcron_app.database.instants import database_now
from distcron_app.models import Run, RunTotal, Schedule
from tests.browser.conftest import SignIn
from tests.factories import make_invoice_schedule, make_node, make_past_run, make_schedule
from tests.integration.queries.sample_history import make_slowing_history
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db(transaction=True)

ADMIN_LIST = "/admin/distcron/schedule/"


@pytest.fixture
def page(sign_in: SignIn) -> Page:
    return sign_in().new_page()


@pytest.mark.parametrize("has_scripts", [True, False])
def test_rerun_last_nights_failure_with_another_argument(
    sign_in: SignIn, has_scripts: bool
) -> None:
    night = database_now() - timedelta(hours=9)
    schedule = make_schedule("export", job="tests.call_api", arguments={"api_key": "hunter2"})
    failed = make_past_run(
        schedule, "failed", scheduled_at=night, reason="error", error="MemoryError"
    )
    page = sign_in(java_script_enabled=has_scripts).new_page()
    rerun = page.get_by_role("link", name="Run with different arguments…")

    page.goto("/cron/")
    expect(rerun).to_be_visible()
    page.get_by_role("link", name="Retry Export…").click()
    expect(page.locator(".dc-form").locator(rerun)).to_be_visible()
    page.get_by_role("link", name=f"Export #{failed.pk}").click()
    expect(page.locator(".dc-pre--error")).to_have_text("MemoryError")
    page.locator(".dc-actions", has_text="Retry…").locator(rerun).click()
    page.get_by_label("batch").press_sequentially("500")
    page.get_by_role("button", name="Run now").click()

    expect(page.locator(".dc-verdict--queued")).to_be_visible()
    run = Run.objects.get(state="queued")
    assert (run.scheduled_time, run.arguments) == (night, {"api_key": "hunter2", "batch": 500})


def test_retry_with_the_corrected_argument_without_typing_it_again(sign_in: SignIn) -> None:
    failed = make_past_run(make_invoice_schedule("close"), "failed", arguments={"batch": 50})
    page = sign_in(java_script_enabled=False).new_page()
    page.goto(failed.get_absolute_url())
    page.get_by_role("link", name="Retry…").click()
    page.get_by_label("Use the schedule’s current arguments").check()
    page.get_by_role("button", name="Retry").click()
    expect(page.locator("#call")).to_contain_text("(batch=5)")
    rerun = page.url

    page.goto(failed.get_absolute_url())
    page.locator("#rerun a").click()
    expect(page).to_have_url(rerun)


def test_stop_everything_for_maintenance(page: Page) -> None:
    make_schedule()
    make_node(lease_seconds=3600)
    page.goto("/cron/nodes/")
    page.get_by_role("link", name="maintenance").click()
    page.get_by_label("Reason").fill("Database upgrade")
    page.get_by_role("button", name="maintenance").click()
    expect(page.get_by_text("no new runs start").first).to_be_visible()

    page.goto(ADMIN_LIST)
    expect(page.get_by_role("alert")).to_contain_text("no new runs start. “Database upgrade”")
    page.get_by_role("link", name="End now…").click()
    with page.expect_navigation():
        page.get_by_role("button", name="maintenance").click()
    page.goto(ADMIN_LIST)
    expect(page.get_by_role("alert")).to_have_count(0)


def test_find_who_paused_a_schedule_and_who_changed_it(page: Page) -> None:
    schedule = make_invoice_schedule("close")
    ctl("edit", "close", '--set=arguments={"batch": 9}', "--set=cron=0 3 * * *", "--user=ratna")
    ctl("pause", "close", "--reason=Vendor outage", "--user=ratna")

    history = f"{ADMIN_LIST}{schedule.pk}/history/"
    for url in (
        schedule.get_absolute_url(),
        "/cron/audit/",
        history,
        "/admin/distcron/auditentry/",
    ):
        page.goto(url)
        entries = page.locator("tr, li").filter(has_text="ratna")
        expect(entries.filter(has_text="Vendor outage")).to_have_count(1)
        edit = entries.filter(has_text="At 02:00 every day → At 03:00 every day")
        expect(edit).to_contain_text(re.compile(r"Argument batch:?\s*5 → 9"))
        expect(edit).not_to_contain_text(re.compile(r"[*{]"))


def test_see_that_a_job_is_getting_slower(page: Page) -> None:
    schedule = make_schedule()
    make_slowing_history(schedule, 28 * 24)

    page.goto(schedule.get_absolute_url())

    expect(page.locator("#drift")).to_contain_text(
        re.compile(r"4\d\.\d s at first, and 1 min 5\d s")
    )
    expect(page.locator(".dc-scale").last).to_have_text("2 min 1 min 0")
    expect(page.locator(".dc-drift circle")).to_have_count(28)


def test_a_capped_start_delay_says_at_least(page: Page) -> None:
    make_past_run(make_schedule())
    node, minute = make_node(lease_seconds=3600), database_now().replace(second=0, microsecond=0)
    for ago in range(60):
        start = minute - timedelta(minutes=ago)
        RunTotal.objects.create(node=node, period="minute", start=start, succeeded=1, lag_19=1)

    page.goto("/cron/latency/")
    page.keyboard.press("p")  # a refresh would redraw the chart, and clear its legend

    expect(page.get_by_role("link", name="start delay")).to_contain_text("at least 4 min 22 s")
    expect(page.locator(".dc-table--hours")).to_contain_text("at least 262144")
    page.locator("[data-dc-units] .u-over").hover()
    expect(page.locator("[data-dc-units] .u-legend")).to_contain_text("at least 4.4 min")


@pytest.mark.parametrize(("locale", "resume"), [("en", "Resume"), ("id", "Lanjutkan")])
def test_a_timing_is_whole_other_cells_take_two_lines_and_resume_is_a_word(
    sign_in: SignIn, locale: str, resume: str
) -> None:
    overnight = "*/15 22-23 * * 1-5\n*/15 0-5 * * 2-6"
    make_past_run(make_schedule("stock", cron=overnight, timezone="America/New_York", tags="sales"))
    make_past_run(make_schedule("ledger", state="paused", state_reason="The vendor is on holiday"))
    page = sign_in(locale=locale).new_page()

    for url in ("/cron/schedules/", ADMIN_LIST):
        page.goto(url)
        rows = page.locator(":is(.dc-schedules, #result_list) tbody tr")
        timing = rows.locator(".dc-timing, .distcron-timing").filter(has_text="05:45")
        assert timing.evaluate("e => e.scrollHeight <= e.clientHeight && e.clientHeight > 25")
        assert rows.filter(has_text="Ledger").bounding_box()["height"] < 62
        expect(rows.filter(has_text="Ledger")).to_contain_text(resume)


def test_overview_on_a_phone_starts_with_the_running_job(sign_in: SignIn) -> None:
    make_past_run(make_schedule("import"), "running", node=make_node("web-1"))
    page = sign_in(java_script_enabled=False, viewport={"width": 360, "height": 640}).new_page()
    page.goto("/cron/")
    parts = (".dc-health", "#running", "#upcoming", "#succeeded")
    tops = [page.locator(part).bounding_box()["y"] for part in parts]
    assert tops == sorted(tops)
    assert tops[2] < 560


def test_the_first_screen_of_the_overview_has_all_three_answers(sign_in: SignIn, shops) -> None:
    node = make_node("web-1", lease_seconds=3600)
    for number, schedule in enumerate(Schedule.objects.all()[:30]):
        make_past_run(schedule, "failed", error=f"Error {number}", fingerprint=f"E{number}")
        make_past_run(schedule, "running", node=node, progress_percent=40)
    page = sign_in(java_script_enabled=False, viewport={"width": 1280, "height": 800}).new_page()
    page.goto("/cron/")
    for card in ("attention", "running", "upcoming"):
        expect(page.locator(f"#{card} li").first).to_be_in_viewport(ratio=1)
