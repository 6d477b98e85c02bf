"""Job middleware for Sentry: a scope for each attempt, masked events and cron monitor check-ins.

The middleware captures no exceptions. The runner logs a failure inside the scope, and
``failure_log`` turns that record into one event.
"""

import functools
import hashlib
import logging
import math
import uuid
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from fnmatch import fnmatchcase
from typing import Any, cast

import sentry_sdk
from django.utils.text import slugify
from sentry_sdk.crons import capture_checkin
from sentry_sdk.utils import safe_repr

from distcron_app.conf import get_config
from distcron_app.jobs.context import JobContext
from distcron_app.jobs.middleware import AttemptResult, GetResult, JobAttempt, awaits_task
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.workloads import workload_of
from distcron_app.lifecycle import Finished
from distcron_app.models import Run, Schedule
from distcron_app.timetable.fields import fields as cron_fields
from distcron_app.timetable.grammar import canonical
from distcron_app.workers.attempts.failure_log import name_event

__all__ = ["SentryMiddleware"]

logger = logging.getLogger("distcron.runner")

# These ids are never masked. A secret such as "1234" can occur in them by chance, and masking would
# invalidate the event.
_ID_KEYS = frozenset({"event_id", "trace_id", "span_id", "parent_span_id"})
_MAX_DEPTH = 20
# Sentry's limits on a monitor's slug, check-in margin and maximum runtime.
_SLUG_LENGTH = 50
_MAX_MARGIN_MINUTES = 28 * 24 * 60
_MAX_RUNTIME_MINUTES = 7 * 24 * 60
# Sentry accepts six check-ins a minute for a monitor, and an attempt sends two. A schedule whose
# interval is below _MIN_INTERVAL_SECONDS would exceed that, so only one of its runs checks in per
# _WINDOW_SECONDS.
_MIN_INTERVAL_SECONDS = 20
_WINDOW_SECONDS = 30


class SentryMiddleware:
    """Give each attempt its own scope, and check in for the schedules in ``SENTRY_MONITORS``."""

    def __init__(self, get_result: GetResult) -> None:
        self.get_result = get_result

    def __call__(self, attempt: JobAttempt) -> AttemptResult:
        if not sentry_sdk.get_client().is_active():
            return self.get_result(attempt)
        context = attempt.context
        with sentry_sdk.isolation_scope() as scope:
            _prepare_scope(scope, attempt)
            check_in = _start_check_in(context)
            started = context.clock.monotonic()
            result = self.get_result(attempt)
            if check_in is not None and not awaits_task(self, attempt, result):
                check_in(status=_status(result.state), duration=context.clock.monotonic() - started)
            return result

    @staticmethod
    def task_finished(run: Run, report: Finished) -> None:
        """Complete the Sentry check-in of an attempt, now that the task it sent has ended."""
        if run.schedule is None or not sentry_sdk.get_client().is_active():
            return
        if schedule := monitored_schedule(run.schedule.key, run.pk):
            seconds = (report.finished_at - run.started_at).total_seconds()
            check_in = _check_in_for(schedule, run.pk, run.scheduled_at, run.attempt)
            check_in(status=_status(report.state), duration=seconds)


def _status(state: str) -> str:
    return "ok" if state == "succeeded" else "error"


def _prepare_scope(scope: sentry_sdk.Scope, attempt: JobAttempt) -> None:
    context = attempt.context
    scope.clear_breadcrumbs()
    # Start a new trace, so that runs do not all share the trace that began when the node started.
    scope.set_new_propagation_context()
    sentry_sdk.get_current_scope().set_new_propagation_context()
    scope.add_event_processor(lambda event, hint: name_event(event, context.job))
    scope.set_tag("distcron.job", context.job)
    scope.set_tag("distcron.schedule", context.schedule_key)
    scope.set_tag("distcron.run_id", str(context.run_id))
    scope.set_tag("distcron.attempt", str(context.attempt))
    arguments = attempt.masked_arguments
    scope.set_context(
        "distcron", {"scheduled_at": context.scheduled_at.isoformat(), "arguments": arguments}
    )
    secrets = {name: value for name, value in arguments.items() if value != attempt.arguments[name]}
    # The variables of distcron's frames hold a task's exact call, and a parent's exact result.
    if secrets or workload_of(context.job).has_calls or context.parent is not None:
        scope.add_event_processor(lambda event, hint: _mask_event(event, attempt.mask, secrets))


def _start_check_in(context: JobContext) -> Callable[..., object] | None:
    """Check in if the run is monitored, and return a function that completes the check-in."""
    try:
        schedule = monitored_schedule(context.schedule_key, context.run_id)
        if schedule is None:
            return None
        sentry_sdk.set_context("monitor", {"slug": monitor_slug(schedule.key)})
        check_in = _check_in_for(schedule, context.run_id, context.scheduled_at, context.attempt)
        check_in(status="in_progress")
    except Exception as error:  # noqa: BLE001 - monitoring must not prevent the job
        logger.warning("check_in_failed run=%s error=%r", context.run_id, error)
        return None
    return check_in


def _check_in_for(
    schedule: Schedule, run_id: int, scheduled_at: datetime, attempt: int
) -> Callable[..., object]:
    # Derive the id from the attempt. The node that reads a task's outcome needs the same id to
    # complete the check-in that the sending node started.
    name = f"distcron:{get_config().namespace}:{run_id}:{scheduled_at.timestamp()}:{attempt}"
    check_in_id = uuid.uuid5(uuid.NAMESPACE_URL, name).hex
    slug, config = monitor_slug(schedule.key), cast(Any, monitor_config(schedule))
    return functools.partial(capture_checkin, slug, check_in_id, monitor_config=config)


def _mask_event(event: Any, mask: Callable[[str], str], secrets: Mapping[str, Any]) -> Any:
    """Return a masked copy of the event. ``secrets`` has the masked arguments by name."""
    if "exception" not in event and event.get("type") != "transaction":
        # Set "threads", so that the SDK adds no stack trace. With attach_stacktrace, it would add
        # unmasked local variables after all processors have run.
        event.setdefault("threads", {"values": []})
    for section in ("exception", "threads"):
        for entry in event.get(section, {}).get("values", ()):
            for frame in (entry.get("stacktrace") or {}).get("frames", ()):
                if (frame.get("module") or "").startswith("distcron_app."):
                    frame.pop("vars", None)
                # Also mask variables by name, since a value may be too short to recognize, or
                # truncated.
                for name in secrets.keys() & frame.get("vars", {}).keys():
                    frame["vars"][name] = secrets[name]
    return _masked(event, mask)


def _masked(value: Any, mask: Callable[[str], str], parents: tuple[int, ...] = ()) -> Any:
    if isinstance(value, str):
        return mask(value.__sentry_repr__() if hasattr(value, "__sentry_repr__") else value)
    if id(value) in parents or len(parents) > _MAX_DEPTH:
        return MASK
    parents = (*parents, id(value))
    if isinstance(value, Mapping):
        return {
            mask(str(key)): item if key in _ID_KEYS else _masked(item, mask, parents)
            for key, item in value.items()
        }
    if isinstance(value, list | tuple | set | frozenset):
        return [_masked(item, mask, parents) for item in value]
    if isinstance(value, int | float | datetime):
        return MASK if mask(str(value)) == MASK else value
    # The SDK sends other objects as their repr, so look for secrets in that.
    text = safe_repr(value)
    return value if mask(text) == text else mask(text)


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
