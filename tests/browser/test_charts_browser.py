"""Login, the overview and the chart pages in Chromium."""

import gzip
from datetime import timedelta
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import Page, Response, expect

from distcron_app.database.instants import database_now
from distcron_app.models import Deployment, Node, Run, RunDay, RunTotal
from distcron_app.queries.history.timeline import MAX_BARS
from tests.browser.conftest import LOOKS, OpenContext, SignIn, inspect, tab_to

pytestmark = pytest.mark.django_db(transaction=True)

TIME_PAGES = ["/cron/", "/cron/timeline/?zoom=24h", "/cron/calendar/", "/cron/forecast/"]
MOST_BYTES = 90_000  # for an uncached visit, gzipped
MOST_SCRIPT_BYTES = 14_000  # distcron's own scripts, with comments and uncompressed
# Counts the colours on each chart's canvas, to check that it was drawn.
COLOURS = """() => [...document.querySelectorAll("[data-dc-plot]")].map((chart) => {
  const canvas = chart.querySelector("canvas");
  const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
  return new Set(new Uint32Array(data.buffer)).size;
})"""
RECORD_AXIS_LABELS = """
window.labels = [];
const { fillText } = CanvasRenderingContext2D.prototype;
CanvasRenderingContext2D.prototype.fillText = function (text, x, y) {
  if (this.textAlign === "right") labels.push({ text, left: x - this.measureText(text).width });
  fillText.call(this, text, x, y);
};
"""


@pytest.fixture(autouse=True)
def hour(rows: dict[str, Any]) -> None:
    """Create the run totals that the seeded nodes would have recorded."""
    now = database_now()
    minute = now.replace(second=0, microsecond=0)
    node = rows["nodes"][0]
    for ago in range(60):
        RunTotal.objects.create(
            node=node,
            period="minute",
            start=minute - timedelta(minutes=ago),
            succeeded=20 + ago % 7,
            failed=ago % 9 == 0,
            lag_5=20,
            lag_9=1,
        )
    day = now.replace(hour=0, minute=0, second=0, microsecond=0)
    RunTotal.objects.create(node=node, period="day", start=day, succeeded=80, failed=9)
    # The charts keep the failures that the run table lacks only if they have been pruned.
    for each in (day, day - timedelta(days=1)):
        RunDay.objects.create(schedule=rows["paused"], day=each.date(), failed=10_000)


def test_from_the_login_to_the_overview(open_context: OpenContext, live_server: Any) -> None:
    User.objects.create_superuser("siti", password="pisang-goreng-7")
    context = open_context(base_url=live_server.url)
    page = context.new_page()
    page.goto("/admin/")
    page.get_by_label("Username").fill("siti")
    page.get_by_label("Password").fill("pisang-goreng-7")
    page.get_by_role("button", name="Log in").click()
    links = page.locator("#content-main").get_by_role("link", name="Dashboard", exact=True)
    expect(links).to_have_count(1)
    page.wait_for_load_state()  # exclude the admin's pending requests
    answers: list[Response] = []
    page.on("response", answers.append)
    links.click()
    page.get_by_text("3 nodes alive").wait_for()
    page.locator("canvas").wait_for()
    bodies = {urlsplit(answer.url).path: answer.body() for answer in answers if answer.ok}
    assert sum(len(gzip.compress(body)) for body in bodies.values()) < MOST_BYTES
    own = [body for path, body in bodies.items() if path.endswith(".js") and "uplot" not in path]
    assert len(own) == 4
    assert sum(map(len, own)) <= MOST_SCRIPT_BYTES


@pytest.mark.parametrize("look", LOOKS)
def test_chart_pages_are_accessible_and_fit_the_viewport(
    sign_in: SignIn, look: dict[str, Any]
) -> None:
    page = sign_in(**look).new_page()
    for path in TIME_PAGES:
        page.goto(path)
        for folded in page.locator("details.dc-details > summary").all():
            folded.click()
        assert inspect(page) == []


def test_charts_are_redrawn_on_refresh_and_theme_change(page: Page, rows: dict[str, Any]) -> None:
    page.goto("/cron/")
    charts = page.locator("[data-dc-plot]")
    for chart in charts.all():
        chart.locator("canvas").wait_for()
    page.clock.run_for(100)
    # Find and read them in one step, because a poll may replace them.
    assert min(page.evaluate(COLOURS)) > 3
    light = charts.first.locator(".u-marker").nth(1).evaluate("e => e.style.borderColor")
    Run.objects.filter(pk=rows["running"].pk).update(progress_message="Page 79 of 80")
    page.clock.run_for(6_000)
    page.get_by_text("Page 79 of 80").wait_for()
    page.clock.run_for(100)
    assert min(page.evaluate(COLOURS)) > 3
    page.emulate_media(color_scheme="dark")
    page.wait_for_function(
        "light => document.querySelectorAll('.u-marker')[1].style.borderColor !== light", arg=light
    )


