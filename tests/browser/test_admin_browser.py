"""The admin's schedule and history pages in Chromium."""

from datetime import date
from typing import Any

import pytest
from django.contrib.auth.models import Group, User
from django.urls import reverse
from playwright.sync_api import expect

from distcron_app.admin.schedule_actions import ADMIN_ACTIONS
from distcron_app.models import (
    ApiToken,
    Attempt,
    AuditEntry,
    Calendar,
    CalendarEntry,
    Schedule,
)
from distcron_app.operations import roles
from distcron_app.operations.tokens import create_token
from tests.browser.conftest import LOOKS, SignIn
from tests.browser.seed import seed_shops
from tests.factories import make_past_run, make_schedule

pytestmark = pytest.mark.django_db(transaction=True)

MODELS = ("schedule", "run", "attempt", "node", "auditentry", "calendar", "apitoken")
# Finds tables that overflow their container.
CUT_OFF = """() => [...document.querySelectorAll('.results, .inline-related, .distcron-preview')]
  .filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.className)"""
# Counts the lines of text that fit in each cell, which is as high as its row.
LINES = """(cells) => cells.map((cell) => {
  const { paddingTop, paddingBottom, lineHeight } = getComputedStyle(cell);
  const height = cell.clientHeight - parseFloat(paddingTop) - parseFloat(paddingBottom);
  return Math.round(height / parseFloat(lineHeight));
})"""


# Omit forced colours, which Django's own header does not support.
@pytest.mark.parametrize("look", LOOKS[:-1])
def test_lists_and_confirmation_pages_are_accessible(
    look: dict[str, Any], rows: dict[str, Any], sign_in: SignIn
) -> None:
    page = sign_in(**look).new_page()
    for model in MODELS:
        page.goto(reverse(f"admin:distcron_{model}_changelist"))
        assert page.evaluate(CUT_OFF) == [], model
    for verb in ADMIN_ACTIONS:
        question = reverse("admin:distcron_schedule_act", args=[verb])
        page.goto(f"{question}?ids={rows['schedule'].pk}")


@pytest.mark.parametrize("look", LOOKS[:-1])
def test_detail_pages_are_accessible(
    look: dict[str, Any], rows: dict[str, Any], sign_in: SignIn
) -> None:
    page = sign_in(**look).new_page()
    ratna = User.objects.get(username="ratna")
    token, _text = create_token(ratna, "deploy script", actor="ratna", via="cli")
    calendar = Calendar.objects.create(name="Hari libur", timezone="Asia/Jakarta", weekdays="6,7")
    day = date(2027, 1, 1)
    CalendarEntry.objects.create(calendar=calendar, first=day, last=day, summary="Tahun Baru")
    entry, attempt = AuditEntry.objects.latest("pk"), Attempt.objects.latest("pk")
    for row in (rows["failed"], attempt, rows["nodes"][0], entry, calendar, token):
        page.goto(reverse(f"admin:distcron_{row._meta.model_name}_change", args=[row.pk]))
        assert page.evaluate(CUT_OFF) == [], row
    page.goto(reverse("admin:distcron_schedule_history", args=[rows["schedule"].pk]))


@pytest.mark.parametrize("locale", ["en", "id"])
def test_a_schedule_takes_two_lines_between_both_sidebars(
    sign_in: SignIn, rows: dict[str, Any], locale: str
) -> None:
    seed_shops(10)
    make_schedule(name="Payroll", cron="0 17 1,15 jan,apr,jul,oct mon-fri", timezone="Europe/Riga")
    for _number in range(12):
        make_past_run(rows["schedule"], "failed")
    page = sign_in(locale=locale, viewport={"width": 1280, "height": 800}).new_page()
    page.goto(reverse("admin:distcron_schedule_changelist"))
    expect(page.locator("#nav-sidebar")).to_be_visible()
    expect(page.locator("#changelist-filter")).to_be_visible()
    lines = page.locator("#result_list tbody th").evaluate_all(LINES)
    # A long timing wraps instead of being cut off.
    timings = page.locator("#result_list .distcron-timing").all_inner_texts()
    assert {count for count, text in zip(lines, timings, strict=True) if len(text) <= 30} == {2}
    assert max(lines) > 2
    assert page.evaluate(CUT_OFF) == []


def test_a_new_token_is_copied_by_a_button(sign_in: SignIn) -> None:
    context = sign_in(locale="en")
    context.grant_permissions(["clipboard-read", "clipboard-write"])
    page = context.new_page()
    page.goto(reverse("admin:distcron_apitoken_add"))
    page.get_by_label("Name:").fill("deploy script")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Copy").first.click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    copied = page.evaluate("navigator.clipboard.readText()")
    assert copied == page.locator("code").first.text_content()
    assert ApiToken.objects.get().hint == copied[:8]


def test_selected_rows_and_all_matches_can_be_paused_without_javascript(
    sign_in: SignIn,
) -> None:
    for number in range(87):
        make_schedule(name=f"Mailing {number:02}")
    other = make_schedule(name="Report")
    page = sign_in(java_script_enabled=False).new_page()
    page.goto(f"{reverse('admin:distcron_schedule_changelist')}?q=mailing")

    def ask_to_pause(*names: str) -> None:
        for name in names:
            page.get_by_role("row", name=name).get_by_role("checkbox").check()
        page.get_by_label("Action:").select_option("Pause…")
        page.click("button[name=index]")

    ask_to_pause("Mailing 00", "Mailing 01", "Mailing 02")
    expect(page.locator(".distcron-page h1")).to_have_text("Pause: 3 schedules")
    page.go_back()
    page.get_by_label("Select all matching (87)").check()
    ask_to_pause("Mailing 00")
    expect(page.locator(".distcron-page h1")).to_have_text("Pause: 87 schedules")
    page.get_by_label("Reason").fill("new mail server")
    page.get_by_role("button", name="Pause", exact=True).click()
    expect(page.locator(".success")).to_contain_text("87")
    assert list(Schedule.objects.filter(state="active")) == [other]


@pytest.mark.parametrize("role", [roles.VIEWER, roles.OPERATOR])
def test_role_determines_the_available_actions_and_forms(
    sign_in: SignIn, rows: dict[str, Any], role: str
) -> None:
    user = User.objects.create_user("budi", is_staff=True)
    user.groups.add(Group.objects.get(name=role))
    context, may_act = sign_in(user), role == roles.OPERATOR
    page = context.new_page()
    page.goto(reverse("admin:distcron_schedule_changelist"))
    offered = page.get_by_label("Action:").locator("option").all_inner_texts()
    token = page.locator("[name=csrfmiddlewaretoken]").first.input_value()
    for verb, label in (("run", "Run now"), ("pause", "Pause"), ("backfill", "Backfill")):
        # Some are collapsed.
        button = page.get_by_role("button", name=f"{label}: Close invoices", include_hidden=True)
        assert button.count() == may_act, verb
        assert (f"{label}…" in offered) is may_act
        answer = context.request.post(
            reverse("admin:distcron_schedule_act", args=[verb]),
            form={"csrfmiddlewaretoken": token, "ids": str(rows["schedule"].pk)},
        )
        assert answer.status == (200 if may_act else 403), verb
    assert page.get_by_role("link", name="Add schedule").count() == 0
