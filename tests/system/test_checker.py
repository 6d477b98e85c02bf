"""The checker detects every kind of violation and accepts a valid history."""

import dataclasses
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.system.checker import (
    Evidence,
    Mark,
    Planned,
    RunRow,
    Transition,
    every,
    violations,
)
from tests.transitions import TRANSITIONS

pytestmark = pytest.mark.tier("ci")

FIRST = datetime(2026, 3, 1, 12, 0, 0, tzinfo=UTC)
SECOND = FIRST + timedelta(seconds=1)
THIRD = FIRST + timedelta(seconds=2)


def run_row(number: int, at: datetime, state: str = "succeeded", **values: Any) -> RunRow:
    values = {"fencing_token": number, **values}
    return RunRow(id=number, schedule_id=7, scheduled_at=at, state=state, **values)


def marks(number: int, at: datetime, began: float, **values: Any) -> tuple[Mark, Mark]:
    values = {"attempt": 1, "fencing_token": number, "ended": began + 0.1, **values}
    effect = Mark(kind="effect", schedule_id=7, scheduled_at=at, node_pid=1, began=began, **values)
    return dataclasses.replace(effect, kind="begin", ended=began), effect


def changes(number: int, *states: str, token: int | None = None) -> list[Transition]:
    return [
        Transition(
            run_id=number,
            schedule_id=7,
            before=before,
            after=after,
            fencing_token=token or number,
        )
        for before, after in zip(("", *states), states, strict=False)
    ]


RAN = ("claimed", "running", "succeeded")


def valid_evidence(delivery: str = "at_most_once", **values: Any) -> Evidence:
    """Valid evidence for two scheduled runs, with the given parts replaced."""
    right: dict[str, Any] = {
        "planned": (Planned(schedule_id=7, delivery=delivery, instants=(FIRST, SECOND)),),
        "runs": (run_row(1, FIRST), run_row(2, SECOND)),
        "marks": (*marks(1, FIRST, 10.0), *marks(2, SECOND, 11.0)),
        "transitions": (*changes(1, *RAN), *changes(2, *RAN)),
    }
    return Evidence(**{**right, **values})


def broken_rules(evidence: Evidence) -> set[str]:
    """Return the numbers of the rules that were broken."""
    return {line.split()[0] for line in violations(evidence, TRANSITIONS)}


def test_valid_history_has_no_violations() -> None:
    assert violations(valid_evidence(), TRANSITIONS) == []
    assert violations(valid_evidence("at_least_once"), TRANSITIONS) == []


def test_every_lists_the_occurrences_before_the_end() -> None:
    assert every(1, FIRST, THIRD) == (FIRST, SECOND)


def test_a_second_effect_under_at_most_once_is_found() -> None:
    twice = (*marks(1, FIRST, 10.0), *marks(1, FIRST, 10.5), *marks(2, SECOND, 11.0))
    assert broken_rules(valid_evidence(marks=twice)) == {"I1"}


def test_a_second_start_without_an_effect_is_found() -> None:
    begin, _ = marks(1, FIRST, 10.5)
    assert broken_rules(valid_evidence(marks=(*valid_evidence().marks, begin))) == {"I1"}


def test_an_occurrence_without_a_row_is_found() -> None:
    evidence = valid_evidence(
        runs=(run_row(1, FIRST),), marks=marks(1, FIRST, 10.0), transitions=(*changes(1, *RAN),)
    )
    assert broken_rules(evidence) == {"I2"}


def test_two_rows_of_one_occurrence_are_found() -> None:
    doubled = (*valid_evidence().runs, run_row(3, SECOND))
    assert broken_rules(valid_evidence(runs=doubled)) == {"I2"}


def test_a_row_for_an_unplanned_time_is_found() -> None:
    evidence = valid_evidence(
        runs=(*valid_evidence().runs, run_row(3, THIRD)),
        marks=(*valid_evidence().marks, *marks(3, THIRD, 12.0)),
        transitions=(*valid_evidence().transitions, *changes(3, *RAN)),
    )
    assert broken_rules(evidence) == {"I2"}


