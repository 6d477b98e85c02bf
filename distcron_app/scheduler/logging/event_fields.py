"""Build the fields of log events about runs."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from distcron_app.lifecycle import ClaimedRun, SkippedRun


def run_fields(run: ClaimedRun) -> dict[str, Any]:
    return {"run": run.run_id, "schedule": run.schedule.schedule_key, "job": run.schedule.job}


def start_fields(run: ClaimedRun) -> dict[str, Any]:
    return run_fields(run) | {
        "scheduled_at": run.scheduled_at,
        "due_at": run.due_at,
        "attempt": run.attempt_number,
    }


def failure_fields(run: ClaimedRun, traceback: str) -> dict[str, Any]:
    """Return the fields that a failed attempt's event carries in place of a log record."""
    message = f"Run {run.run_id} of schedule {run.schedule.schedule_key} failed"
    return {"message": f"{message} (attempt {run.attempt_number})", "traceback": traceback}


def skip_fields(run: SkippedRun) -> dict[str, Any]:
    # Stored times are parsed, so that they are logged in the same format as all others.
    details = run.details and {
        name: datetime.fromisoformat(value) if name in ("first_at", "last_at") else value
        for name, value in run.details.items()
    }
    return {
        "schedule": run.schedule_key,
        "reason": run.reason,
        "run": run.run_id,
        "scheduled_at": run.scheduled_at,
        "details": details,
    }
