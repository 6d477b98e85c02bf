"""Browser fixtures: Chromium, signed-in users and sample data.

Every visited page is checked for CSP violations, console errors and warnings, serious or critical
axe findings, and horizontal scrolling. Pages opened with ``goto`` are checked immediately; pages
reached by a click are reopened and checked after the test.
"""

import os
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse
from playwright.sync_api import (
    Browser,
    BrowserContext,
    ConsoleMessage,
    Frame,
    Locator,
    Page,
    Response,
    expect,
    sync_playwright,
)

from distcron_app import urls
from distcron_app.models import AuditEntry
from distcron_app.views.cache import clear_caches
from tests.browser.seed import seed, seed_shops

CHROMIUM = os.environ.get("CHROMIUM", "/usr/bin/chromium")
# Resolve the bundled nginx configuration's server name to this machine.
FLAGS = ["--no-sandbox", "--disable-gpu", "--host-resolver-rules=MAP *.example.org 127.0.0.1"]
# Browser context options. Each pairwise combination of language, theme and width
# occurs once.
LOOKS = [
    pytest.param(
        {"locale": locale, "color_scheme": theme, "viewport": {"width": width, "height": 800}},
        id=f"{locale}-{theme}-{width}",
    )
    for locale, theme, width in (
        ("en", "light", 1280),
        ("en", "dark", 360),
        ("id", "light", 360),
        ("id", "dark", 1280),
    )
]
# A 640 px window at 200% zoom, with forced colours and reduced motion.
ZOOMED = {
    "viewport": {"width": 320, "height": 400},
    "forced_colors": "active",
    "reduced_motion": "reduce",
}
LOOKS.append(pytest.param(ZOOMED, id="zoomed"))
# Routes that do not return an HTML page.
NO_PAGES = {
    *("display", "run_log", "run_output", "runs_csv", "runs_json"),
    *("live", "ready", "metrics", "badge", "feed"),
    *(route.name for route in urls.urlpatterns if route.name.startswith("api_")),
}
# Routes that need data missing from the seed, such as a held lock. Other tests visit them.
NEEDS_MORE = {
    *("end_silence", "release_lock", "run_failures_again", "silence_failures", "spread"),
    *("retry_job_failures", "silence_job_failures", "end_job_silence"),
}
# axe findings in Django's own admin: the changelist search field, and inline links such as
# breadcrumbs.
KNOWN_IN_DJANGO = ("label-title-only", "link-in-text-block")
MOST_TABS = 25
# Pages that axe is checking. It injects styles, which the CSP blocks.
_under_axe: set[Page] = set()
OpenContext = SignIn = Callable[..., BrowserContext]


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    # Playwright keeps an event loop in this thread, where Django then refuses its ORM.
    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"
    expect.set_options(timeout=30_000)  # The same timeout as for actions; the default is 5 s.
    with sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        yield started
        started.close()
    del os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"]


@pytest.fixture(autouse=True)
def _clear_view_caches() -> None:
    """Clear the view caches, which may hold another test's data."""
    clear_caches()


@pytest.fixture
def rows() -> dict[str, Any]:
    """Seed a week of sample data and return the notable rows."""
    return seed()


@pytest.fixture(params=[10, 2000], ids="{}-schedules".format)
def shops(request: pytest.FixtureRequest) -> int:
    """Seed a small and a large project with ``seed_shops()``, and return its size."""
    seed_shops(request.param)
    return int(request.param)


@pytest.fixture
def problems() -> Iterator[list[str]]:
    """Collect the problems found on visited pages. A test that expects some must clear them."""
    found: list[str] = []
    yield found
    assert found == []


@pytest.fixture
def open_context(browser: Browser, problems: list[str]) -> Iterator[OpenContext]:
    """Return a factory for browser contexts.

    Problems on the pages that they visit fail the test. The contexts are closed afterwards.
    """
    opened: list[BrowserContext] = []
    visits: list[_Visits] = []

    def open_one(**options: Any) -> BrowserContext:
        context = browser.new_context(**options)
        # Without JavaScript, axe cannot run and CSP violations are not reported.
        if options.get("java_script_enabled", True):
            visits.append(_Visits(context, problems))
        opened.append(context)
        return context

    yield open_one
    for each in visits:
        each.finish()
    for context in opened:
        context.close()


@pytest.fixture
def sign_in(open_context: OpenContext, live_server: Any) -> SignIn:
    """Return a function that opens a browser for ``user``, a superuser if not given."""

    def sign_in_as(user: User | None = None, **options: Any) -> BrowserContext:
        context = open_context(base_url=live_server.url, **options)
        client = Client()
        client.force_login(user or _superuser())
        cookie = client.cookies["sessionid"].value
        context.add_cookies([{"name": "sessionid", "value": cookie, "url": live_server.url}])
        return context

    return sign_in_as


