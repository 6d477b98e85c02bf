"""A schedule in Jakarta and a backfill of it."""

from datetime import UTC, datetime
from typing import Any

from distcron_app.models import Backfill, Schedule
from distcron_app.operations.backfills import BackfillRequest, backfill
from tests.factories import make_schedule


def make_daily(**given: Any) -> Schedule:
    return make_schedule("close", **{"cron": "0 2 * * *", "timezone": "Asia/Jakarta"} | given)


def start_backfill(schedule: Schedule) -> Backfill:
    request = BackfillRequest(
        first_at=datetime(2026, 5, 31, tzinfo=UTC), last_at=datetime(2026, 6, 3, tzinfo=UTC)
    )
    return backfill(schedule, request, actor="siti", via="cli", reason="after the outage")
