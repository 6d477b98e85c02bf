"""Retry policies: whether to retry a failed attempt, with which backoff and jitter."""

import dataclasses
import logging
import random
from datetime import datetime, timedelta

from distcron_app.clock import backoff_seconds
from distcron_app.errors import GiveUp
from distcron_app.lifecycle.types import Failure
from distcron_app.models import Schedule

logger = logging.getLogger("distcron.lifecycle")

_GIVE_UP = f"{GiveUp.__module__}.{GiveUp.__qualname__}"
# The fields that ``retry_policy`` reads.
RETRY_POLICY_FIELDS = (
    *("key", "max_attempts", "retry_on", "give_up_on", "retry_stops_at_next", "retry_on_timeout"),
    *("backoff", "backoff_delays", "backoff_longest_seconds", "backoff_jitter"),
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """A schedule's retry settings. Delays are in seconds and capped at ``longest``.

    ``backoff`` is "fixed" (always ``delays[0]``), "exponential" (doubling from ``delays[0]``) or
    "list" (the last delay repeats). ``jitter`` is "full" (0-100% of the delay), "equal" (50-100%)
    or "none". ``retry_on`` and ``give_up_on`` hold dotted exception names; an empty ``retry_on``
    matches all. For timeouts, ``on_timeout`` applies instead.
    """

    max_attempts: int
    backoff: str
    delays: tuple[float, ...]
    longest: float
    jitter: str
    retry_on: frozenset[str]
    give_up_on: frozenset[str]
    stop_at_next: bool
    on_timeout: bool = False


def retry_policy(schedule: Schedule) -> RetryPolicy:
    """Return a schedule's retry policy. Invalid stored delays disable retries."""
    attempts = schedule.max_attempts
    try:
        delays = schedule.delays()
    except ValueError:
        attempts, delays = 1, (0.0,)
        logger.warning(
            "retry_policy_unreadable schedule=%s backoff_delays=%.40r",
            schedule.key,
            schedule.backoff_delays,
        )
    return RetryPolicy(
        max_attempts=attempts,
        backoff=schedule.backoff,
        delays=delays,
        longest=schedule.backoff_longest_seconds,
        jitter=schedule.backoff_jitter,
        retry_on=frozenset(schedule.retry_on.split()),
        # GiveUp overrides any policy.
        give_up_on=frozenset(schedule.give_up_on.split()) | {_GIVE_UP},
        stop_at_next=schedule.retry_stops_at_next,
        on_timeout=schedule.retry_on_timeout,
    )


def retry_time(
    policy: RetryPolicy,
    failure: Failure,
    *,
    attempt: int,
    now: datetime,
    next_run_at: datetime | None,
    stop_at: datetime | None,
) -> datetime | None:
    """Return when to retry after attempt number ``attempt`` failed, or None to give up.

    The delay from RetryLater overrides backoff and jitter. No retry is due at or after ``stop_at``.
    """
    if attempt >= policy.max_attempts or not _is_retryable(policy, failure):
        return None
    delay = failure.retry_seconds
    if delay is None:
        delay = random.uniform(*delay_range(policy, attempt))  # noqa: S311
    due_at = now + timedelta(seconds=max(0.0, delay))
    if policy.stop_at_next and next_run_at is not None and due_at >= next_run_at:
        return None
    return due_at if stop_at is None or due_at < stop_at else None


def _is_retryable(policy: RetryPolicy, failure: Failure) -> bool:
    if failure.timed_out:
        return policy.on_timeout
    if not policy.give_up_on.isdisjoint(failure.exceptions):
        return False
    is_requested = failure.retry_seconds is not None
    return is_requested or not policy.retry_on or not policy.retry_on.isdisjoint(failure.exceptions)


def delay_range(policy: RetryPolicy, attempt: int) -> tuple[float, float]:
    """Return the shortest and longest delay in seconds after ``attempt``, counted from 1."""
    if policy.backoff == "list":
        delay = policy.delays[min(attempt, len(policy.delays)) - 1]
    elif policy.backoff == "exponential":
        delay = backoff_seconds(attempt - 1, policy.delays[0], policy.longest)
    else:
        delay = policy.delays[0]
    delay = min(delay, policy.longest)
    # Full and equal jitter as in "Exponential Backoff And Jitter" (AWS Architecture Blog).
    low = {"full": 0.0, "equal": delay / 2}.get(policy.jitter, delay)
    return low, delay
