"""Every chart has the same size, whatever history it shows."""

from datetime import datetime, timedelta

import pytest
from playwright.sync_api import Browser

from distcron_app.database.instants import database_now
from distcron_app.models import Node, Run, RunDay, Schedule
from tests.browser.conftest import SignIn
from tests.browser.pictures import create_sample_totals
from tests.browser.seed import unsaved_run
from tests.factories import make_node, make_schedule

pytestmark = pytest.mark.django_db(transaction=True)

DAY, SECOND = timedelta(days=1), timedelta(seconds=1)
# The number of runs, the time between their scheduled times, and the time between their starts.
HISTORIES = {
    "no run": (0, DAY, DAY),
    "one run": (1, DAY, DAY),
    "a backfill": (210, DAY, SECOND),
    "every second": (600, SECOND, SECOND),
    "a year": (365, DAY, DAY),
}
# The least and the greatest height of each chart in pixels, from a phone to a desktop.
HEIGHTS = {
    "dc-spark": (20, 30),
    "dc-durations": (70, 130),
    "dc-drift": (70, 130),
    "dc-strip": (24, 40),
    "dc-outcomes": (5, 12),
    "dc-line": (18, 18),
    "dc-timeline": (30, 150),
    "dc-days": (150, 170),
    "dc-loads": (100, 220),
    "dc-plot": (200, 320),
}
MEASURE = """() => [...document.querySelectorAll(
    "main svg:not(svg svg, .dc-icon, .dc-key, .dc-legend svg), .dc-plot"
)].map((chart) => [[...chart.classList].at(-1), chart.getBoundingClientRect().height])
  .filter(([, height]) => height)"""


@pytest.mark.parametrize("history", HISTORIES)
def test_every_chart_keeps_its_size(
    browser: Browser, sign_in: SignIn, live_server, history: str
) -> None:
    now, node = database_now(), make_node()
    schedule = make_schedule(cron="0 2 * * *")
    runs = _create_runs(schedule, node, now, *HISTORIES[history])
    if runs:
        create_sample_totals(node, now)
    if history == "a year":
        RunDay.objects.create(schedule=schedule, day=(now - 40 * DAY).date(), succeeded=86_400)
    paths = ["", "schedules/", "timeline/?zoom=15m", "calendar/", "forecast/", "latency/"]
    paths = [f"/cron/{path}" for path in paths] + [run.get_absolute_url() for run in runs[-1:]]
    # A plain context, because axe is slow on hundreds of runs, and other tests check these pages.
    session = sign_in().storage_state()
    page, seen = browser.new_page(base_url=live_server.url, storage_state=session), set()
    for path in [*paths, schedule.get_absolute_url()]:
        page.goto(path)
        page.evaluate("document.querySelector('#claim')?.setAttribute('open', '')")
        for width in (360, 1280):
            page.set_viewport_size({"width": width, "height": 800})
            for name, height in page.evaluate(MEASURE):
                least, most = HEIGHTS[name]
                assert least <= height <= most, (path, width, name)
                seen.add(name)
    text = page.inner_text("main")
    page.close()
    if runs:
        assert seen >= HEIGHTS.keys() - {"dc-drift"}
        days = "1 day" if history == "every second" else "90 days"
        assert f"{days} (UTC)" in text
    else:
        assert "dc-loads" in seen
    assert ("dc-drift" in seen) == (len(runs) > 1)


def _create_runs(
    schedule: Schedule, node: Node, now: datetime, count: int, step: timedelta, pace: timedelta
) -> list[Run]:
    last = now - 5 * SECOND
    Run.objects.bulk_create(
        unsaved_run(
            schedule,
            last - ago * pace,
            "succeeded",
            scheduled_at=last - ago * step,
            node=node,
            seconds=0.2 + ago % 5 / 10,
        )
        for ago in reversed(range(count))
    )
    return list(Run.objects.order_by("pk"))
