"""The latest outcome is the run with the highest id, so a catch-up creates its runs in order."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app import every, schedules
from distcron_app.testing import frozen_clock, run_due


@pytest.mark.every_database
def test_a_catch_up_creates_its_runs_oldest_first(db):
    with frozen_clock(datetime(2090, 1, 1, 0, 1, tzinfo=UTC)):
        when = every(10, "minutes", misfire="run_all", catchup_window_seconds=3600)
        schedule = schedules.create_or_update("a", "tests.echo", when, arguments={"text": "a"})
        run_due(timedelta(minutes=35))
    assert [run.scheduled_at.minute for run in schedule.runs.order_by("pk")] == [10, 20, 30]
