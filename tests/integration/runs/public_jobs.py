"""Jobs and schedules for tests that work through the public API, on a frozen clock."""

from datetime import UTC, datetime, timedelta

from distcron_app import JobContext, cron, job, schedules
from distcron_app.models import ChainLink

NINE = datetime(2024, 1, 8, 9, tzinfo=UTC)
SECOND, MINUTE, HOUR, DAY = (timedelta(seconds=each) for each in (1, 60, 3600, 86_400))
DAILY = cron("0 9 * * *", timezone="UTC")


def recording(key, when=DAILY, *, failures=0, **options):
    """Create a schedule whose job first fails ``failures`` times; return the contexts it gets."""
    seen = []

    def record(ctx: JobContext):
        seen.append(ctx)
        if len(seen) <= failures:
            raise OSError("down")

    job(name=key)(record)
    schedules.create_or_update(key, key, when, **options)
    return seen


def link(parent, child, event="succeeded"):
    ChainLink.objects.create(
        schedule=schedules.get(parent), event=event, follower=schedules.get(child)
    )
