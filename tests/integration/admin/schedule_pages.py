"""URLs and minimal POST data for the schedule admin."""

from typing import Any

from django.urls import reverse

from distcron_app.models import Schedule

LIST = "admin:distcron_schedule_changelist"


def add_form_data(**values: Any) -> dict[str, Any]:
    return {
        "name": "Report",
        "key": "report",
        "job": "project.demo.heartbeat",
        "arguments": "",
        "kind": "cron",
        "cron": "30 2 * * *",
        "timezone": "Asia/Jakarta",
        "delivery": "at_most_once",
    } | values


def change_form_data(schedule: Schedule, **values: Any) -> dict[str, Any]:
    return (
        add_form_data(name=schedule.name, key=schedule.key, seen_version=schedule.version) | values
    )


def url(schedule: Schedule, view: str = "change") -> str:
    return reverse(f"admin:distcron_schedule_{view}", args=[schedule.pk])


def submitted_data(schedule: Schedule, **values: Any) -> dict[str, Any]:
    """Return the data that a browser would submit for the page, with ``values`` entered."""
    schedule.refresh_from_db()
    return {
        "name": schedule.name,
        "key": schedule.key,
        "job": schedule.job,
        "arguments": "{}",
        "kind": schedule.kind,
        "cron": schedule.cron,
        "interval_seconds": schedule.interval_seconds or "",
        "interval_anchor": "",
        "run_at": "",
        "timezone": schedule.timezone,
        "starts_at": "",
        "ends_at": "",
        "delivery": schedule.delivery,
        "notes": "",
        "seen_version": schedule.version,
    } | values


def action_url(verb: str) -> str:
    return reverse("admin:distcron_schedule_act", args=[verb])
