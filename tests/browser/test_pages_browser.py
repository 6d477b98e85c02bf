"""Content Security Policy and auto-refresh in Chromium."""

from typing import Any

import pytest
from django.urls import reverse
from playwright.sync_api import Page, Route, expect

from distcron_app.models import Run, RunOutput, Schedule
from tests.browser.conftest import LOOKS, SignIn, addresses

pytestmark = pytest.mark.django_db(transaction=True)

MINUTE_MS = 60_000
# A page's visible text. If tables are shown as cards, each card repeats the column headers.
WORDS = """() => {
  const words = [];
  const walker = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  for (let node = walker.nextNode(); node; node = walker.nextNode()) {
    const element = node.parentElement;
    if (element.closest("thead, svg, option") || !element.checkVisibility()) continue;
    const text = node.data.trim();
    if (text && element.getBoundingClientRect().width > 1) words.push(text);
  }
  return words;
}"""


def polls(page: Page) -> list[str]:
    asked: list[str] = []
    page.on("request", lambda request: "fragment=live" in request.url and asked.append(request.url))
    return asked


@pytest.mark.parametrize("look", LOOKS)
def test_every_page_is_accessible_and_fits_the_viewport(
    sign_in: SignIn, rows: dict[str, Any], look: dict[str, Any]
) -> None:
    """Covers each theme, 320 px, forced colours and 200% zoom."""
    page = sign_in(**look).new_page()
    for path in addresses(rows):
        answer = page.goto(path)
        assert answer is not None
        assert answer.status == 200, path


@pytest.mark.parametrize("locale", ["en", "id"])
def test_name_columns_keep_a_readable_width(
    sign_in: SignIn, rows: dict[str, Any], locale: str
) -> None:
    page = sign_in(viewport={"width": 1280, "height": 800}, locale=locale).new_page()
    for name in ("nodes", "runs", "schedules"):
        page.goto(reverse(f"distcron:{name}"))
        # Find and measure them in one step, because a poll may replace them.
        widths = page.evaluate(
            "[...document.querySelectorAll('.dc-table tbody th')]"
            ".map(each => each.getBoundingClientRect().width)"
        )
        assert widths
        assert min(widths) >= 110


@pytest.mark.parametrize("has_scripts", [True, False])
def test_mobile_navigation_shows_the_current_page(sign_in: SignIn, has_scripts: bool) -> None:
    telephone = {"width": 360, "height": 780}
    page = sign_in(java_script_enabled=has_scripts, viewport=telephone).new_page()
    for path in ("/cron/", "/cron/timeline/", "/cron/audit/"):
        page.goto(path)
        expect(page.locator(".dc-nav [aria-current]")).to_be_in_viewport(ratio=1)


def test_language_names_fit_in_the_menu(sign_in: SignIn) -> None:
    page = sign_in(locale="id").new_page()
    page.goto("/cron/")
    page.get_by_text("Tampilan").click()
    names = page.locator(".dc-menu .dc-choice")
    assert names.evaluate("each => each.scrollWidth <= each.clientWidth")


def test_forced_colours_show_selection_and_progress(sign_in: SignIn, rows: dict[str, Any]) -> None:
    page = sign_in(forced_colors="active").new_page()
    page.goto("/cron/timeline/")
    line = "each => getComputedStyle(each).borderBottomColor"
    ground = "each => getComputedStyle(each).backgroundColor"
    here = page.locator(".dc-nav [aria-current]").evaluate(line)
    assert page.locator(".dc-nav a").evaluate_all(f"all => all.map({line})").count(here) == 1
    choice = page.locator(".dc-choice").first
    assert choice.locator("[aria-current]").evaluate(ground) != choice.evaluate(ground)
    page.goto(rows["running"].get_absolute_url())
    # Use one step, because auto-refresh replaces the element every two seconds.
    adjusted = "getComputedStyle(document.querySelector('progress')).forcedColorAdjust"
    assert page.evaluate(adjusted) == "none"


def test_overview_follows_a_run_without_a_reload(page: Page, rows: dict[str, Any]) -> None:
    page.goto("/cron/")
    page.evaluate("window.isSamePage = true")
    Run.objects.filter(pk=rows["running"].pk).update(progress_message="Page 79 of 80")
    page.clock.run_for(6_000)
    page.get_by_text("Page 79 of 80").wait_for()
    assert page.evaluate("window.isSamePage") is True
    assert page.locator("#dc-live").inner_text() == "Live"


