"""The lists, the schedule page and the Explain page in Chromium."""

import re
from datetime import timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.contrib.admin.models import LogEntry
from playwright.sync_api import Page, expect

from distcron_app.database.instants import database_now
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import AuditEntry, Node, Run, Schedule
from distcron_app.operations import batches, pauses
from tests.browser.conftest import SignIn, tab_to
from tests.browser.tables import row
from tests.factories import make_past_run, make_schedule
from tests.integration.scheduler.members import Member
from tests.messages import assert_mentions

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def page(sign_in: SignIn, rows: dict[str, Any]) -> Page:
    return sign_in().new_page()


def test_run_now_is_one_run_after_a_double_click_back_and_a_reload(page: Page) -> None:
    page.goto("/cron/schedules/")
    page.get_by_role("link", name="Run Greet the team now…").click()
    page.get_by_label("Reason").fill("month end")
    page.get_by_role("button", name="Run now").dblclick()
    queued = page.get_by_role("status").filter(has_text="is queued")
    queued.wait_for()
    run = Run.objects.get(trigger="manual", schedule__key="greet-team")
    assert queued.inner_text() == f"Run {run.pk} is queued."
    assert page.url.endswith(run.get_absolute_url())
    page.go_back()
    page.get_by_role("button", name="Run now").click()
    page.get_by_role("link", name=f"Run #{run.pk} is still queued or running").click()
    page.reload()
    assert Run.objects.get(trigger="manual", schedule__key="greet-team") == run
    entry = LogEntry.objects.get(object_id=str(run.schedule_id))
    assert (entry.user.get_username(), "month end" in entry.change_message) == ("ratna", True)


def test_row_menu_has_the_other_actions_and_fits_the_page(page: Page) -> None:
    page.goto("/cron/schedules/")
    for width in (1280, 900):
        page.set_viewport_size({"width": width, "height": 900})
        menu = row(page, "Greet the team").locator("details")
        menu.locator("summary").click()
        backfill = menu.get_by_role("link", name="Backfill…")
        backfill.scroll_into_view_if_needed()
        expect(backfill).to_be_in_viewport(ratio=1)
        menu.locator("summary").click()
    menu.locator("summary").press("Enter")
    backfill.click()
    expect(page).to_have_title(re.compile("Backfill"))


def test_a_menu_closes_by_a_click_elsewhere_and_by_escape(page: Page) -> None:
    """An open menu suspends auto-refresh, so it must not stay open unnoticed."""
    page.goto("/cron/schedules/")
    first, second = (page.locator(".dc-row-menu").nth(number) for number in (0, 5))
    first.locator("summary").click()
    second.locator("summary").click()
    expect(first.locator("ul")).to_be_hidden()
    expect(second.locator("ul")).to_be_visible()
    page.keyboard.press("Escape")
    expect(second.locator("ul")).to_be_hidden()
    expect(second.locator("summary")).to_be_focused()
    first.locator("summary").click()
    page.get_by_role("heading", name="Schedules").click()
    expect(first.locator("ul")).to_be_hidden()


def test_pause_shows_user_reason_and_end_and_resume_runs_the_latest(page: Page) -> None:
    orders = Schedule.objects.get(key="sync-orders")
    Run.objects.filter(schedule=orders).delete()
    page.goto("/cron/schedules/")
    page.get_by_role("link", name="Pause Sync orders…").click()
    page.get_by_label("Reason").fill("vendor outage")
    page.get_by_label("Until").fill("2090-01-02")
    page.get_by_label("Time of day").fill("08:30")
    page.get_by_role("button", name="Pause").click()
    paused = page.locator(".dc-verdict")
    paused.get_by_text("Paused by ratna").wait_for()
    assert "“vendor outage”" in paused.inner_text()
    assert "2 Jan 2090 08:30 EST" in paused.inner_text()

    began = database_now() - timedelta(hours=1)
    Schedule.objects.filter(pk=orders.pk).update(planned_from=began)
    page.get_by_role("link", name="Resume…").click()
    page.locator("#id_missed").select_option("run the latest missed run")
    page.get_by_role("button", name="Resume").click()
    page.get_by_text("was resumed").wait_for()
    Schedule.objects.exclude(pk=orders.pk).update(state="paused")
    Member(MemoryLockBackend()).tick()
    started = Run.objects.filter(schedule=orders).exclude(state="skipped")
    latest = started.get().instant
    assert latest is not None
    assert database_now() - latest < timedelta(minutes=6)  # of one every five minutes
    verbs = AuditEntry.objects.filter(object_id=str(orders.pk)).order_by("id")
    assert [(entry.verb, entry.actor) for entry in verbs] == [
        ("pause", "ratna"),
        ("resume", "ratna"),
        ("backfill", "ratna"),  # of the newest
    ]


