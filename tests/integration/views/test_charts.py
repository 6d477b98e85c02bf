"""Charts in lists: shapes, text alternatives and query counts."""

import re
from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app.database.instants import database_now
from distcron_app.models import Run, Schedule
from distcron_app.queries.history.runs import newest_runs
from distcron_app.queries.history.statistics import median_duration_seconds
from distcron_app.views.charting.sparklines import sparkline
from tests.factories import make_run, make_schedule

pytestmark = pytest.mark.django_db


def add_runs(schedule: Schedule, states: str, seconds: float = 2.0) -> list[Run]:
    """Add a run for each word of ``states``, the oldest first."""
    now = database_now()
    times = {"started_at": now - timedelta(seconds=seconds), "finished_at": now}
    return [make_run(schedule=schedule, state=state, **times) for state in states.split()]


def test_the_newest_runs_of_many_schedules_take_two_queries() -> None:
    busy, quiet, unused = make_schedule(), make_schedule(), make_schedule()
    added = add_runs(busy, "succeeded " * 5)
    other = add_runs(quiet, "failed")
    with CaptureQueriesContext(connection) as captured:
        found = newest_runs([busy.pk, quiet.pk, unused.pk], count=3)
        sparkline(found[busy.pk])
    newest = {schedule_id: [run.pk for run in runs] for schedule_id, runs in found.items()}
    assert newest == {busy.pk: [run.pk for run in added[:1:-1]], quiet.pk: [other[0].pk]}
    assert len(captured) == 2


def test_outcomes_differ_in_shape_and_not_in_colour_alone() -> None:
    schedule = make_schedule()
    add_runs(schedule, "succeeded failed skipped running")
    drawn = sparkline(newest_runs([schedule.pk])[schedule.pk])
    paths = dict(re.findall(r'dc-spark__(\w+)" [^>]*d="([^"]+)"', drawn))
    shapes = {re.sub(r"^M[\d.]+", "", path) for path in paths.values()}
    assert set(paths) == {"good", "bad", "idle", "open"} and len(shapes) == 4
    assert "style" not in drawn


def test_a_chart_has_a_text_alternative() -> None:
    schedule = make_schedule()
    add_runs(schedule, "failed succeeded succeeded failed failed")
    drawn = sparkline(newest_runs([schedule.pk])[schedule.pk])
    assert "<title>Last 5 runs: 3 failed, 2 succeeded. Latest: failed.</title>" in drawn


def test_the_middle_duration_is_of_runs_that_succeeded() -> None:
    schedule = make_schedule()
    for seconds in (1.0, 3.0, 50.0):
        add_runs(schedule, "succeeded", seconds)
    add_runs(schedule, "failed", 0.5)
    assert median_duration_seconds(newest_runs([schedule.pk])[schedule.pk]) == 3.0
    assert median_duration_seconds([]) is None
