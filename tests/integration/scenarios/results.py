"""The manual's rules for the result of a task."""

from typing import Any

from tests.integration.scenarios.values import Run, expect, show

_STATUSES = {"queued": "READY", "running": "RUNNING", "succeeded": "SUCCESSFUL"}


def check(run: Run, seen: dict[str, Any] | None) -> None:
    """Check what ``get_result()`` returns for a task. ``seen`` is None if it finds nothing."""
    if run.is_pruned or seen is None:
        expect(run.is_pruned == (seen is None), f"The result of {run} is {show(seen)}.")
        return
    status = _STATUSES.get(run.state, "FAILED")
    expected = {
        "status": status,
        "args": [run.arguments["number"]],
        "priority": run.priority,
        "enqueued_at": run.scheduled_at,
        "attempts": run.attempt,
        "is_finished": not run.is_open,
        "return_value": run.result if run.state == "succeeded" else None,
    }
    for name, value in expected.items():
        message = f"The result of {run} has {name} = {show(seen[name])}, expected {show(value)}."
        expect(seen[name] == value, message)
    # Each attempt before the present one has left an error. A task that is cancelled while it
    # waits gets one more.
    counts = [run.attempt - (status in ("RUNNING", "SUCCESSFUL"))]
    if status == "FAILED":
        counts = [max(1, run.attempt), run.attempt + 1]
    expect(seen["errors"] in counts, f"The result of {run} has {seen['errors']} errors.")