def test_selected_rows_and_all_matches_can_be_paused_without_javascript(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    for number in range(87):
        make_schedule(f"mail-{number}", name=f"Mailing {number:02}")
    page = sign_in(java_script_enabled=False).new_page()
    page.goto("/cron/schedules/?q=mailing")
    expect(page.get_by_role("button", name="Pause…")).to_be_visible()
    for number in range(3):
        page.get_by_label(f"Select Mailing {number:02}").check()
    page.get_by_role("button", name="Pause…").click()
    expect(page.locator("h1")).to_have_text("Pause: 3 schedules")
    page.get_by_role("link", name="Back").click()

    page.get_by_label("All 87 matching schedules").check()
    page.get_by_role("button", name="Pause…").click()
    expect(page.locator("h1")).to_have_text("Pause: 87 schedules")
    page.get_by_label("Reason").fill("new mail server")
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_text("87 schedules were paused.")).to_be_visible()
    assert Schedule.objects.filter(state="paused", state_reason="new mail server").count() == 87


@pytest.mark.parametrize("width", [1280, 360])
def test_bulk_buttons_appear_after_a_selection_without_moving_the_page(
    page: Page, width: int
) -> None:
    layout = """() => [document.documentElement.scrollHeight,
        document.querySelector("tbody").getBoundingClientRect().top + scrollY]"""
    page.set_viewport_size({"width": width, "height": 600})
    page.goto("/cron/schedules/")
    pause = page.get_by_role("button", name="Pause…")
    expect(pause).to_be_hidden()
    before = page.evaluate(layout)

    for key in "jx":
        page.keyboard.press(key)
    expect(pause).to_be_in_viewport(ratio=1)
    assert page.evaluate(layout) == before
    page.keyboard.press("x")
    expect(pause).to_be_hidden()


def test_all_matches_are_selected_by_keyboard_and_stay_selected_after_a_refresh(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    page = sign_in().new_page()
    page.clock.install()
    page.goto("/cron/schedules/")
    page.locator(".dc-row-menu summary").last.focus()
    page.keyboard.press("Tab")
    page.keyboard.press("Space")
    Schedule.objects.filter(key="mail-digest").update(name="Mail summary")
    # run_for() would poll on the way, and use up half of that request's timeout.
    page.clock.fast_forward(20_000)
    page.get_by_role("link", name="Mail summary", exact=True).wait_for()

    tab_to(page, page.get_by_role("button", name="Pause…"))
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_have_text(f"Pause: {Schedule.objects.count()} schedules")


@pytest.mark.parametrize("locale", ["en", "id"])
def test_a_schedules_actions_take_one_row_on_a_phone_without_javascript(
    sign_in: SignIn, locale: str
) -> None:
    phone = {"width": 360, "height": 800}
    page = sign_in(java_script_enabled=False, locale=locale, viewport=phone).new_page()
    page.goto(make_schedule().get_absolute_url())
    buttons = page.locator(".dc-heading .dc-button").all()
    assert len(buttons) == 4
    assert len({button.bounding_box()["y"] for button in buttons}) == 1

    delete = page.locator(".dc-heading a[href$='/delete/']")
    expect(delete).to_be_hidden()
    buttons[-1].click()
    expect(delete).to_be_in_viewport(ratio=1)


def test_bulk_action_continues_automatically_across_batches(
    page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "_BATCH_SIZE", 10)
    monkeypatch.setattr(batches, "_REQUEST_SECONDS", 0)
    for number in range(25):
        make_schedule(f"mail-{number}", name=f"Mailing {number:02}")
    page.goto("/cron/schedules/chosen/pause/?q=mailing&all=yes")
    page.get_by_label("Reason").fill("new mail server")
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_text("25 schedules were paused.")).to_be_visible()
    assert Schedule.objects.filter(state="paused", state_reason="new mail server").count() == 25


def test_selecting_a_row_suspends_auto_refresh(sign_in: SignIn, rows: dict[str, Any]) -> None:
    page = sign_in().new_page()
    page.clock.install()
    page.goto("/cron/schedules/")
    ticked = page.get_by_label("Select Mail digest")
    ticked.check()
    ticked.blur()
    Schedule.objects.filter(key="mail-digest").update(name="Mail summary")
    page.clock.run_for(60_000)
    assert page.locator("#dc-live").inner_text() == "On hold"
    assert ticked.is_checked()
    ticked.uncheck()
    ticked.blur()
    page.clock.fast_forward(20_000)
    page.get_by_role("link", name="Mail summary", exact=True).wait_for()


