"""Dashboard and admin URLs.

A project may include ``distcron_app.urls`` anywhere. If it does not, the dashboard is served from
the admin namespace.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, date, datetime, timedelta
from typing import Any
from urllib.parse import quote

from django.urls import NoReverseMatch, reverse


def page_url(name: str, *args: Any) -> str:
    """Return the path of a dashboard page. Raise NoReverseMatch if it is not mounted."""
    try:
        return reverse(f"distcron:{name}", args=args)
    except NoReverseMatch:
        return reverse(f"admin:distcron:{name}", args=args)


def admin_url(name: str, *args: Any) -> str:
    """Return the path of an admin page, or "" if the project does not have it."""
    try:
        return reverse(f"admin:{name}", args=args)
    except NoReverseMatch:
        return ""


def daily_runs_urls(days: Iterable[date], schedule: str | int = "") -> dict[date, str]:
    """Return the run list URL for each UTC day, optionally filtered by a schedule's id or key."""
    name = "schedule_key" if isinstance(schedule, str) else "schedule_id"
    runs = f"{page_url('runs')}?" + (f"{name}={quote(str(schedule))}&" if schedule else "")
    return {day: f"{runs}since={day}T00:00:00Z&until={day}T23:59:59.999999Z" for day in days}


def due_range_query(start: datetime, end: datetime) -> str:
    """Return the run list query string for runs due in ``[start, end)``."""
    return f"since={_iso_utc(start)}&until={_iso_utc(end - timedelta(microseconds=1))}"


def _iso_utc(at: datetime) -> str:
    return at.astimezone(UTC).replace(tzinfo=None).isoformat() + "Z"
