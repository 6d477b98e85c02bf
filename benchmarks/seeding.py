"""Create the schedule that a backlog is copied from. Runs in a Django subprocess."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from distcron_app.models import Schedule

DAY_SECONDS = 86_400


def add_due_schedule(key: str, fields: Mapping[str, Any]) -> None:
    """Add a daily schedule that is already due, and does not misfire while it waits."""
    due_at = datetime.now(UTC).replace(microsecond=0)
    schedule = Schedule(
        key=key,
        name=key,
        kind="interval",
        interval_seconds=DAY_SECONDS,
        interval_anchor=due_at,
        misfire_grace_seconds=DAY_SECONDS // 2,
        **fields,
    )
    schedule.full_clean()
    schedule.save()
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=due_at)
