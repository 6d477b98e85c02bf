"""The admin is readable and usable under third-party themes."""

import os
import subprocess
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.services import HOST, free_port, wait_for

SEED = "from tests.browser.seed import seed; seed()"
LIST = "/admin/distcron/schedule/"
ASKING = [f"{LIST}act/{verb}/?ids=2,3" for verb in ("run", "zone")]
PAGES = [
    *(LIST, f"{LIST}add/", f"{LIST}2/change/", f"{LIST}2/history/", *ASKING),
    *("/admin/distcron/run/", "/admin/distcron/run/1/change/", "/admin/distcron/calendar/add/"),
]
# Finds text with a contrast ratio below 3. Link and label colours come from the theme, and
# some are below 4.5.
FAINT_TEXT = """(root) => {
  const canvas = document.createElement("canvas").getContext("2d", { willReadFrequently: true });
  const rgb = (color) => {
    canvas.clearRect(0, 0, 1, 1); canvas.fillStyle = color; canvas.fillRect(0, 0, 1, 1);
    return canvas.getImageData(0, 0, 1, 1).data;
  };
  const light = ([r, g, b]) => [r, g, b].map((v) => v / 255)
    .map((v) => (v <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4))
    .reduce((sum, v, i) => sum + v * [0.2126, 0.7152, 0.0722][i], 0);
  const behind = (element) => {
    for (let at = element; at; at = at.parentElement) {
      const color = rgb(getComputedStyle(at).backgroundColor);
      if (color[3] > 0) return color;
    }
    return [255, 255, 255];
  };
  const faint = [];
  const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  for (let node = walker.nextNode(); node; node = walker.nextNode()) {
    const element = node.parentElement;
    if (!node.data.trim() || !element.getClientRects().length) continue;
    const [a, b] = [light(rgb(getComputedStyle(element).color)), light(behind(element))];
    const ratio = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
    if (ratio < 3) faint.push(`${ratio.toFixed(2)} ${node.data.trim().slice(0, 40)}`);
  }
  return faint;
}"""
# Finds inputs that cannot be distinguished from their background.
UNSEEN_INPUTS = """() => {
  const paper = (element) => {
    for (let at = element; at; at = at.parentElement) {
      const color = getComputedStyle(at).backgroundColor;
      if (color !== "rgba(0, 0, 0, 0)") return color;
    }
  };
  const typed = "input:not([type=hidden], [type=checkbox], [type=submit]), textarea, select";
  return [...document.querySelectorAll(`form:has([name=reason]) :is(${typed}), #id_name, #id_cron`)]
    .filter((input) => input.getClientRects().length)
    .filter((input) => parseFloat(getComputedStyle(input).borderBottomWidth) === 0)
    .filter((input) => paper(input) === paper(input.parentElement))
    .map((input) => input.name);
}"""

# Finds overlapping buttons and inputs in the schedule form.
OVERLAPPING = """() => {
  const some = "#id_name, #id_key, #id_plain_at, #id_days_frequency, .dc-pills label";
  const all = [...document.querySelectorAll(some)]
    .map((each) => [each, each.getBoundingClientRect()]);
  return all.filter(([one, a]) => all.some(([other, b]) => one !== other
    && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom))
    .map(([one]) => one.name || one.textContent.trim());
}"""


