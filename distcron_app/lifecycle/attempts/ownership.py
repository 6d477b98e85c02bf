"""Lock the runs that a node still owns, and take runs away from their node."""

from collections.abc import Iterable, Mapping

from distcron_app.database.bulk import Row, lock_rows
from distcron_app.lifecycle.types import ClaimedRun, Finished
from distcron_app.models import Run

# The fields that ``requeue`` clears.
ATTEMPT_FIELDS = ("owner_token", "node_id", "progress_percent", "progress_message", "details")


def requeue(run: Run) -> None:
    """Make the run queued, without the owner and progress of its last attempt. Saves nothing."""
    run.state, run.owner_token, run.node_id = Run.State.QUEUED, "", None
    run.progress_percent, run.progress_message, run.details = None, "", None


def tokens_of(runs: Iterable[ClaimedRun | Finished]) -> dict[int, tuple[int, str]]:
    return {run.run_id: (run.fencing_token, run.owner_token) for run in runs}


def lock_owned(
    tokens: Mapping[int, tuple[int, str]], states: list[str], *, columns: Iterable[str] = ()
) -> dict[int, Row]:
    """Lock runs, and return by id the ``columns`` of those still owned and in one of ``states``.

    ``tokens`` maps each run id to the (fencing token, owner token) that the run must have.
    """
    rows = lock_rows(Run, ["id", "state", "fencing_token", "owner_token", *columns], tokens)
    return {
        pk: values
        for pk, state, fencing, owner, *values in rows
        if state in states and tokens[pk] == (fencing, owner)
    }
