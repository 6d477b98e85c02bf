"""Ended runs, and the scan that turns them into notifications."""

from datetime import timedelta
from typing import Any

from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import NotificationLook, Run, Schedule
from distcron_app.notifications.scanner import scan
from tests.factories import make_run

SECOND = timedelta(seconds=1)


def make_finished_run(
    schedule: Schedule, state: str = "failed", ago: timedelta = SECOND, **values: Any
) -> Run:
    """Return a scheduled run that ended the given time ago."""
    at = database_now() - ago
    defaults: dict[str, Any] = {
        "scheduled_at": at - SECOND,
        "due_at": at - SECOND,
        "started_at": at,
        "finished_at": at,
        "attempt": 1,
    }
    if state in Run.BROKEN_STATES:
        defaults |= {"error": "OSError: no route to host", "fingerprint": "OSError in shop.send"}
    return make_run(schedule=schedule, state=state, **defaults | values)


def scan_now() -> None:
    """Scan for events, ignoring the scan interval."""
    NotificationLook.objects.update(until=database_now() - 5 * SECOND)
    scan(get_config())
