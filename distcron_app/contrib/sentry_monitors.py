"""Describe schedules as Sentry cron monitors."""

from __future__ import annotations

import hashlib
import math
from datetime import timedelta
from fnmatch import fnmatchcase
from typing import Any

from django.utils.text import slugify

from distcron_app.conf import get_config
from distcron_app.models import Run, Schedule
from distcron_app.timetable.fields import fields as cron_fields
from distcron_app.timetable.grammar import canonical

# Sentry's limits on a monitor's slug, check-in margin and maximum runtime.
_SLUG_LENGTH = 50
_MAX_MARGIN_MINUTES = 28 * 24 * 60
_MAX_RUNTIME_MINUTES = 7 * 24 * 60
# Sentry accepts six check-ins a minute for a monitor, and an attempt sends two. A schedule whose
# interval is below _MIN_INTERVAL_SECONDS would exceed that, so only one of its runs checks in per
# _WINDOW_SECONDS.
_MIN_INTERVAL_SECONDS = 20
_WINDOW_SECONDS = 30


def monitored_schedule(key: str, run_id: int) -> Schedule | None:
    """Return the run's schedule if the run should check in.

    Manual, chained and backfill runs do not, because they would hide a missed run.
    """
    if not any(fnmatchcase(key, pattern) for pattern in get_config().sentry_monitors):
        return None
    scheduled = Run.objects.filter(trigger=Run.Trigger.TIMETABLE)
    run = scheduled.filter(pk=run_id).select_related("schedule").first()
    if run is None or (schedule := run.schedule) is None or not schedule.runs_here:
        return None
    interval = schedule.interval_seconds if schedule.kind == Schedule.Kind.INTERVAL else None
    if interval and interval < _MIN_INTERVAL_SECONDS:
        # Sentry limits the rate of check-ins, so only the first started run in each window of
        # _WINDOW_SECONDS checks in. All nodes agree on which run that is.
        at = run.scheduled_at
        start = at - timedelta(seconds=at.second % _WINDOW_SECONDS, microseconds=at.microsecond)
        earlier = scheduled.filter(schedule=schedule, scheduled_at__gte=start, scheduled_at__lt=at)
        if earlier.filter(attempt__gt=0).exists():
            return None
    return schedule


def monitor_slug(key: str) -> str:
    """Return the key if it is a valid slug in Sentry, or else a unique slug that resembles it."""
    slug = slugify(key)
    if slug == key and len(slug) <= _SLUG_LENGTH and not slug.isdigit():
        return slug
    digest = hashlib.sha256(key.encode()).hexdigest()[:8]
    return slugify(f"{slug[: _SLUG_LENGTH - len(digest) - 1]}-{digest}")


def monitor_config(schedule: Schedule) -> dict[str, Any] | None:
    """Return the monitor's configuration, or None if Sentry cannot express the timing."""
    timing = _timing(schedule)
    if timing is None:
        return None
    grace = get_config().allowed_delay_seconds(schedule.misfire_grace_seconds)
    config = {
        "schedule": timing,
        "timezone": schedule.timezone,
        "checkin_margin": _minutes(grace + (schedule.spread_seconds or 0), _MAX_MARGIN_MINUTES),
    }
    if timeout := schedule.run_timeout_seconds or schedule.total_timeout_seconds:
        config["max_runtime"] = _minutes(
            timeout + schedule.kill_grace_seconds, _MAX_RUNTIME_MINUTES
        )
    return config


def _timing(schedule: Schedule) -> dict[str, Any] | None:
    if schedule.calendar_id is not None:
        # Sentry cannot express a holiday calendar, and would report each holiday as a missed run.
        return None
    if schedule.kind == Schedule.Kind.CRON and (crontab := _crontab(schedule.cron)):
        return {"type": "crontab", "value": crontab}
    if schedule.kind == Schedule.Kind.INTERVAL and schedule.interval_seconds:
        return {
            "type": "interval",
            "value": math.ceil(schedule.interval_seconds / 60),
            "unit": "minute",
        }
    if schedule.kind == Schedule.Kind.CALENDAR:
        unit = schedule.calendar_unit.removesuffix("s")
        return {"type": "interval", "value": schedule.calendar_every, "unit": unit}
    return None


def _crontab(text: str) -> str:
    """Return the expression in the syntax of cronsim, which Sentry uses, or "" if it has none."""
    if len(text.strip().splitlines()) != 1:
        return ""
    expression = canonical(text.strip())
    fields = cron_fields(expression)
    if "&" in expression or fields.nearest_weekdays or fields.before_last:
        return ""
    *columns, weekdays = expression.upper().split()
    if not weekdays.startswith("*"):
        terms = [str(day) for day in sorted(fields.weekdays)]
        terms += [f"{day}#{nth}" for day, nth in sorted(fields.nth_weekdays)]
        terms += [f"{day}L" for day in sorted(fields.last_weekdays)]
        weekdays = ",".join(terms)
    return " ".join([*columns, weekdays])


def _minutes(seconds: float, limit: int) -> int:
    return min(math.ceil(seconds / 60), limit)
