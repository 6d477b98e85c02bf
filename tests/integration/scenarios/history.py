"""Compare the product's runs with the model's.

The manual leaves open how much a node does in one poll. So the model takes from the history which
runs and schedules a node has dealt with, but never what it has decided about them.
"""

from datetime import datetime
from typing import NamedTuple

from tests.integration.scenarios.model import Model
from tests.integration.scenarios.values import Run, expect, show


class Row(NamedTuple):
    """A run as the dashboard lists it."""

    id: int
    schedule_id: int
    scheduled_at: datetime
    due_at: datetime
    state: str
    reason: str
    is_asked_to_stop: bool


class History(NamedTuple):
    runs: dict[int, Row]
    # By schedule id.
    next_run_at: dict[int, datetime | None]


def follow_queue(model: Model, before: History, after: History) -> None:
    """Let the model handle the queued runs that one poll has changed."""
    changed = [run for run in model.open_runs() if before.runs[run.id] != after.runs[run.id]]
    for run in sorted(changed, key=lambda run: run.id):
        has_started = after.runs[run.id].state == "running"
        if model.awaits_policy(run):
            model.take(run)
        elif run.state == "queued" and has_started:
            expect(model.may_start(run), f"A node started {run}, which must wait.")
            first = model.overtaken_by(run)
            expect(first in (None, *changed), f"A node started {run} before {first}.")
            model.take(run)


def follow_schedules(model: Model, before: History, after: History) -> None:
    """Let the model decide on the schedules that one poll has advanced."""
    for each in model.due_schedules():
        if before.next_run_at[each.id] != after.next_run_at[each.id]:
            first = model.outranking(each)
            expect(first is None, f"A node decided on {each} before {first}.")
            model.decide(each)


def compare(model: Model, history: History) -> None:
    """Check that both have the same runs in the same states, and note the ids of new ones."""
    rows = dict(history.runs)
    for run in model.runs:
        if run.id is None:
            run.id = _identify(run, rows)
        if row := rows.pop(run.id, None):
            _compare_run(run, row)
        else:
            expect(run.may_be_pruned, f"The history lacks {run}, which is {_state(run)}.")
            run.is_pruned = True
    keys = {each.id: each.key for each in model.schedules}
    extra = [
        f"{keys[row.schedule_id]} for {show(row.scheduled_at)} ({_state(row)})"
        for row in rows.values()
    ]
    expect(not extra, f"The history has unexpected runs: {', '.join(extra)}.")


def compare_next_runs(model: Model, history: History) -> None:
    """Check each schedule's next run, when the nodes are idle."""
    for each in filter(model.is_settled, model.schedules):
        found, at = history.next_run_at[each.id], model.next_time(each)
        expect(found == at, f"The next run of {each} is {show(found)}, expected {show(at)}.")


def _identify(run: Run, rows: dict[int, Row]) -> int | None:
    wanted = (run.schedule.id, run.scheduled_at)
    ids = (pk for pk, row in rows.items() if (row.schedule_id, row.scheduled_at) == wanted)
    return min(ids, default=None)


def _compare_run(run: Run, row: Row) -> None:
    expect(_state(row) == _state(run), f"Expected {run} to be {_state(run)}, not {_state(row)}.")
    if run.earliest_retry_at:
        expect(
            run.earliest_retry_at <= row.due_at <= run.due_at,
            f"The retry of {run} is due at {show(row.due_at)}, "
            f"expected {show(run.earliest_retry_at)} to {show(run.due_at)}.",
        )
        run.earliest_retry_at, run.due_at = None, row.due_at


def _state(run: Run | Row) -> str:
    if run.state == "skipped":
        return f"skipped ({run.reason})"
    return "asked to stop" if run.state == "running" and run.is_asked_to_stop else run.state
