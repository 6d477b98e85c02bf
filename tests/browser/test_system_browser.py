"""Keyboard shortcuts, and the buttons available to each role."""

from typing import Any

import pytest
from django.contrib.auth.models import Group, User
from django.urls import reverse
from playwright.sync_api import Page, expect

from distcron_app.operations import roles
from tests.browser.conftest import SignIn

pytestmark = pytest.mark.django_db(transaction=True)


# An operator's schedule actions: the route, its button and its permission.
ACTIONS = [
    ("run_now", "Run now…", "distcron.run_schedule"),
    ("pause", "Pause…", "distcron.pause_schedule"),
    ("backfill_schedule", "Backfill…", "distcron.backfill_schedule"),
]


@pytest.mark.parametrize("role", [roles.VIEWER, roles.OPERATOR])
def test_role_determines_visible_buttons_and_accepted_forms(
    sign_in: SignIn, rows: dict[str, Any], role: str
) -> None:
    """A user without the permission sees no button, and the server rejects the POST."""
    user = User.objects.create_user("budi")
    user.groups.add(Group.objects.get(name=role))
    context = sign_in(user)
    page = context.new_page()
    schedule, may_act = rows["schedule"], role == roles.OPERATOR
    page.goto(schedule.get_absolute_url())
    assert page.get_by_role("link", name="Edit").count() == 0
    token = page.locator("[name=csrfmiddlewaretoken]").first.input_value()
    for verb, button, permission in ACTIONS:
        assert page.get_by_role("link", name=button, include_hidden=True).count() == may_act, button
        # An empty form is redisplayed with the permission, and rejected without it.
        answer = context.request.post(
            reverse(f"distcron:{verb}", args=[schedule.pk]), form={"csrfmiddlewaretoken": token}
        )
        assert answer.status == (400 if may_act else 403), verb
        assert (permission in answer.text()) is not may_act, verb
    page.goto(rows["failed"].get_absolute_url())
    assert page.get_by_text("invoice 25 closed").count() == may_act


def test_secrets_are_masked_for_superusers_in_every_format(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    """Covers the run page, the admin, and the JSON and CSV exports."""
    context, run = sign_in(), rows["failed"]
    for path in (
        run.get_absolute_url(),
        reverse("admin:distcron_run_change", args=[run.pk]),
        f"{reverse('distcron:runs_json')}?state=failed",
        f"{reverse('distcron:runs_csv')}?state=failed",
    ):
        text = context.request.get(path).text()
        assert "api_token" in text, path
        assert "hidden-value-1" not in text, path


def test_shortcuts_navigate_pages_rows_and_help(page: Page, rows: dict[str, Any]) -> None:
    """The focus stays in the help while it is open, and returns to where it was."""
    page.goto("/cron/")
    for key, name in (("h", "health"), ("a", "audit"), ("l", "locks"), ("n", "nodes")):
        page.keyboard.press("g")
        page.keyboard.press(key)
        page.wait_for_url(f"**/cron/{name}/")
    page.keyboard.press("j")
    page.keyboard.press("j")
    expect(page.locator("tbody tr").nth(1).locator("a").first).to_be_focused()
    page.keyboard.press("?")
    dialog = page.get_by_role("dialog", name="Keyboard shortcuts")
    expect(dialog).to_be_visible()
    for _step in range(4):  # the focus cycles within the dialog
        page.keyboard.press("Tab")
        assert not page.evaluate("document.querySelector('main').contains(document.activeElement)")
    page.keyboard.press("Escape")
    expect(dialog).to_be_hidden()
    expect(page.locator("tbody tr").nth(1).locator("a").first).to_be_focused()
    page.keyboard.press("k")
    page.keyboard.press("Enter")
    page.wait_for_url("**/cron/runs/?node=*")


def test_help_lists_every_shortcut_and_each_works(page: Page) -> None:
    """Covers search, row selection, pausing auto-refresh, and each page's shortcut."""
    page.goto("/cron/schedules/")
    pages = page.locator("a[data-dc-key]").evaluate_all("all => all.map((e) => e.dataset.dcKey)")
    page.keyboard.press("?")
    listed = [
        text.replace("\n", " ") for text in page.locator("#dc-shortcuts dt").all_inner_texts()
    ]
    assert listed == [*pages, "/", "j k", "Enter", "x", "p", "u", "?"]
    assert len(set(pages)) == len(pages) > 10
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_be_hidden()

    page.keyboard.press("p")
    expect(page.locator("#dc-live")).to_have_text("Paused")
    page.keyboard.press("p")
    expect(page.locator("#dc-live")).to_have_text("Live")
    page.keyboard.press("j")
    page.keyboard.press("x")
    expect(page.locator("tbody [type=checkbox]").first).to_be_checked()
    page.keyboard.press("/")
    page.keyboard.type("?gl")  # shortcuts are ignored while typing
    expect(page.locator("main [data-dc-key='/']")).to_have_value("?gl")


def test_refresh_interval_is_configurable_and_remembered(page: Page) -> None:
    page.goto("/cron/nodes/")
    page.get_by_text("Display", exact=True).click()
    page.get_by_label("Auto-refresh", exact=True).select_option("15")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("[data-dc-seconds='15.0']")).to_be_attached()
    page.goto("/cron/locks/")
    with page.expect_response(lambda answer: "fragment=live" in answer.url) as polled:
        page.clock.run_for(16_000)
    assert polled.value.headers["x-distcron-poll"] == "15.0"


def test_drain_form_explains_the_consequences(page: Page, rows: dict[str, Any]) -> None:
    page.goto("/cron/nodes/")
    page.get_by_role("link", name="Drain…").first.click()
    page.get_by_text("The node stops claiming runs.").wait_for()
    page.get_by_label("Reason").fill("new kernel")
    page.get_by_role("button", name="Drain node").dblclick()
    page.get_by_text("is draining.").wait_for()
    rows["nodes"][0].refresh_from_db()
    assert rows["nodes"][0].state == "draining"