def test_run_page_stops_polling_when_the_run_ends(page: Page, rows: dict[str, Any]) -> None:
    page.goto(rows["running"].get_absolute_url())
    Run.objects.filter(pk=rows["running"].pk).update(state="succeeded", finished_at=rows["now"])
    page.clock.run_for(3_000)
    page.get_by_text("The job completed successfully.").wait_for()
    expect(page.locator("#dc-region-rest .dc-steps")).to_contain_text("Finished")
    page.clock.run_for(1_000)
    asked = polls(page)
    page.clock.run_for(MINUTE_MS)
    assert asked == []
    assert page.locator("#dc-live").inner_text() == "Final"


def test_hidden_tab_does_not_poll(page: Page) -> None:
    page.goto("/cron/")
    asked = polls(page)
    page.evaluate("""() => {
      Object.defineProperty(document, "hidden", { configurable: true, get: () => true });
      document.dispatchEvent(new Event("visibilitychange"));
    }""")
    page.clock.run_for(MINUTE_MS)
    assert asked == []
    with page.expect_request(lambda request: "fragment=live" in request.url):
        page.evaluate("""() => {
          delete document.hidden;
          document.dispatchEvent(new Event("visibilitychange"));
        }""")


def test_refresh_is_suspended_while_details_are_open(page: Page, rows: dict[str, Any]) -> None:
    Run.objects.filter(pk=rows["failed"].pk).update(state="lost")
    RunOutput.objects.filter(pk=rows["failed"].pk).update(output="")  # its log would be polled
    page.goto(rows["failed"].get_absolute_url())
    page.get_by_text("Full traceback").click()
    page.locator("h1").click()
    asked = polls(page)
    page.clock.run_for(MINUTE_MS)
    assert asked == []
    assert page.locator("#dc-live").inner_text() == "On hold"
    page.get_by_text("Full traceback").click()
    page.evaluate("document.activeElement.blur()")
    with page.expect_request(lambda request: "fragment=live" in request.url):
        page.clock.run_for(16_000)


def test_refresh_is_suspended_while_a_link_has_focus(page: Page) -> None:
    page.goto("/cron/")
    page.locator("#upcoming a").first.focus()
    asked = polls(page)
    page.clock.run_for(MINUTE_MS)
    assert asked == []
    assert page.locator("#dc-live").inner_text() == "On hold"


def test_text_selection_suspends_refresh_and_idle_polls_render_no_page(page: Page) -> None:
    page.goto("/cron/schedules/")
    words = page.locator("tbody .dc-sub").first
    words.select_text()
    asked = polls(page)
    page.clock.run_for(MINUTE_MS)
    assert asked == []
    assert page.evaluate("String(document.getSelection())") == words.inner_text()
    page.evaluate("document.getSelection().removeAllRanges()")
    answers = []
    for _ in range(3):  # a minute may have passed since the last one, and "in 9 min" become 8
        with page.expect_response(lambda answer: "fragment=live" in answer.url) as idle:
            page.clock.run_for(16_000)
        answers.append(idle.value.status)
    assert 304 in answers


def test_region_shows_its_age_while_the_server_fails(page: Page, problems: list[str]) -> None:

    def refuse(route: Route) -> None:
        route.fulfill(status=503, body="")

    page.goto("/cron/")
    page.route("**/*fragment=live*", refuse)
    with page.expect_response(lambda response: response.status == 503):
        page.clock.run_for(5_500)
    page.clock.run_for(7_000)
    label = page.locator(".dc-live--stale")
    label.wait_for()
    assert label.inner_text().startswith("Stale 1")
    page.unroute("**/*fragment=live*", refuse)
    page.clock.run_for(MINUTE_MS)
    page.locator(".dc-live--live").wait_for()
    problems.clear()


