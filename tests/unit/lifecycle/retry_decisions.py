"""A retry policy, and its decision about a failed attempt."""

from __future__ import annotations

from datetime import UTC, datetime

from distcron_app.lifecycle.policies.retries import RetryDecision, RetryPolicy, decide_retry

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
    attempt: int = 1, policy: RetryPolicy = POLICY, **given: object
) -> RetryDecision:
    facts: dict[str, object] = {
        "exceptions": ERROR,
        "wanted_delay": None,
        "now": NOW,
        "next_run_at": None,
    }
    return decide_retry(policy, attempt=attempt, **facts | given)  # type: ignore[arg-type]