def test_runs_are_paged_by_key_and_a_bookmark_shows_the_same(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    schedule = make_schedule("bulk")
    one = make_past_run(schedule)
    values = {field.attname: getattr(one, field.attname) for field in Run._meta.fields}
    copies = [Run(**values | {"id": None}) for _number in range(1_049)]
    wanted = {one.pk, *(run.pk for run in Run.objects.bulk_create(copies))}

    def ids(page: Page) -> list[int]:
        names = page.locator("tbody th a").all_inner_texts()
        return [int(name.removeprefix("#").split()[0]) for name in names]

    def follow(page: Page, role: Any, name: str) -> list[int]:
        with page.expect_navigation():
            page.get_by_role(role, name=name, exact=True).click()
        return ids(page)

    # Disable JavaScript: checking every visited page would take minutes.
    page = sign_in(java_script_enabled=False).new_page()
    page.goto("/cron/runs/")
    page.get_by_label("succeeded").check()
    page.locator("#id_schedule").fill("bulk")
    follow(page, "button", "Filter")
    seen = follow(page, "link", "Run")
    for _number in range(20):
        seen += follow(page, "link", "Newer →")
    assert seen == sorted(wanted)
    shown = follow(page, "link", "← Older")
    make_past_run(schedule)

    other = sign_in(java_script_enabled=False).new_page()
    other.goto(page.url)
    assert ids(other) == shown


def test_explain_page_distinguishes_five_causes(page: Page, rows: dict[str, Any]) -> None:
    now = database_now().replace(second=0, microsecond=0)
    hourly = {"kind": "interval", "cron": "", "interval_seconds": 3600}
    late = make_schedule("late", interval_anchor=now - timedelta(days=9), **hourly)
    gone = make_schedule("gone", interval_anchor=now - timedelta(days=9), **hourly)
    held = make_schedule("held", interval_anchor=now - timedelta(days=9), **hourly)
    begun = now - timedelta(days=8)
    Schedule.objects.update(created_at=begun, planned_from=begun)
    pauses.pause([held], reason="stocktaking", actor="budi", via="cli")
    AuditEntry.objects.filter(object_id=str(held.pk)).update(at=now - timedelta(hours=4))
    Node.objects.exclude(state="dead").update(started_at=now - timedelta(hours=3, minutes=30))
    Node.objects.filter(state="dead").update(started_at=begun, expires_at=now - timedelta(hours=5))
    for schedule, hours in ((late, 2), (gone, 4)):
        at = now - timedelta(hours=hours)
        make_past_run(schedule, "skipped", reason="misfire", scheduled_at=at)

    def answer(key: str, at: Any) -> str:
        page.goto("/cron/explain/")
        page.locator("#id_schedule").fill(key)
        page.get_by_label("Date and time").fill(f"{at.astimezone(zone):%Y-%m-%dT%H:%M:%S}")
        page.get_by_role("button", name="Explain").click()
        return str(page.locator("#answer .dc-words").inner_text())

    zone = ZoneInfo("Asia/Jakarta")
    page.goto("/cron/runs/?state=skipped&schedule=nightly-report")
    page.get_by_role("link", name="why?").click()
    sentences = [
        page.locator("#answer .dc-words").inner_text(),
        answer("late", now - timedelta(hours=2)),
        answer("gone", now - timedelta(hours=4)),
        answer("held", now - timedelta(hours=1)),
        answer("late", now - timedelta(minutes=90)),
    ]
    assert_mentions(sentences[0], "Skipped", "previous run", "active")
    assert_mentions(sentences[1], "Missed", "no node", "picked up")
    assert_mentions(sentences[2], "Missed", "no node", "running")
    assert_mentions(sentences[3], "Not scheduled", "budi", "paused", "stocktaking")
    assert_mentions(sentences[4], "Not scheduled", "not match", "Every hour", "Asia/Jakarta")


def test_lists_are_short_on_a_phone(sign_in, rows):
    page = sign_in(viewport={"width": 360, "height": 740}).new_page()
    page.goto("/cron/schedules/")
    table = page.locator(".dc-schedules")
    assert table.bounding_box()["height"] / table.locator("tbody tr").count() < 90

    page.goto("/cron/runs/?state=failed")
    assert page.locator("tbody tr").first.bounding_box()["y"] < 560
    page.get_by_text("More filters").click()
    expect(page.locator(".dc-chips")).to_be_visible()
    page.get_by_text("Export", exact=True).click()
    expect(page.get_by_role("link", name="Export CSV")).to_be_visible()
