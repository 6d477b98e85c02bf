"""Retry policies: whether to retry a failed attempt, with which backoff and jitter."""

from __future__ import annotations

import dataclasses
import logging
import random
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta

from distcron_app.clock import backoff_seconds
from distcron_app.errors import GiveUp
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


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RetryDecision:
    """The due time of the retry, or None with a reason code in ``why``."""

    due_at: datetime | None
    why: str = ""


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


def decide_retry(
    policy: RetryPolicy,
    *,
    attempt: int,
    exceptions: Sequence[str],
    wanted_delay: float | None,
    now: datetime,
    next_run_at: datetime | None,
    timed_out: bool = False,
    stop_at: datetime | None = None,
) -> RetryDecision:
    """Decide whether and when to retry after attempt number ``attempt`` failed.

    ``exceptions`` are the dotted names of the exception class and its bases. ``wanted_delay`` comes
    from RetryLater and overrides backoff and jitter. No retry is scheduled at or after ``stop_at``.
    """
    if attempt >= policy.max_attempts:
        return RetryDecision(due_at=None, why="attempts")
    if timed_out and not policy.on_timeout:
        return RetryDecision(due_at=None, why="timeout")
    if not timed_out and not _is_retryable(policy, exceptions, requested=wanted_delay is not None):
        return RetryDecision(due_at=None, why="exception")
    if wanted_delay is None:
        wanted_delay = random.uniform(*delay_range(policy, attempt))  # noqa: S311
    due_at = now + timedelta(seconds=max(0.0, wanted_delay))
    if policy.stop_at_next and next_run_at is not None and due_at >= next_run_at:
        return RetryDecision(due_at=None, why="next_occurrence")
    if stop_at is not None and due_at >= stop_at:
        return RetryDecision(due_at=None, why="total_timeout")
    return RetryDecision(due_at=due_at)


def _is_retryable(policy: RetryPolicy, exceptions: Collection[str], *, requested: bool) -> bool:
    if not policy.give_up_on.isdisjoint(exceptions):
        return False
    return requested or not policy.retry_on or not policy.retry_on.isdisjoint(exceptions)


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
