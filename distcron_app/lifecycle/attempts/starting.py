"""Start claimed runs: with one statement on PostgreSQL, and otherwise under row locks."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from django.db.models import QuerySet

from distcron_app.database.bulk import inline_ids, update_rows
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic, connection
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.arrays import array_literal, force_index_scan
from distcron_app.lifecycle.attempts.ownership import lock_owned, tokens_of
from distcron_app.lifecycle.types import ClaimedRun
from distcron_app.models import Node, Run, RunOutput

_START_FIELDS = (
    "state",
    "node_id",
    "attempt",
    "started_at",
    "first_started_at",
    "over_limit_at",
    "finished_at",
)


START_ASSIGNMENTS = """
state = 'running', node_id = %(node)s, started_at = statement_timestamp(), attempt = r.attempt + 1,
first_started_at = coalesce(r.first_started_at, statement_timestamp()),
over_limit_at = NULL, finished_at = NULL, owner_token = coalesce(%(new_token)s, r.owner_token)
"""
NODE_IS_ALIVE = """
EXISTS (SELECT 1 FROM distcron_node n
        WHERE n.id = %(node)s AND n.state IN ('active', 'draining')
          AND n.expires_at > statement_timestamp())
"""
# CASE hides the state condition from the planner. Its statistics say that almost no run is open, so
# it might otherwise scan once per run instead of using the primary key.
START_UPDATE = f"""
UPDATE distcron_run r SET {START_ASSIGNMENTS}
FROM unnest(%(start_ids)s::bigint[], %(start_fencing)s::bigint[], %(start_tokens)s::text[])
     AS p(id, fencing_token, owner_token)
WHERE r.id = ANY (%(start_ids)s::bigint[]) AND CASE WHEN r.state = 'claimed' THEN true END
  AND r.id = p.id AND r.fencing_token = p.fencing_token AND r.owner_token = p.owner_token
  AND {NODE_IS_ALIVE}
"""  # noqa: S608


def start(runs: Sequence[ClaimedRun], node_id: UUID, *, new_token: str | None = None) -> set[int]:
    """Mark claimed runs as running on this node, and return the ids that may be executed.

    At most one caller succeeds per claim. Runs that were recovered, cancelled or claimed again are
    excluded, as are all runs if the node's lease has expired. ``new_token`` replaces the owner
    token of the started runs.
    """
    if not runs:
        return set()
    write = start_postgres if connection.vendor == "postgresql" else _start_portable
    with atomic():
        started = write(runs, node_id, new_token)
        if retry_ids := {run.run_id for run in runs if run.attempt} & started:
            # Clear the earlier attempt's output, which is kept in its Attempt row.
            RunOutput.objects.filter(run__in=inline_ids(retry_ids)).delete()
    return started


def start_postgres(runs: Sequence[ClaimedRun], node_id: UUID, new_token: str | None) -> set[int]:
    with connection.cursor() as cursor:
        force_index_scan(cursor, len(runs))
        cursor.execute(f"{START_UPDATE} RETURNING r.id", start_parameters(runs, node_id, new_token))
        return {run_id for (run_id,) in cursor.fetchall()}


def start_parameters(
    runs: Sequence[ClaimedRun], node_id: UUID, new_token: str | None = None
) -> dict[str, Any]:
    """Return the parameters of ``START_UPDATE``."""
    return {
        "start_ids": array_literal([run.run_id for run in runs]),
        "start_fencing": array_literal([run.fencing_token for run in runs]),
        "start_tokens": array_literal([run.owner_token for run in runs]),
        "node": node_id,
        "new_token": new_token,
    }


@compiled
def _leased(node_id: UUID) -> QuerySet[Any, Any]:
    return Node.objects.leased().filter(pk=node_id).order_by().values_list("state")


def _start_portable(runs: Sequence[ClaimedRun], node_id: UUID, new_token: str | None) -> set[int]:
    """Mark claimed runs as running in the caller's transaction, and return their ids."""
    if not _leased(node_id).rows():
        return set()
    owned = lock_owned(tokens_of(runs), ["claimed"], columns=["attempt", "first_started_at"])
    now = database_now()
    rows = {
        pk: ("running", node_id, attempt + 1, now, first_started_at or now, None, None)
        for pk, (attempt, first_started_at) in owned.items()
    }
    update_rows(Run, _START_FIELDS, rows)
    if new_token is not None:
        update_rows(Run, ("owner_token",), dict.fromkeys(rows, (new_token,)))
    return set(rows)
