"""The manual's rules for what a job sees in its context."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from tests.integration.scenarios.values import Run, expect, show


def check(runs: list[Run], seen: dict[str, Any]) -> None:
    """Check the context of an attempt that has just begun."""
    run = next(each for each in runs if each.id == seen["run_id"])
    for name, value in _context(run).items():
        expect(
            seen[name] == value,
            f"Attempt {run.attempt} of {run} saw {name} = {show(seen[name])}, "
            f"expected {show(value)}.",
        )
    _check_identifiers(runs, run, seen)
    _check_last_success(runs, run, seen["last_success_at"])


def _context(run: Run) -> dict[str, Any]:
    earlier = {
        "number": run.attempt - 1,
        "node": "test",
        "reason": "node_died",
        "progress_percent": None,
        "progress_message": "",
        "checkpoint": run.checkpoint,
    }
    return {
        "timeout": run.times_out_at and run.times_out_at - run.started_at,
        "job": run.job,
        "arguments": run.arguments,
        **({"idempotency_key": run.idempotency_key} if run.attempt > 1 else {}),
        "scheduled_at": run.scheduled_at,
        "schedule_key": run.schedule.key,
        "schedule_id": run.schedule.id,
        "attempt": run.attempt,
        "is_recovery": run.was_interrupted,
        "recovered_from": earlier if run.was_interrupted else None,
        "last_checkpoint": run.checkpoint,
        "parent": run.parent,
        "cancelled": False,
        "cancel_cause": "",
    }


def _check_identifiers(runs: list[Run], run: Run, seen: dict[str, Any]) -> None:
    schedule, token, key = run.schedule, seen["fencing_token"], seen["idempotency_key"]
    expect(token > schedule.fencing_token, f"The fencing token of {run} did not increase.")
    if run.parent_run and run.parent_run.id:
        expect(seen["parent_id"] == run.parent_run.id, f"The parent of {run} has another id.")
    for other in runs:
        if other is not run and other.idempotency_key:
            is_same_work = (
                other.schedule is schedule
                and other.scheduled_at == run.scheduled_at
                and other.parent is run.parent
            )
            expect(
                (other.idempotency_key == key) == is_same_work,
                f"The key of {run} is {key}, and that of {other} {other.idempotency_key}.",
            )
    run.idempotency_key, schedule.fencing_token = key, token


def _check_last_success(runs: list[Run], run: Run, seen: datetime | None) -> None:
    # The calls of a task are independent, so none continues the work of an earlier one.
    allowed = [None] if run.is_task else list(_last_successes(runs, run))
    expect(
        seen in allowed,
        f"Attempt {run.attempt} of {run} saw last_success_at = {show(seen)}, "
        f"expected {show(allowed[0])}.",
    )


def _last_successes(runs: list[Run], run: Run) -> Iterator[datetime | None]:
    """Yield the right value, then those that are right if pruning has deleted it."""
    started_at = run.first_started_at
    successes = [
        each
        for each in runs
        if each.schedule is run.schedule and each.state == "succeeded" and each.is_automatic
    ]
    for each in sorted(successes, key=lambda each: each.scheduled_at, reverse=True):
        at = each.scheduled_at
        if at < run.scheduled_at and each.finished_at <= started_at:
            yield at
            is_last_of_day = not any(
                later.may_be_pruned and later.scheduled_at > at
                for later in successes
                if later.finished_at.date() == each.finished_at.date()
                or later.scheduled_at.date() == at.date()
            )
            if is_last_of_day or not each.may_be_pruned:
                return
    yield None
