"""A job context with defaults for every field."""

from datetime import UTC, datetime

from distcron_app import JobContext


def make_context(**changes) -> JobContext:
    facts = {
        "run_id": 7,
        "schedule_id": 3,
        "schedule_key": "nightly",
        "job": "billing.nightly",
        "scheduled_at": datetime(2026, 1, 31, 1, 0, tzinfo=UTC),
        "attempt": 1,
        "fencing_token": 12,
    }
    return JobContext(**{**facts, **changes})