@pytest.fixture
def page(sign_in: SignIn, rows: dict[str, Any]) -> Page:
    """Return a page with a clock that the test controls."""
    opened = sign_in().new_page()
    opened.clock.install()
    return opened


def addresses(rows: dict[str, Any]) -> list[str]:
    """Return the URL of every page for the sample rows."""
    runs = ("running", "failed", "lost", "recovered", "skipped", "coalesced", "queued")
    found = [rows[name].get_absolute_url() for name in (*runs, "paused")]
    ids = {"schedule_id": rows["schedule"].pk, "run_id": rows["running"].pk}
    ids |= {"backfill_id": rows["backfill"].pk, "node_id": rows["nodes"][0].pk}
    ids |= {"pause_id": 1}
    ids |= {"second": int(rows["now"].timestamp())}
    ids |= {"entry_id": AuditEntry.objects.filter(verb="change").latest("pk").pk}
    for route in urls.urlpatterns:
        if route.name not in NO_PAGES | NEEDS_MORE:
            given = [ids[name] for name in route.pattern.converters]
            found.append(reverse(f"distcron:{route.name}", args=given))
    return list(dict.fromkeys(found))


def choose_weekdays(page: Page) -> None:
    """Fill in the schedule form for 09:00 from Monday to Friday."""
    page.check("[name=kind][value=weeks]")
    for day in range(1, 6):
        page.check(f"[name=plain_weekdays][value='{day}']")
    page.fill("#id_plain_at", "09:00")


def tab_to(page: Page, target: Locator) -> None:
    """Press Tab until the element has the focus."""
    for _step in range(MOST_TABS):
        page.keyboard.press("Tab")
        if target.evaluate("element => element === document.activeElement"):
            return
    pytest.fail(f"{MOST_TABS} times Tab did not lead to {target}")


def inspect(page: Page, part: str | None = None) -> list[str]:
    """Return the page's current problems, other than console messages.

    ``part`` is a selector that limits the check.
    """
    path = page.url
    found = []
    wide, width = page.evaluate(
        "[document.documentElement.scrollWidth, document.documentElement.clientWidth]"
    )
    if wide > width:
        found.append(f"{path}: {wide} px wide in a window of {width} px")
    known = () if page.locator("body.dc-body").count() else KNOWN_IN_DJANGO
    _under_axe.add(page)
    violations = Axe().run(page, part).response["violations"]
    _under_axe.discard(page)
    for finding in violations:
        if finding["impact"] in ("serious", "critical") and finding["id"] not in known:
            places = [f"{node['html'][:160]} ({_cause(node)})" for node in finding["nodes"][:5]]
            found.append(f"{path}: {finding['help']}: {'; '.join(places)}")
    return found


def _cause(node: dict[str, Any]) -> str:
    return "; ".join(check["message"] for check in node["any"] + node["all"] + node["none"])


def _superuser() -> User:
    return User.objects.filter(username="ratna").first() or User.objects.create_superuser("ratna")


class _Visits:
    """The pages that were opened in a context, each inspected once."""

    def __init__(self, context: BrowserContext, problems: list[str]) -> None:
        self._context = context
        self._problems = problems
        self._seen: dict[str, bool] = {}
        context.on("page", self._follow)
        context.on("console", self._note)
        context.on("weberror", lambda error: problems.append(str(error.error)))

    def finish(self) -> None:
        """Inspect the pages reached by clicks."""
        left = [path for path, is_seen in self._seen.items() if not is_seen]
        page = self._context.new_page() if left else None
        for path in left:
            page.goto(path)

    def _follow(self, page: Page) -> None:
        go = page.goto

        def goto(path: str, **options: Any) -> Response | None:
            answer = go(path, **options)
            self._problems += inspect(page)
            self._seen[page.url] = True
            return answer

        page.goto = goto
        page.on("framenavigated", lambda frame: self._arrive(page, frame))

    def _arrive(self, page: Page, frame: Frame) -> None:
        if frame == page.main_frame and frame.url.startswith("http"):
            self._seen.setdefault(frame.url, False)

    def _note(self, message: ConsoleMessage) -> None:
        if message.type not in ("error", "warning") or message.page in _under_axe:
            return
        # Ignore the page's own error status, and the admin's missing favicon.
        at = message.location["url"]
        if at != message.page.url and not at.endswith("/favicon.ico"):
            self._problems.append(f"{message.page.url}: {message.text}")
