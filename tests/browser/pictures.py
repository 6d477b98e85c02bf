"""Take the documentation's screenshots: ``make pictures`` writes docs/images/.

Uses the browser tests' sample data, plus a year of totals so that no chart is empty.
"""

import random
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from distcron_app.clock import Clock
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.models import Node, Run, Schedule
from tests.browser.conftest import SignIn, choose_weekdays
from tests.integration.lock_rows import hold, redis_locks, remove_ttl

pytestmark = pytest.mark.django_db(transaction=True)

IMAGES = Path(__file__).parents[2] / "docs" / "images"
MOST_BYTES = 150_000


def test_pictures_are_taken(sign_in: SignIn, rows: dict[str, Any]) -> None:
    create_sample_totals(rows["nodes"][0], rows["now"])
    schedule, running = rows["schedule"], rows["running"]
    # The failure must be the schedule's latest outcome.
    schedule.runs.filter(state="succeeded", due_at__gt=rows["failed"].due_at).delete()
    wide = sign_in(viewport={"width": 1280, "height": 820}).new_page()
    # Short enough to share the README's first screen with the commands.
    take_screenshot(wide, "overview", "/cron/", clip={"x": 0, "y": 0, "width": 1280, "height": 732})
    take_screenshot(wide, "schedules", "/cron/schedules/")
    take_screenshot(wide, "schedule", schedule.get_absolute_url())
    take_screenshot(wide, "timeline", "/cron/timeline/?zoom=6h")
    take_screenshot(wide, "calendar", "/cron/calendar/")
    take_screenshot(wide, "forecast", "/cron/forecast/")
    take_screenshot(wide, "failures", "/cron/failures/")
    take_screenshot(wide, "notifications", "/cron/notifications/")
    with redis_locks() as namespace:
        hold(f"schedule:{running.schedule_id}", "a" * 32, holder="web-1", namespace=namespace)
        hold("name:monthly-export", "c" * 32, holder="web-2", namespace=namespace)
        hold("name:orphan", "d" * 32, holder="", namespace=namespace)
        remove_ttl("name:orphan", namespace)
        take_screenshot(wide, "locks", "/cron/locks/")
        low = sign_in(viewport={"width": 1280, "height": 320}).new_page()
        without_footer = {"x": 0, "y": 0, "width": 1280, "height": 1330}
        take_screenshot(low, "run", running.get_absolute_url(), full_page=True, clip=without_footer)

    form = sign_in(viewport={"width": 1280, "height": 1280}).new_page()
    form.goto("/admin/distcron/schedule/add/")
    form.get_by_label("Name:").fill("Weekly report")
    form.get_by_label("Job:").fill("project.demo.slow_report")
    choose_weekdays(form)
    form.get_by_text("At 09:00, Monday to Friday").first.wait_for()
    save(form, "form")

    indonesian = sign_in(viewport={"width": 1280, "height": 820}, locale="id").new_page()
    take_screenshot(indonesian, "indonesian", "/cron/nodes/")
    narrow = {"viewport": {"width": 360, "height": 780}, "color_scheme": "dark"}
    take_screenshot(sign_in(**narrow).new_page(), "dark", "/cron/")


def take_screenshot(page: Any, name: str, path: str, **options: Any) -> None:
    # No node is running, so keep the sample data from becoming overdue.
    now = Clock().now()
    Node.objects.exclude(state="dead").update(heartbeat_at=now)
    Run.objects.filter(state="queued").update(due_at=now)
    for due in Schedule.objects.filter(next_run_at__lt=now):
        Schedule.objects.filter(pk=due.pk).update(next_run_at=due.first_after(now))
    page.goto(path)
    save(page, name, **options)


def save(page: Any, name: str, **options: Any) -> None:
    IMAGES.mkdir(exist_ok=True)
    picture = page.screenshot(path=IMAGES / f"{name}.png", animations="disabled", **options)
    assert len(picture) < MOST_BYTES, f"{name}.png has {len(picture):,} bytes"


def create_sample_totals(node: Node, now: datetime) -> None:
    """Create daily totals for a year and per-minute totals for the last hour."""
    draw = random.Random(7)
    totals = NodeTotals(Clock())
    totals.begin(node.pk)
    for ago in range(1, 365):
        at = now - timedelta(days=ago)
        totals.ended("succeeded", at, 420 + draw.randrange(80))
        totals.ended("failed", at, draw.choice((*[0] * 16, 2, 3, 9, 60)))
    for ago in range(1, 60):
        at = now - timedelta(minutes=ago)
        ran = 4 + draw.randrange(4) + 9 * (ago % 10 == 0)
        totals.ended("succeeded", at, ran)
        totals.ended("failed", at, int(ago in (31, 32, 47)))
        totals.ended("skipped", at, int(ago % 17 == 0))
        for _start in range(ran):
            totals.started(timedelta(milliseconds=draw.lognormvariate(3.6, 0.6)), at)
    totals.write(force=True)
