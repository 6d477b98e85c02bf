"""Claim ordinary runs on PostgreSQL, with one statement per batch.

An ordinary run is one that no policy can affect: it starts now, and its schedule has no open run,
concurrency key or run limit.
"""

from collections.abc import Sequence
from uuid import UUID

from distcron_app.conf import current_environment
from distcron_app.database.connection import connection
from distcron_app.lifecycle.arrays import array_literal, datetime_array_literal
from distcron_app.lifecycle.claims.definitions import definition_digest_sql
from distcron_app.lifecycle.types import ClaimedRun, Decision
from distcron_app.models import Run, Schedule


def claim_ordinary(decisions: Sequence[Decision], node_id: UUID) -> list[ClaimedRun]:
    """Claim through the single-statement fast path, ignoring schedules that do not qualify."""
    with connection.cursor() as cursor:
        cursor.execute(
            _CLAIM_ORDINARY_SQL,
            {
                "ids": array_literal([each.schedule_id for each in decisions]),
                "versions": array_literal([each.version for each in decisions]),
                "digests": _digests(decisions),
                "fencing": array_literal([each.seen_fencing_token for each in decisions]),
                "seen": datetime_array_literal([each.seen_next_run_at for each in decisions]),
                "nexts": datetime_array_literal([each.next_run_at for each in decisions]),
                "tokens": array_literal([each.owner_token for each in decisions]),
                "exhausted": str(Schedule.EXHAUSTED_REASON),
                "node": node_id,
                "environment": current_environment().name or None,
            },
        )
        run_ids = dict(cursor.fetchall())
    return [
        _ordinary_run(each, run_ids[each.schedule_id])
        for each in decisions
        if each.schedule_id in run_ids
    ]


def _digests(decisions: Sequence[Decision]) -> str:
    return array_literal(["NULL" if each.digest is None else each.digest for each in decisions])


def _ordinary_run(decision: Decision, run_id: int) -> ClaimedRun:
    at, snapshot = decision.seen_next_run_at, decision.snapshot
    assert snapshot is not None  # noqa: S101 - implied by is_ordinary
    fencing_token = decision.seen_fencing_token + 1
    return ClaimedRun(
        run_id, at, at, Run.State.CLAIMED, 0, fencing_token, decision.owner_token, schedule=snapshot
    )


# The guards against claiming an occurrence twice. System tests remove them by name to show that
# the compare-and-set and the unique key are each sufficient.
NEXT_RUN_GUARD = "AND s.next_run_at IS NOT DISTINCT FROM p.seen"
FENCING_GUARD = "AND s.fencing_token = p.fencing_token"
UNIQUE_RUN_GUARD = "ON CONFLICT (schedule_id, scheduled_at) DO NOTHING"
# Compare with IS NOT DISTINCT FROM instead of "=". With "=" and stale statistics, the planner scans
# the index of active schedules once for each id.
_ACTIVE_GUARD = "AND s.state IS NOT DISTINCT FROM 'active'"
_DEFINITION_GUARD = f"""AND s.version = p.version
    AND (p.digest IS NULL OR p.digest = {definition_digest_sql("postgresql", "s")})"""

# The check for open runs cannot miss a run that was claimed after the statement's snapshot, because
# that claim changed the schedule's fencing token.
#
# The lateral subquery forces a lookup by key. The planner underestimates the rows that match so
# many conditions, and would otherwise compare every due schedule with every requested one.
_CLAIM_ORDINARY_SQL = f"""
WITH locked AS MATERIALIZED (
  SELECT s.place, p.seen, p.next_run_at, p.owner_token
  FROM unnest(%(ids)s::bigint[], %(versions)s::int[], %(fencing)s::bigint[],
              %(seen)s::timestamptz[], %(nexts)s::timestamptz[], %(tokens)s::text[],
              %(digests)s::bigint[])
         AS p(id, version, fencing_token, seen, next_run_at, owner_token, digest)
  CROSS JOIN LATERAL (
    SELECT s.ctid AS place
    FROM distcron_schedule s
    WHERE s.id = p.id {NEXT_RUN_GUARD}
      {FENCING_GUARD} {_DEFINITION_GUARD}
      {_ACTIVE_GUARD} AND s.max_runs IS NULL
      AND (SELECT r.id FROM distcron_run r
           WHERE r.schedule_id = s.id AND r.state IN ('queued', 'claimed', 'running')
           LIMIT 1) IS NULL
    FOR UPDATE OF s SKIP LOCKED
  ) s
  WHERE p.seen <= statement_timestamp()
    AND EXISTS (SELECT 1 FROM distcron_node n
                WHERE n.id = %(node)s AND n.state = 'active'
                  AND n.expires_at > statement_timestamp()
                  AND NOT EXISTS (SELECT 1 FROM distcron_nodepause h
                                  WHERE h.name = n.name AND h.environment = n.environment
                                    AND (h.until IS NULL OR h.until > statement_timestamp())))
), moved AS (
  UPDATE distcron_schedule s
  SET next_run_at = p.next_run_at, fencing_token = s.fencing_token + 1,
      runs_planned = s.runs_planned + 1,
      state = CASE WHEN p.next_run_at IS NULL THEN 'exhausted' ELSE s.state END,
      state_reason = CASE WHEN p.next_run_at IS NULL THEN %(exhausted)s ELSE s.state_reason END
  FROM locked p
  -- ctid avoids a second index lookup. A row changed since the snapshot waits for the next poll.
  WHERE s.ctid = p.place
  RETURNING s.id, s.name, s.job, s.arguments, s.delivery, s.queue, s.priority, s.fencing_token,
            p.seen, p.owner_token
)
INSERT INTO distcron_run (
  schedule_id, schedule_name, job, arguments, delivery, "trigger", triggered_by,
  scheduled_at, due_at, state, reason, attempt, recoveries, fencing_token, owner_token,
  node_id, claimed_at, late, progress_message, error, cancel_cause,
  queue, priority, concurrency_key, environment)
SELECT id, name, job, arguments, delivery, 'timetable', '',
       seen, seen, 'claimed', '', 0, 0, fencing_token, owner_token,
       %(node)s::uuid, statement_timestamp(), false, '', '', '',
       queue, priority, '', %(environment)s::text
FROM moved
{UNIQUE_RUN_GUARD}
RETURNING schedule_id, id
"""  # noqa: S608 - constants only
