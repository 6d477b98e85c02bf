"""A retry policy, and its decision about a failed attempt."""

from datetime import UTC, datetime

from distcron_app.lifecycle.policies.retries import RetryPolicy, retry_time
from distcron_app.lifecycle.types import Failure

NOW = datetime(2026, 1, 1, tzinfo=UTC)
POLICY = RetryPolicy(
    max_attempts=5,
    backoff="fixed",
    delays=(10.0,),
    longest=3600.0,
    jitter="none",
    retry_on=frozenset(),
    give_up_on=frozenset({"distcron_app.errors.GiveUp"}),
    stop_at_next=False,
)
ERROR = ("builtins.TimeoutError", "builtins.OSError", "builtins.Exception")


def retry_decision(
    attempt: int = 1,
    policy: RetryPolicy = POLICY,
    *,
    exceptions: tuple[str, ...] = ERROR,
    wanted_delay: float | None = None,
    timed_out: bool = False,
    next_run_at: datetime | None = None,
    stop_at: datetime | None = None,
) -> datetime | None:
    failure = Failure(exceptions=exceptions, retry_seconds=wanted_delay, timed_out=timed_out)
    return retry_time(
        policy, failure, attempt=attempt, now=NOW, next_run_at=next_run_at, stop_at=stop_at
    )
