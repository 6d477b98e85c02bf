"""No form is submitted with a half-typed date, time or number, which would arrive blank."""

from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.urls import reverse
from playwright.sync_api import Page, expect

from distcron_app.forms.repeat.controls import KINDS
from tests.browser.conftest import SignIn, addresses, choose_weekdays
from tests.factories import make_schedule
from tests.integration.admin.schedule_pages import url

pytestmark = pytest.mark.django_db(transaction=True)

HALF_TYPED = {"date": "0301", "datetime-local": "03012090", "time": "08", "number": "1e"}
INPUTS = ", ".join(f"input[type={kind}]:enabled" for kind in HALF_TYPED)
OPEN = "isOpen => document.querySelectorAll('form details').forEach(e => e.open = isOpen)"
FILL_REQUIRED = """all => all.forEach(e => {
  e.value ||= {date: "2090-01-01"}[e.type] ?? "1";
})"""
# Changing the type also discards half-typed text.
RESET = """(e, value) => {
  const type = e.type;
  Object.assign(e, {type: "text", value}).type = type;
  e.dispatchEvent(new Event("input", {bubbles: true}));
}"""


@pytest.fixture(params=[True, False], ids=["script", "no-script"])
def page(sign_in: SignIn, request: pytest.FixtureRequest) -> Page:
    return sign_in(locale="en-US", java_script_enabled=request.param).new_page()


def try_each_input(page: Page, tried: set[str]) -> set[str]:
    """Half fill each visible input that is not in ``tried``, and expect to be led back to it."""
    page.evaluate(OPEN, True)
    page.locator("input:required").evaluate_all(FILL_REQUIRED)
    for field in page.locator(INPUTS).all():
        name, value = field.get_attribute("name"), field.input_value()
        if name in tried or not field.is_visible():
            continue
        tried.add(name)
        field.evaluate(RESET, "")
        field.press_sequentially(HALF_TYPED[field.get_attribute("type")])
        field.evaluate("e => { e.blur(); e.form.requestSubmit(); }")
        expect(field, f"{name} on {page.url}").to_be_focused()
        assert field.evaluate("e => e.validity.badInput"), name
        field.evaluate(RESET, value)
    return tried


def test_every_input_of_the_schedule_form(page: Page) -> None:
    policies = {
        "max_attempts": 2,
        "auto_pause_after": 2,
        "overlap": "queue_all",
        "isolation": "own",
    }
    policies |= {"misfire": "run_all", "delivery": "at_least_once"}
    page.goto(url(make_schedule(job="tests.ledger", cron="0 9,17 L-3 * *", **policies)))
    page.select_option("#id_ends", "either")
    tried = try_each_input(page, set())
    for kind in dict(KINDS):
        page.check(f"[name=kind][value={kind}]")
        try_each_input(page, tried)
        for select in page.locator("[name$=_frequency]:visible").all():
            select.select_option(index=1)
            try_each_input(page, tried)
    names = page.locator(INPUTS).evaluate_all("all => all.map(e => e.name)")
    # Only the layouts of earlier releases show this one.
    assert {name for name in names if "__prefix__" not in name} - tried == {"calendar_time"}


def test_every_input_of_the_other_pages(
    page: Page, rows: dict[str, Any], admin_client: Any
) -> None:
    in_code = make_schedule("in-code", job="tests.ledger", defined_in="shop.jobs")
    admin = ["calendar/add/", "apitoken/add/", f"schedule/{in_code.pk}/change/"]
    admin += [f"schedule/act/{verb}/?ids={in_code.pk}" for verb in ("run", "pause", "backfill")]
    tried: set[str] = set()
    for path in [*addresses(rows), *(f"/admin/distcron/{each}" for each in admin)]:
        html = admin_client.get(path).text
        if any(f'type="{kind}"' in html for kind in HALF_TYPED):
            page.goto(path)
            tried |= try_each_input(page, set())
    assert tried >= {"until_date", "last_at_time", "days", "argument.since", "at"}


def test_an_input_in_a_closed_section_is_shown(page: Page) -> None:
    page.goto(url(make_schedule()))
    page.evaluate(OPEN, True)
    page.locator("#id_keep_days").press_sequentially("3e")
    page.evaluate(OPEN, False)
    page.press("#id_name", "Enter")
    expect(page.locator("#id_keep_days")).to_be_focused()


def test_the_preview_keeps_a_half_typed_argument_and_other_choices_are_ignored(
    sign_in: SignIn,
) -> None:
    page = sign_in(locale="en-US").new_page()
    page.goto(url(make_schedule(job="tests.ledger", arguments={"since": "2027-03-01"})))
    since = page.get_by_label("since")
    since.press("Backspace")
    page.get_by_role("radio", name="Once", exact=True).check()
    page.locator("#id_run_at").press_sequentially("03")
    choose_weekdays(page)
    expect(page.locator(".distcron-words")).to_contain_text("Monday to Friday")
    page.press("#id_name", "Enter")
    expect(since).to_be_focused()
    page.keyboard.type("04")
    expect(since).to_have_value("2027-04-01")
    page.press("#id_name", "Enter")
    expect(page.locator(".success")).to_be_visible()


@pytest.mark.parametrize("site", ["admin", "dashboard"])
def test_a_date_alone_ends_a_pause(page: Page, site: str) -> None:
    schedule = make_schedule(timezone="America/New_York")
    admin = f"/admin/distcron/schedule/act/pause/?ids={schedule.pk}"
    page.goto(admin if site == "admin" else reverse("distcron:pause", args=[schedule.pk]))
    page.get_by_label("Until").press_sequentially("03/01/2090")
    page.get_by_label("Reason").fill("Stocktaking")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    schedule.refresh_from_db()
    zone = ZoneInfo("America/New_York")
    assert schedule.paused_until == datetime(2090, 2, 28, 23, 59, 59, 999_999, tzinfo=zone)