@pytest.mark.parametrize("name", ["overview", "runs", "nodes", "failures"])
def test_narrow_viewport_shows_all_text(sign_in: SignIn, rows: dict[str, Any], name: str) -> None:
    """All text shown at 1280 px is also shown at 320 px, where tables become cards."""
    page = sign_in(reduced_motion="reduce").new_page()
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto(reverse(f"distcron:{name}"))
    page.keyboard.press("p")  # a poll in between would change the relative times
    wide = page.evaluate(WORDS)
    page.set_viewport_size({"width": 320, "height": 800})
    for folded in page.get_by_text("More filters").all():
        folded.click()
    narrow = page.evaluate(WORDS)
    assert wide
    # A card omits an empty cell.
    assert [text for text in wide if text not in narrow and text != "–"] == []
    assert page.evaluate("document.getAnimations().length") == 0


@pytest.mark.parametrize("width", [820, 1100, 1170])
def test_tables_do_not_overflow_a_medium_viewport(
    sign_in: SignIn, rows: dict[str, Any], width: int
) -> None:
    page = sign_in(viewport={"width": width, "height": 800}, locale="id").new_page()
    for name in ("schedules", "runs", "nodes", "queue", "failures"):
        page.goto(reverse(f"distcron:{name}"))  # checks for horizontal scrolling


@pytest.mark.parametrize("width", [360, 1280])
@pytest.mark.parametrize(
    ("name", "field"),
    [("schedules", "owner"), ("runs", "owner"), ("audit", "actor"), ("notifications", "recipient")],
)
def test_a_folded_filter_is_set_and_removed_without_javascript(
    sign_in: SignIn, rows: dict[str, Any], name: str, field: str, width: int
) -> None:
    page = sign_in(java_script_enabled=False, viewport={"width": width, "height": 800}).new_page()
    page.goto(reverse(f"distcron:{name}"))
    count = page.locator("tbody tr").count()
    shown = page.locator("main [role=search] :is(.dc-field, fieldset):visible")
    on_desktop, on_phone = {"runs": (5, 2), "audit": (4, 1)}.get(name, (2, 1))
    assert shown.count() == (on_phone if width == 360 else on_desktop)
    page.get_by_text("More filters").click()
    page.locator(f"[name={field}]").fill("nobody")
    page.get_by_role("button", name="Apply").click()
    expect(page.locator("tbody tr")).to_have_count(0)
    expect(page.locator(f"[name={field}]")).to_be_hidden()
    page.get_by_role("link", name="Remove filter").click()
    expect(page.locator("tbody tr")).to_have_count(count)


def test_search_shortcut_prefers_the_lists_own_search(
    sign_in: SignIn, rows: dict[str, Any]
) -> None:
    page = sign_in(viewport={"width": 360, "height": 800}).new_page()
    page.goto("/cron/schedules/")
    page.keyboard.press("/")
    page.keyboard.type("mail")
    assert page.get_by_label("Search", exact=True).input_value() == "mail"


def test_user_theme_overrides_the_system_theme(page: Page) -> None:
    paper = "getComputedStyle(document.body).backgroundColor"
    page.goto("/cron/")
    light = page.evaluate(paper)
    page.emulate_media(color_scheme="dark")
    dark = page.evaluate(paper)
    assert dark != light
    for theme, expected in (("light", light), ("dark", dark)):
        page.emulate_media(color_scheme="dark" if theme == "light" else "light")
        page.get_by_text("Display", exact=True).click()
        page.get_by_label("Theme").select_option(theme)
        page.get_by_role("button", name="Save").click()
        page.locator(f"html[data-theme={theme}]").wait_for()
        assert page.evaluate(paper) == expected


def test_admin_and_dashboard_share_the_theme(page: Page) -> None:
    page.goto("/admin/")
    page.locator("button.theme-toggle").first.click()
    chosen = page.evaluate("localStorage.getItem('theme')")
    assert chosen in ("light", "dark")
    page.goto("/cron/")
    assert page.evaluate("document.documentElement.dataset.theme") == chosen


def test_dashboard_works_without_javascript(sign_in: SignIn, rows: dict[str, Any]) -> None:
    page = sign_in(java_script_enabled=False).new_page()
    page.goto("/cron/schedules/")
    page.get_by_role("link", name="Sync orders", exact=True).click()
    page.get_by_role("link", name="Pause…").click()
    page.get_by_label("Reason").fill("vendor outage")
    page.get_by_role("button", name="Pause").click()
    page.get_by_text("was paused.").wait_for()
    assert page.locator("#dc-live").is_hidden()
    paused = Schedule.objects.get(key="sync-orders")
    assert (paused.state, paused.state_reason) == ("paused", "vendor outage")