def test_a_span_covers_its_occurrences() -> None:
    evidence = valid_evidence(runs=(coalesced_row(count=2), run_row(2, THIRD)), **_after_a_span())
    assert broken_rules(evidence) == set()


def test_span_with_a_wrong_count_is_found() -> None:
    evidence = valid_evidence(runs=(coalesced_row(count=3), run_row(2, THIRD)), **_after_a_span())
    assert broken_rules(evidence) == {"I2"}


def coalesced_row(count: int) -> RunRow:
    span = {"first_at": FIRST.isoformat(), "last_at": SECOND.isoformat(), "count": count}
    return run_row(1, FIRST, "skipped", reason="coalesced", details=span, attempt=0)


def _after_a_span() -> dict[str, Any]:
    instants = (FIRST, SECOND, THIRD)
    return {
        "planned": (Planned(schedule_id=7, delivery="at_most_once", instants=instants),),
        "marks": marks(2, THIRD, 12.0),
        "transitions": (*changes(1, "skipped"), *changes(2, *RAN)),
    }


def test_an_effect_of_a_run_that_never_started_is_found() -> None:
    never = (*changes(1, *RAN), *changes(2, "claimed"))
    assert broken_rules(valid_evidence(transitions=never)) == {"I3"}


def test_an_effect_under_a_token_that_never_started_is_found() -> None:
    wrong = (*marks(1, FIRST, 10.0), *marks(9, SECOND, 11.0))
    assert broken_rules(valid_evidence(marks=wrong)) == {"I3"}


def test_a_success_without_an_effect_is_found() -> None:
    assert broken_rules(valid_evidence(marks=marks(1, FIRST, 10.0))) == {"I4"}


def test_a_loss_without_a_reason_is_found() -> None:
    evidence = valid_evidence(
        runs=(run_row(1, FIRST), run_row(2, SECOND, "lost")),
        marks=marks(1, FIRST, 10.0),
        transitions=(*changes(1, *RAN), *changes(2, "claimed", "running", "lost")),
    )
    assert broken_rules(evidence) == {"I4"}


def test_lost_run_with_a_reason_is_valid() -> None:
    evidence = valid_evidence(
        runs=(run_row(1, FIRST), run_row(2, SECOND, "lost", reason="node_died")),
        marks=marks(1, FIRST, 10.0),
        transitions=(*changes(1, *RAN), *changes(2, "claimed", "running", "lost")),
    )
    assert broken_rules(evidence) == set()


def test_a_skip_that_had_an_effect_is_found() -> None:
    skipped = run_row(2, SECOND, "skipped", reason="overlap", details={"blocked_by": 1})
    assert broken_rules(valid_evidence(runs=(run_row(1, FIRST), skipped))) == {"I4"}


def test_a_skip_for_a_run_that_does_not_exist_is_found() -> None:
    skipped = run_row(2, SECOND, "skipped", reason="overlap", details={"blocked_by": 99})
    evidence = valid_evidence(
        runs=(run_row(1, FIRST), skipped),
        marks=marks(1, FIRST, 10.0),
        transitions=(*changes(1, *RAN), *changes(2, "skipped")),
    )
    assert broken_rules(evidence) == {"I4"}


LEDGER = ((7, FIRST), (7, SECOND))


def test_successful_transactional_run_has_one_ledger_row() -> None:
    assert broken_rules(valid_evidence("transactional", ledger=LEDGER)) == set()
    assert broken_rules(valid_evidence("transactional", ledger=LEDGER[:1])) == {"I6"}
    assert broken_rules(valid_evidence("transactional", ledger=(*LEDGER, LEDGER[0]))) == {"I6"}


def test_failed_transactional_run_has_no_ledger_row() -> None:
    runs = (run_row(1, FIRST), run_row(2, SECOND, "failed", reason="error"))
    changed = (*changes(1, *RAN), *changes(2, "claimed", "running", "failed"))
    history = valid_evidence("transactional", runs=runs, transitions=changed, ledger=LEDGER[:1])
    assert broken_rules(history) == set()
    assert broken_rules(dataclasses.replace(history, ledger=LEDGER)) == {"I6"}