@pytest.fixture(scope="module", params=["stock", "unfold", "jazzmin", "grappelli"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Serve the demo project with a theme and the sample data, and return its URL."""
    theme = request.param
    if theme != "stock" and find_spec(theme) is None:
        pytest.skip(f"{theme} is not installed")
    environment = os.environ | {
        "THEME": theme,
        "DJANGO_SETTINGS_MODULE": "tests.browser.themed",
        "DISTCRON_DATA_DIR": str(tmp_path_factory.mktemp(theme)),
        "DATABASE_URL": "",
        "REDIS_URL": "",
        "DJANGO_SUPERUSER_PASSWORD": "ratna",
    }

    def manage(*words: str) -> list[str]:
        return [sys.executable, "manage.py", *words]

    root = Path(__file__).parent.parent.parent
    account = ("createsuperuser", "--noinput", "--username=ratna", "--email=ratna@shop.test")
    for words in (("migrate", "-v0"), account, ("shell", "-v0", "-c", SEED)):
        subprocess.run(manage(*words), cwd=root, env=environment, check=True, timeout=60)
    address = f"http://{HOST}:{free_port()}"
    server = subprocess.Popen(
        manage("runserver", "--noreload", address.removeprefix("http://")),
        cwd=root,
        env=environment,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )

    def answers() -> bool:
        try:
            return bool(urlopen(f"{address}/live").status == 200)
        except URLError:
            return False

    try:
        wait_for(answers, 30, f"the site under {theme}")
        yield address
    finally:
        server.terminate()
        server.wait(10)


def signed_in(browser: Browser, site: str) -> Page:
    context = browser.new_context(base_url=site)
    # The admin has no favicon.
    context.route("**/favicon.ico", lambda route: route.fulfill(status=204))
    page = context.new_page()
    page.goto(LIST)
    page.fill("[name=username]", "ratna")
    page.fill("[name=password]", "ratna")
    page.press("[name=password]", "Enter")
    page.wait_for_url(f"**{LIST}")
    return page


def test_every_page_is_readable_and_usable(browser: Browser, site: str) -> None:
    page = signed_in(browser, site)
    refused: list[str] = []
    page.on("console", lambda message: refused.append(message.text))
    for address in PAGES:
        answer = page.goto(address)
        assert answer is not None and answer.status == 200, address
        assert page.evaluate(UNSEEN_INPUTS) == [], address
        assert page.evaluate(OVERLAPPING) == [], address
        for ours in page.locator(".distcron-page").all():
            assert ours.locator("h1").is_visible(), address
            assert ours.evaluate(FAINT_TEXT) == [], address
        if "content-security-policy" in answer.headers:
            assert refused == [], address
    page.goto(f"{LIST}add/")
    if page.locator("#id_max_attempts").is_hidden():  # Not every theme folds sections.
        page.get_by_text("Retries and timeout").click()
    expect(page.locator("#id_backoff_delays")).to_be_hidden()
    page.fill("#id_max_attempts", "3")
    expect(page.locator("#id_backoff_delays")).to_be_visible()
    page.context.close()


def test_list_button_pauses_a_schedule_without_javascript(browser: Browser, site: str) -> None:
    signed = signed_in(browser, site)
    # unfold shows nothing at all without its own scripts.
    needs_scripts = "x-cloak" in signed.request.get(LIST).text()
    context = browser.new_context(
        base_url=site,
        storage_state=signed.context.storage_state(),
        java_script_enabled=needs_scripts,
    )
    page = context.new_page()
    page.goto(f"{LIST}?q=invoice-close")
    page.click("button[aria-label='Pause: Close invoices']")
    page.fill("[name=reason]", "Books are closed")
    page.click(".distcron-main")
    page.goto(f"{LIST}?q=invoice-close")
    assert "Books are closed" in page.inner_text("#result_list")
    signed.context.close()
    context.close()


def test_filters_are_offered_and_a_set_one_can_be_removed(browser: Browser, site: str) -> None:
    page = signed_in(browser, site)
    # A link, or an option whose value is the query or the tag.
    offered = "a[href*='tag=billing'], option[value*='tag=billing'], option[data-name=tag]"
    expect(page.locator(offered).first).to_be_attached()
    page.goto(f"{LIST}?tag=billing&q=close")
    removal = page.get_by_role("link", name="Remove filter Tag: billing")
    assert removal.evaluate("link => link.offsetWidth > link.offsetHeight")
    removal.click()
    page.wait_for_url(f"**{LIST}?q=close")
    page.context.close()
