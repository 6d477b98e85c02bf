"""Model factories with defaults for every field."""

import itertools
import uuid
from datetime import timedelta
from typing import Any

from django.contrib.auth.models import Permission, User

from distcron_app import __version__, job
from distcron_app.database.instants import database_now
from distcron_app.models import Node, Run, RunOutput, Schedule

# The permissions of a user who can read the dashboard.
VIEWS = ("view_dashboard", "view_schedule", "view_run", "view_node")

_numbers = itertools.count(1)


@job(name="tests.call_api", permission="auth.view_group")
def call_api(api_key: str, batch: int = 1) -> None:
    """Take a secret argument. Scheduling this job requires permission to view groups."""


def make_schedule(key: str = "", /, **values: Any) -> Schedule:
    """Return a saved schedule of the heartbeat job, daily at 02:30 in Jakarta.

    A positional key also sets the name: "close" is named "Close".
    """
    number = next(_numbers)
    defaults: dict[str, Any] = {
        "key": key or f"schedule-{number}",
        "name": key.title() or f"Schedule {number}",
        "job": "project.demo.heartbeat",
        "kind": "cron",
        "cron": "30 2 * * *",
        "timezone": "Asia/Jakarta",
    }
    return Schedule.objects.create(**defaults | values)


def make_invoice_schedule(key: str = "invoice-close", **values: Any) -> Schedule:
    """Return a schedule of the demo job that takes arguments, daily at 02:00 in Jakarta."""
    defaults: dict[str, Any] = {
        "name": key,
        "job": "project.demo.invoice_close",
        "arguments": {"batch": 5},
        "cron": "0 2 * * *",
    }
    return make_schedule(key, **defaults | values)


def make_node(
    name: str = "node",
    *,
    heartbeat_age_seconds: float = 0,
    lease_seconds: float = 60,
    **values: Any,
) -> Node:
    """Return a node whose lease ends ``lease_seconds`` after its last heartbeat."""
    heartbeat_at = database_now() - timedelta(seconds=heartbeat_age_seconds)
    defaults: dict[str, Any] = {
        "name": name,
        "host": "host",
        "pid": 1,
        "version": __version__,
        "started_at": heartbeat_at,
        "heartbeat_at": heartbeat_at,
        "expires_at": heartbeat_at + timedelta(seconds=lease_seconds),
        "slots": 4,
    }
    return Node.objects.create(**defaults | values)


def make_run(schedule: Schedule | None = None, state: str = "succeeded", **values: Any) -> Run:
    """Return a run of the given schedule, or of a new one, that is due now."""
    now = database_now()
    schedule = schedule or make_schedule()
    defaults: dict[str, Any] = {
        "schedule": schedule,
        "schedule_name": schedule.name,
        "job": schedule.job,
        "arguments": schedule.arguments,
        "delivery": schedule.delivery,
        "scheduled_at": None,
        "due_at": now,
        "state": state,
    }
    if state in Run.ACTIVE_STATES:
        defaults["owner_token"] = uuid.uuid4().hex
    return Run.objects.create(**defaults | values)


def make_past_run(schedule: Schedule, state: str = "succeeded", **values: Any) -> Run:
    """Return a run that was due five minutes ago, with the times that its state implies."""
    # Avoid the full minute, so that "5 min ago" does not change during a test.
    due = database_now() - timedelta(minutes=5, seconds=20)
    began = state not in ("queued", "claimed", "skipped", "cancelled")
    ended = state not in ("queued", "claimed", "running")
    defaults: dict[str, Any] = {
        "due_at": due,
        "attempt": int(began),
        "owner_token": "a" * 32 if state in ("claimed", "running", "lost") else "",
        "claimed_at": due if began else None,
        "started_at": due + timedelta(milliseconds=100) if began else None,
        "finished_at": due + timedelta(seconds=12) if ended else None,
    }
    return make_run(schedule, state, **defaults | values)


def make_user(*perms: str, **values: Any) -> User:
    """Return a staff user with the permissions, given as "app.codename" or a distcron codename."""
    defaults: dict[str, Any] = {"username": f"user-{next(_numbers)}", "is_staff": True}
    user = User.objects.create(**defaults | values)
    if perms:
        rows = Permission.objects.values_list("content_type__app_label", "codename", "pk")
        ids = {f"{app_label}.{codename}": pk for app_label, codename, pk in rows}
        user.user_permissions.add(*(ids[p if "." in p else f"distcron.{p}"] for p in perms))
    return user


def make_manual_schedule(**values: Any) -> Schedule:
    """Return a schedule that has no scheduled times."""
    return make_schedule(kind="manual", cron="", **values)


def write_output(run: Run, text: str) -> None:
    RunOutput.objects.update_or_create(run=run, defaults={"output": text})
