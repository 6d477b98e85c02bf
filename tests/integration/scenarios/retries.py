"""The manual's rules for timeouts and automatic retries."""

import builtins
from datetime import datetime, timedelta

from tests.integration.scenarios.values import RETRY_LATER, Run

TIMEOUTS = ("run_timeout_seconds", "total_timeout_seconds")


def timeout_at(run: Run) -> datetime | None:
    """Return when the attempt that has just begun times out."""
    limit = run.schedule.duration("run_timeout_seconds")
    return min(filter(None, (limit and run.started_at + limit, _total_end(run))), default=None)


def period(run: Run, now: datetime, next_time: datetime | None) -> tuple[datetime, datetime] | None:
    """Return the earliest and latest time for the retry of a failed attempt, if it has one."""
    schedule, failures = run.schedule, run.attempt - run.recoveries
    if failures >= schedule["max_attempts"] or not run.is_wanted or not _is_retried(run):
        return None
    delays = schedule["backoff_delays"]
    seconds = delays[:failures][-1]
    if schedule["backoff"] == "exponential":
        seconds = min(seconds * 2 ** (failures - 1), schedule["backoff_longest_seconds"])
    longest = timedelta(seconds=seconds)
    shortest = longest * {"full": 0, "equal": 0.5, "none": 1}[schedule["backoff_jitter"]]
    if run.error == "RetryLater":
        shortest = longest = RETRY_LATER
    limits = (_total_end(run), schedule["retry_stops_at_next"] and next_time)
    if any(limit and now + longest >= limit for limit in limits):
        return None
    return now + shortest, now + longest


def _total_end(run: Run) -> datetime | None:
    limit = run.schedule.duration("total_timeout_seconds")
    return limit and run.first_started_at + limit


def _is_retried(run: Run) -> bool:
    schedule = run.schedule
    special = {"timeout": schedule["retry_on_timeout"], "RetryLater": True, "GiveUp": False}
    if run.error in special:
        return special[run.error]
    error = getattr(builtins, run.error)
    is_included = issubclass(error, tuple(schedule["retry_on"]) or Exception)
    return is_included and not issubclass(error, tuple(schedule["give_up_on"]))
