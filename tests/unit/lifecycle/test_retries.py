"""Retry decisions and backoff."""

import dataclasses
from datetime import timedelta

import pytest

from tests.unit.lifecycle.retry_decisions import NOW, POLICY, retry_decision


def delay(attempt: int, **changes: object) -> float:
    policy = dataclasses.replace(POLICY, **changes)  # type: ignore[arg-type]
    due_at = retry_decision(attempt, policy)
    assert due_at is not None
    return (due_at - NOW).total_seconds()


@pytest.mark.parametrize(("attempt", "seconds"), [(1, 10), (2, 10), (4, 10)])
def test_fixed_backoff_is_constant(attempt: int, seconds: float) -> None:
    assert delay(attempt) == seconds


@pytest.mark.parametrize(("attempt", "seconds"), [(1, 10), (2, 20), (3, 40), (4, 60)])
def test_exponential_backoff_doubles_up_to_the_maximum(attempt: int, seconds: float) -> None:
    assert delay(attempt, backoff="exponential", longest=60.0) == seconds


def test_exponential_does_not_overflow() -> None:
    assert delay(1_000_000, backoff="exponential", max_attempts=2_000_000) == 3600


@pytest.mark.parametrize(("attempt", "seconds"), [(1, 10), (2, 60), (3, 300), (4, 300)])
def test_delay_list_is_used_in_order_and_repeats_its_last_item(
    attempt: int, seconds: float
) -> None:
    assert delay(attempt, backoff="list", delays=(10.0, 60.0, 300.0)) == seconds


@pytest.mark.parametrize(("jitter", "low"), [("full", 0.0), ("equal", 5.0)])
def test_jitter_stays_within_its_bounds_and_varies(jitter: str, low: float) -> None:
    seen = [delay(1, jitter=jitter) for _ in range(200)]
    assert low <= min(seen) < max(seen) <= 10
    assert min(seen) < low + 2


def test_last_attempt_is_not_retried() -> None:
    assert retry_decision(4) is not None
    assert retry_decision(5) is None


@pytest.mark.parametrize(
    ("retry_on", "give_up_on", "again"),
    [
        ((), (), True),
        (("builtins.OSError",), (), True),
        (("builtins.ValueError",), (), False),
        ((), ("builtins.OSError",), False),
        (("builtins.OSError",), ("builtins.TimeoutError",), False),
    ],
)
def test_filters_match_the_error_and_its_bases(
    retry_on: tuple[str, ...], give_up_on: tuple[str, ...], again: bool
) -> None:
    policy = dataclasses.replace(
        POLICY, retry_on=frozenset(retry_on), give_up_on=frozenset(give_up_on)
    )
    assert (retry_decision(1, policy) is not None) is again


def test_give_up_overrides_the_filters() -> None:
    names = ("distcron_app.errors.GiveUp", "builtins.Exception")
    assert retry_decision(exceptions=names) is None


def test_retry_later_overrides_backoff_and_retry_on() -> None:
    policy = dataclasses.replace(POLICY, retry_on=frozenset({"builtins.ValueError"}), jitter="full")
    found = retry_decision(1, policy, wanted_delay=90.0)
    assert found == NOW + timedelta(seconds=90)


def test_retries_can_stop_at_the_next_occurrence() -> None:
    policy = dataclasses.replace(POLICY, stop_at_next=True)
    soon, later = NOW + timedelta(seconds=10), NOW + timedelta(seconds=11)
    assert retry_decision(1, policy, next_run_at=soon) is None
    assert retry_decision(1, policy, next_run_at=later) == soon
    assert retry_decision(1, policy, next_run_at=None) == soon