@pytest.mark.parametrize(
    ("bucket", "locale", "unit"), [(9, "en", "ms"), (14, "en", "s"), (18, "id", "mnt")]
)
def test_axes_have_readable_units_and_are_not_clipped(sign_in, bucket, locale, unit) -> None:
    RunTotal.objects.update(succeeded=300_000, **{f"lag_{bucket}": 1000})
    page = sign_in(locale=locale).new_page()
    page.add_init_script(RECORD_AXIS_LABELS)
    page.goto("/cron/")
    page.wait_for_function("labels.length")
    labels = page.evaluate("labels")
    page.goto("/cron/latency/")
    page.wait_for_function("unit => labels.some(({text}) => text.endsWith(` ${unit}`))", arg=unit)
    labels += page.evaluate("labels")
    assert min(label["left"] for label in labels) >= 0
    assert max(len(label["text"]) for label in labels) <= 7


def test_the_last_hour_can_be_read_without_javascript(sign_in: SignIn) -> None:
    page = sign_in(java_script_enabled=False).new_page()
    page.goto("/cron/")
    page.get_by_text("Show as table").click()
    assert page.locator("[data-dc-hour] tbody tr").count() == 60
    assert not page.locator(".dc-plot").is_visible()


def test_timeline_limits_the_number_of_bars(page: Page, rows: dict[str, Any]) -> None:
    template: Run = rows["recovered"]
    now = database_now()
    values = {each.attname: getattr(template, each.attname) for each in Run._meta.fields}
    for name in ("id", "scheduled_at"):
        del values[name]
    Run.objects.bulk_create(
        Run(**values | {"due_at": at, "started_at": at, "finished_at": at + timedelta(seconds=2)})
        for at in (now - timedelta(seconds=number) for number in range(3, MAX_BARS + 3))
    )
    page.goto("/cron/timeline/?zoom=15m")
    bars = page.locator(".dc-timeline a.dc-bar")
    assert 0 < bars.count() <= MAX_BARS
    assert bars.count() == page.locator(".dc-details tbody tr").count()
    page.goto("/cron/timeline/?zoom=1h")
    assert bars.count() == 0
    assert 0 < page.locator(".dc-timeline a").count() <= MAX_BARS
    assert page.locator(".dc-timeline a").count() == page.locator(".dc-details tbody tr").count()


def test_keyboard_navigates_from_a_failed_day_to_its_runs(page: Page) -> None:
    page.goto("/cron/")
    page.keyboard.press("g")
    page.keyboard.press("c")
    page.wait_for_url("**/cron/calendar/")
    page.locator("summary", has_text="Show as table").focus()
    page.keyboard.press("Enter")
    tab_to(page, page.locator("table a", has_text="failed").first)
    page.keyboard.press("Enter")
    page.wait_for_url("**/cron/runs/?since=*")
    query = parse_qs(urlsplit(page.url).query)
    # Early in the day, the sample failures are partly yesterday's.
    failures = Run.objects.failures().values_list("finished_at", flat=True)
    assert query["since"][0] in {f"{at:%Y-%m-%d}T00:00:00Z" for at in failures}
    assert page.locator("#id_since").input_value() == query["since"][0]
    assert page.locator(".dc-table--runs tbody tr").count()


@pytest.mark.parametrize("path", ["/cron/", "/cron/latency/"])
def test_a_new_release_is_marked_in_the_charts(page: Page, rows: dict[str, Any], path) -> None:
    newer = Node.objects.filter(pk=rows["nodes"][0].pk)
    at = database_now() - timedelta(minutes=45)
    newer.update(started_at=at, release="2.4.1")
    Deployment.objects.create(at=at, release="2.4.1", before="2026.11.1")
    page.goto(path)
    marks = page.locator("[data-dc-plot]").get_by_text("▲ 2.4.1")
    marks.wait_for()
    # 45 minutes ago is a quarter into the hour. Measure in one step: a poll redraws the charts.
    positions = page.evaluate(
        """[...document.querySelectorAll(".dc-plot-mark")]
            .filter((mark) => mark.textContent.includes("2.4.1"))
            .map((mark) => mark.offsetLeft / mark.parentElement.clientWidth)"""
    )
    assert positions == pytest.approx([0.25], abs=0.05)
    page.get_by_text("Show as table").click()
    assert page.locator("[data-dc-hour] td").get_by_text("▲ 2.4.1").is_visible()
    assert inspect(page) == []


def test_the_legend_counts_successes_apart_from_failures(page: Page) -> None:
    RunTotal.objects.filter(period="minute").update(succeeded=7, failed=30)
    page.goto("/cron/")
    page.locator("#dc-live").click()  # pause the refresh, because a redraw clears the legend
    page.locator(".u-over").first.hover()
    expect(page.locator(".u-series", has_text="Succeeded").locator(".u-value")).to_have_text("7")
