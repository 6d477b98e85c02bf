"""Attempts of a run that is retried."""

from datetime import timedelta
from typing import Any

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import ClaimedRun, Failure, Finished
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Node, Run
from tests.integration.lifecycle.fixtures import claim_next, due_schedule

FAILURE = Failure(exceptions=("builtins.OSError", "builtins.Exception"))


def started(node: Node, **values: Any) -> ClaimedRun:
    defaults: dict[str, Any] = {"max_attempts": 3, "backoff": "fixed", "backoff_jitter": "none"}
    (run,) = claim_next(due_schedule(**defaults | values), node).runs
    if run.state == "claimed":
        lifecycle.start([run], node.pk)
    return run


def failed(run: ClaimedRun, **values: Any) -> Finished:
    defaults: dict[str, Any] = {
        "run_id": run.run_id,
        "fencing_token": run.fencing_token,
        "owner_token": run.owner_token,
        "state": "failed",
        "reason": "error",
        "error": "OSError: no route",
        "finished_at": database_now(),
        "failure": FAILURE,
    }
    return Finished(**defaults | values)


def start_next_attempt(node: Node, run_id: int) -> ClaimedRun:
    """Claim and start the next attempt at once."""
    Run.objects.filter(pk=run_id).update(due_at=database_now() - timedelta(seconds=1))
    (run,) = lifecycle.claim_queued({run_id: new_owner_token()}, node.pk).runs
    lifecycle.start([run], node.pk)
    return run
