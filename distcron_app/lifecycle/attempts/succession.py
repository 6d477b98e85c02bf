"""Store the outcomes of runs, and start the runs that get their slots, with one commit.

No start is committed before the outcomes, so a slot never has two runs that are stored as running.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from uuid import UUID

from distcron_app.database.prepared import execute_prepared
from distcron_app.db import atomic, connection
from distcron_app.lifecycle.attempts.outcome import (
    FINISH_UPDATE,
    FinishResult,
    finish,
    finish_parameters,
)
from distcron_app.lifecycle.attempts.starting import START_UPDATE, start, start_parameters
from distcron_app.lifecycle.types import ClaimedRun, Finished

# The most rows for the prepared statement, whose plan suits short lists.
_MAX_ROWS = 128
# Nothing is written if an outcome is late, or if its schedule has followers. If a run changes
# during the statement, only the other outcomes are written.
_SQL = f"""
WITH plain AS (
  SELECT count(*) FROM distcron_run r
  WHERE r.id = ANY (%(ids)s::bigint[]) AND CASE WHEN r.state = 'running' THEN true END
    AND r.owner_token = ANY (%(tokens)s::text[])
    AND (SELECT 1 FROM distcron_chainlink l WHERE l.schedule_id = r.schedule_id LIMIT 1) IS NULL
), ended AS (
  {FINISH_UPDATE} AND CASE WHEN r.state = 'running' THEN true END
    AND (SELECT count FROM plain) = %(count)s
  RETURNING r.id
), started AS (
  {START_UPDATE} AND (SELECT count(*) FROM ended) = %(count)s
  RETURNING r.id
)
SELECT ARRAY(SELECT id FROM ended), ARRAY(SELECT id FROM started)
"""  # noqa: S608


def finish_and_start(
    reports: Sequence[Finished], runs: Sequence[ClaimedRun], node_id: UUID
) -> tuple[FinishResult, set[int]]:
    """Return the results of ``finish`` and ``start``.

    On PostgreSQL, plain successes and first attempts take one statement.
    """
    ended: frozenset[int] = frozenset()
    if _fits_one_statement(reports, runs):
        parameters = finish_parameters(reports) | start_parameters(runs, node_id)
        with connection.cursor() as cursor:
            execute_prepared(cursor, _SQL, parameters | {"count": len(reports)})
            ended, started = map(frozenset, cursor.fetchone())
        reports = [report for report in reports if report.run_id not in ended]
        if not reports:
            return FinishResult(accepted=ended), set(started)
    with atomic():
        result = finish(reports)
        return dataclasses.replace(result, accepted=result.accepted | ended), start(runs, node_id)


def _fits_one_statement(reports: Sequence[Finished], runs: Sequence[ClaimedRun]) -> bool:
    return (
        connection.vendor == "postgresql"
        and len(reports) + len(runs) <= _MAX_ROWS
        and all(report.is_plain_success for report in reports)
        and not any(run.attempt for run in runs)
    )
