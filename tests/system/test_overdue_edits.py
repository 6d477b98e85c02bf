"""Schedules that are edited while they are overdue and no node is running."""

from datetime import UTC, datetime, timedelta

from tests.system.cluster import manage

EDITS = """
from datetime import timedelta
from distcron_app.models import Schedule

schedule = Schedule.objects.get(key="saved")
schedule.ends_at = schedule.next_run_at + timedelta(days=365)
schedule.save()
Schedule.objects.filter(key="updated").update(ends_at=schedule.ends_at)
Schedule.objects.filter(key="moved").update(interval_anchor=schedule.ends_at)
"""


def test_the_due_occurrence_runs_or_is_recorded(cluster):
    due = datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=5)
    for key in ("saved", "updated", "moved"):
        cluster.add(key, "touch", every=3600, first=due)
    manage(cluster.env, "shell", "-c", EDITS)
    cluster.start_node()

    assert [(run["scheduled_at"], run["reason"]) for run in cluster.runs("moved")] == [
        (due, "edited")
    ]
    for key in ("saved", "updated"):
        assert cluster.wait_for_run(key, state="succeeded")["scheduled_at"] == due
        assert len(cluster.runs(key)) == 1