def test_a_second_effect_under_at_least_once_needs_a_second_attempt() -> None:
    twice = (*marks(1, FIRST, 10.0), *marks(1, FIRST, 10.5), *marks(2, SECOND, 11.0))
    assert broken_rules(valid_evidence("at_least_once", marks=twice)) == {"I5"}


def test_an_attempt_without_a_recovery_is_found() -> None:
    evidence = valid_evidence(
        "at_least_once", runs=(run_row(1, FIRST, attempt=2), run_row(2, SECOND))
    )
    assert broken_rules(evidence) == {"I5"}


def test_recovered_run_is_valid() -> None:
    recovered = run_row(1, FIRST, attempt=2, recoveries=1, fencing_token=2)
    second = run_row(2, SECOND, fencing_token=3)
    evidence = valid_evidence(
        "at_least_once",
        runs=(recovered, second),
        marks=(
            *marks(1, FIRST, 10.0, ended=14.0),
            *marks(2, FIRST, 13.0, attempt=2),
            *marks(3, SECOND, 15.0),
        ),
        transitions=(
            *changes(1, "claimed", "running", "queued"),
            *changes(1, "queued", "claimed", "running", "succeeded", token=2)[1:],
            *changes(2, *RAN, token=3),
        ),
    )
    assert broken_rules(evidence) == set()


def test_a_start_with_a_smaller_fencing_token_is_found() -> None:
    evidence = valid_evidence(
        runs=(run_row(1, FIRST, fencing_token=5), run_row(2, SECOND, fencing_token=4)),
        marks=(*marks(5, FIRST, 10.0), *marks(4, SECOND, 11.0)),
        transitions=(*changes(1, *RAN, token=5), *changes(2, *RAN, token=4)),
    )
    assert broken_rules(evidence) == {"I7"}


def test_a_final_state_that_changed_is_found() -> None:
    evidence = valid_evidence(transitions=(*changes(1, *RAN, "failed"), *changes(2, *RAN)))
    assert broken_rules(evidence) == {"I8", "I12"}


@pytest.mark.parametrize("settled", ["succeeded", "failed", "cancelled"])
def test_a_lost_run_may_be_settled_late(settled: str) -> None:
    late = (*changes(1, "claimed", "running", "lost", settled), *changes(2, *RAN))
    assert broken_rules(valid_evidence(transitions=late)) == set()


def test_overlapping_jobs_of_one_schedule_are_found() -> None:
    beside = (*marks(1, FIRST, 10.0, ended=11.5), *marks(2, SECOND, 11.0))
    assert broken_rules(valid_evidence(marks=beside)) == {"I9"}


def test_overlap_is_allowed_after_the_node_was_declared_dead() -> None:
    beside = (*marks(1, FIRST, 10.0, ended=11.5), *marks(2, SECOND, 11.0))
    evidence = valid_evidence(
        runs=(run_row(1, FIRST, late=True), run_row(2, SECOND)),
        marks=beside,
        transitions=(*changes(1, "claimed", "running", "lost", "succeeded"), *changes(2, *RAN)),
    )
    assert broken_rules(evidence) == set()


@pytest.mark.parametrize(
    "left",
    [{"lock_keys": ("schedule:7",)}, {"processes": (4242,)}],
    ids=["lock", "process"],
)
def test_leftovers_after_the_drain_are_found(left: dict[str, Any]) -> None:
    assert broken_rules(valid_evidence(**left)) == {"I11"}


def test_an_open_run_after_the_drain_is_found() -> None:
    evidence = valid_evidence(runs=(run_row(1, FIRST), run_row(2, SECOND, "running")))
    assert "I11" in broken_rules(evidence)


def test_invalid_state_transition_is_found() -> None:
    jumped = (*changes(1, *RAN), *changes(2, "queued", "running", "succeeded"))
    assert broken_rules(valid_evidence(transitions=jumped)) == {"I12"}
