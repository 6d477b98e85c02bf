"""What the everyday pages show at first, and how to reach the rest."""

from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from distcron_app.models import Node, RunOutput, Schedule
from tests.browser.conftest import SignIn, inspect

pytestmark = pytest.mark.django_db(transaction=True)

PHONE = {"viewport": {"width": 360, "height": 800}, "has_touch": True}


def generated(time: Locator, part: str) -> str:
    """Return the text that the style sheet puts before or after an element."""
    return time.evaluate("(time, part) => getComputedStyle(time, part).content", part)


@pytest.mark.parametrize("path", ["/cron/runs/", "/admin/distcron/run/"])
def test_a_tap_shows_utc(sign_in: SignIn, rows: dict[str, Any], path: str) -> None:
    page = sign_in(**PHONE).new_page()
    page.goto(path)
    time = page.locator("main tbody time").first
    assert "UTC" not in page.locator("main tbody").inner_text() + generated(time, "::before")
    place = time.bounding_box()
    time.tap()
    assert f"{rows['now']:%H:%M}" in generated(time, "::before")
    assert "UTC" in generated(time, "::before")
    assert time.bounding_box()["height"] == place["height"]
    assert inspect(page) == []


def test_a_clicked_time_does_not_stop_the_refresh(page: Page, rows: dict[str, Any]) -> None:
    page.goto("/cron/runs/")
    page.locator("main tbody time").first.click()
    expect(page.locator("time:focus")).to_have_count(1)
    expect(page.locator("time:focus")).to_have_count(0, timeout=30_000)
    expect(page.locator("#dc-live")).to_have_text("Live")


def test_an_inactive_schedules_form_leads_with_its_status_on_a_phone(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    page = sign_in(**PHONE).new_page()
    paused = Schedule.objects.get(key="legacy-sync")
    page.goto(f"/admin/distcron/schedule/{paused.pk}/change/")
    state, timing = (page.locator(f".field-{name}").first for name in ("state_note", "kind"))
    assert state.bounding_box()["y"] < timing.bounding_box()["y"]


def test_a_key_shows_utc_and_hides_it_again(page: Page, rows: dict[str, Any]) -> None:
    page.goto(rows["schedule"].get_absolute_url())
    time = page.locator("#next-run time")
    assert "UTC" not in page.locator(".dc-region").inner_text()
    page.keyboard.press("u")
    assert "UTC" in generated(time, "::after")
    page.keyboard.press("u")
    assert "UTC" not in generated(time, "::after")


def test_only_chosen_settings_are_unfolded(page: Page, rows: dict[str, Any]) -> None:
    labels = page.locator(".dc-sidebar dt:visible")
    page.goto(rows["schedule"].get_absolute_url())
    expect(labels).to_have_text(["Key", "Schedule"])
    Schedule.objects.update(max_attempts=3, priority=5, total_timeout_seconds=60)
    page.reload()
    expect(labels).to_have_text(["Key", "Schedule", "Retries", "Timeout", "Queue"])
    page.get_by_text("More settings").click()
    shown = labels.all_inner_texts()
    assert len(shown) == len(set(shown))
    assert {"Overlap", "Delivery", "Lock level", "Status badge", "iCalendar feed"} < set(shown)


def test_a_short_output_has_its_toolbar_folded(page: Page, rows: dict[str, Any]) -> None:
    url, button = rows["failed"].get_absolute_url(), page.locator(".dc-log__tools button")
    page.goto(url)
    expect(button).to_be_visible()
    RunOutput.objects.update(output="done\n")
    page.reload()
    expect(button).to_be_hidden()
    page.get_by_text("Filter output").click()
    page.locator("[name=find]").fill("done")
    button.click()
    page.wait_for_url("**find=done*")
    expect(button).to_be_visible()


def test_a_schedule_has_two_lines_and_a_warning_on_a_phone(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    page = sign_in(**PHONE).new_page()
    page.goto("/cron/schedules/")
    running, failing, paused = (
        page.locator("tbody tr", has_text=name)
        for name in ("Mail digest", "Close invoices", "Legacy sync")
    )
    assert running.bounding_box()["height"] < 70
    expect(running.get_by_text("running", exact=True)).to_be_visible()
    expect(running.locator("time:visible")).to_have_count(1)
    expect(failing.get_by_text("MailError")).to_be_visible()
    expect(paused.get_by_text("Vendor outage")).to_be_visible()


@pytest.mark.parametrize("locale", ["en", "id"])
def test_a_schedule_has_two_lines_in_the_admin_on_a_phone(
    sign_in: SignIn, rows: dict[str, Any], locale: str
) -> None:
    rows["schedule"].runs.filter(state="succeeded", due_at__gt=rows["failed"].due_at).delete()
    page = sign_in(locale=locale, **PHONE).new_page()
    page.goto("/admin/distcron/schedule/")
    running, failing, paused, abroad = (
        page.locator("#result_list tbody tr", has_text=name)
        for name in ("Mail digest", "Close invoices", "Legacy sync", "Greet the team")
    )
    for row in (running, failing):
        assert row.bounding_box()["height"] < 70
        expect(row.locator(".distcron-state:visible")).to_have_count(1)
        expect(row.locator("time:visible")).to_have_count(1)
    expect(failing.locator(".distcron-bad")).to_be_visible()
    expect(paused.get_by_text("Vendor outage")).to_be_visible()
    # The next run is written without its time zone.
    expect(abroad.get_by_text("Europe/Riga")).to_be_visible()


def test_a_nodes_buttons_share_a_line(sign_in: SignIn, rows: dict[str, Any]) -> None:
    Node.objects.exclude(name="web-1").delete()
    page = sign_in(locale="id", viewport={"width": 1280, "height": 800}).new_page()
    page.goto("/cron/nodes/")
    pause, drain = page.locator("tbody tr", has_text="web-1").locator(".dc-button").all()
    assert pause.bounding_box()["y"] == drain.bounding_box()["y"]


@pytest.mark.parametrize("has_scripts", [True, False])
def test_the_form_names_the_preview_button_only_if_it_has_one(
    sign_in: SignIn, has_scripts: bool
) -> None:
    page = sign_in(java_script_enabled=has_scripts).new_page()
    # An empty response leaves the form as it is while the first preview loads.
    page.route("**/preview/", lambda route: route.fulfill(status=204))
    page.goto("/admin/distcron/schedule/add/")
    button = page.get_by_role("button", name="Preview", exact=True)
    expect(button).to_have_count(int(not has_scripts))
    expect(page.get_by_text("Click “Preview” below")).to_have_count(int(not has_scripts))
