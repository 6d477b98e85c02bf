"""Lock the runs that a node still owns, and take runs away from their node."""

from collections.abc import Iterable, Mapping

from django.db.models import QuerySet

from distcron_app.database.bulk import Row, lock_rows
from distcron_app.database.connection import connection
from distcron_app.lifecycle.arrays import pk_in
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


def lock_owned(tokens: Mapping[int, tuple[int, str]], states: list[str]) -> list[int]:
    """Lock the runs that are in one of ``states`` and still owned, and return their ids.

    ``tokens`` maps each run id to the (fencing token, owner token) that the run must have.
    """
    if connection.vendor != "postgresql":
        return list(lock_owned_rows(tokens, states))
    rows: QuerySet[Run] = (
        Run.objects.select_for_update().filter(pk_in(tokens), state__in=states).order_by("pk")
    )
    found = rows.values_list("pk", "fencing_token", "owner_token")
    return [pk for pk, fencing, owner in found if tokens[pk] == (fencing, owner)]


def lock_owned_rows(
    tokens: Mapping[int, tuple[int, str]], states: list[str], *, columns: Iterable[str] = ()
) -> dict[int, Row]:
    """Lock runs as ``lock_owned`` does, and return their ``columns`` by id. Not for PostgreSQL."""
    rows = lock_rows(Run, ["id", "state", "fencing_token", "owner_token", *columns], tokens)
    return {
        pk: values
        for pk, state, fencing, owner, *values in rows
        if state in states and tokens[pk] == (fencing, owner)
    }
