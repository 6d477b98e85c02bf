"""Claim due schedules on PostgreSQL with a fixed number of statements per batch."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from django.core.serializers.json import DjangoJSONEncoder
from django.db import connection

from distcron_app.conf import current_environment
from distcron_app.lifecycle.arrays import array_literal, datetime_array_literal
from distcron_app.lifecycle.chains import queue_followers
from distcron_app.lifecycle.definitions import definition_digest_sql
from distcron_app.lifecycle.overlap import REPLACE_CAUSE
from distcron_app.lifecycle.types import (
    SNAPSHOT_COLUMNS,
    Claimed,
    ClaimedRun,
    Decision,
    ScheduleSnapshot,
    SkippedRun,
    new_claimed_run,
)
from distcron_app.models import Run, Schedule


def claim(decisions: Sequence[Decision], node_id: UUID, *, may_start: bool) -> Claimed:
    """Implement ``lifecycle.claim`` in the caller's transaction."""
    found = [each for each in decisions if each.is_ordinary]
    ordinary = claim_ordinary(found, node_id, may_start=may_start) if found else []
    claimed_ids = {run.schedule.schedule_id for run in ordinary}
    rest = [each for each in decisions if each.schedule_id not in claimed_ids]
    claimable = _lock(rest, node_id) if rest else []
    if not claimable:
        return Claimed(runs=tuple(ordinary))
    return _claim_locked(claimable, node_id, ordinary, may_start=may_start)


def _lock(decisions: Sequence[Decision], node_id: UUID) -> list[Decision]:
    """Lock the schedules that are still as they were seen, and return their decisions."""
    with connection.cursor() as cursor:
        cursor.execute(
            _LOCK_SQL,
            {
                "ids": array_literal(each.schedule_id for each in decisions),
                "versions": array_literal(each.version for each in decisions),
                "digests": _digests(decisions),
                "seen": datetime_array_literal([each.seen_next_run_at for each in decisions]),
                "node": node_id,
            },
        )
        locked = {schedule_id for (schedule_id,) in cursor.fetchall()}
    return [each for each in decisions if each.schedule_id in locked]


def _claim_locked(
    decisions: Sequence[Decision], node_id: UUID, ordinary: list[ClaimedRun], *, may_start: bool
) -> Claimed:
    with connection.cursor() as cursor:
        cursor.execute(_CLAIM_SQL, {**_parameters(decisions, node_id), "may_start": may_start})
        found = cursor.fetchall()
    rows = [_from_row(row[:-1]) for row in found if row[0] is not None]
    replaced_count = sum(row[0] is None for row in found)
    followers_skipped = queue_followers({row[-1] for row in found if row[-1] is not None})
    return Claimed(
        also_skipped=replaced_count + followers_skipped,
        runs=(*ordinary, *(row for row in rows if isinstance(row, ClaimedRun))),
        skipped=tuple(row for row in rows if isinstance(row, SkippedRun)),
    )


def claim_ordinary(
    decisions: Sequence[Decision], node_id: UUID, *, may_start: bool = True
) -> list[ClaimedRun]:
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
                "may_start": may_start,
            },
        )
        run_ids = dict(cursor.fetchall())
    return [
        _ordinary_run(each, run_ids[each.schedule_id], may_start=may_start)
        for each in decisions
        if each.schedule_id in run_ids
    ]


def _digests(decisions: Sequence[Decision]) -> str:
    return array_literal(["NULL" if each.digest is None else each.digest for each in decisions])


def _ordinary_run(decision: Decision, run_id: int, *, may_start: bool) -> ClaimedRun:
    at, snapshot = decision.seen_next_run_at, decision.snapshot
    assert snapshot is not None  # noqa: S101 - implied by is_ordinary
    starts = may_start and snapshot.delivery == Schedule.Delivery.AT_LEAST_ONCE
    state, attempt = (Run.State.RUNNING, 1) if starts else (Run.State.CLAIMED, 0)
    fencing_token = decision.seen_fencing_token + 1
    return new_claimed_run(
        run_id, at, at, state, attempt, fencing_token, decision.owner_token, schedule=snapshot
    )


def _parameters(decisions: Sequence[Decision], node_id: UUID) -> dict[str, Any]:
    rows = [row for decision in decisions for row in decision.rows]
    return {
        "ids": [decision.schedule_id for decision in decisions],
        "scopes": [decision.concurrency_key for decision in decisions],
        "keys": [each.concurrency_key for each in decisions if each.concurrency_key],
        "nexts": [decision.next_run_at for decision in decisions],
        "runs": [decision.run_at is not None for decision in decisions],
        "queued": [len(decision.queue) for decision in decisions],
        "spread": [decision.is_jitter_pending for decision in decisions],
        "only_if_active": [decision.only_if_active for decision in decisions],
        "exhausted": str(Schedule.EXHAUSTED_REASON),
        "replace_cause": REPLACE_CAUSE,
        "w_ids": [row.schedule_id for row in rows],
        "w_at": [row.scheduled_at for row in rows],
        "w_due": [row.due_at for row in rows],
        "w_reason": [row.reason for row in rows],
        "w_details": [
            None if row.details is None else json.dumps(row.details, cls=DjangoJSONEncoder)
            for row in rows
        ],
        "w_token": [row.owner_token for row in rows],
        "w_key": [row.concurrency_key for row in rows],
        "node": node_id,
        "environment": current_environment().name or None,
    }


def _from_row(row: tuple[Any, ...]) -> ClaimedRun | SkippedRun:
    run_id, schedule_id, state, attempt, fencing, owner, planned, due, reason, details = row[:10]
    key, name, job, arguments, *others = row[10:]
    scheduled_at = datetime.fromtimestamp(float(planned), UTC)
    if state == Run.State.SKIPPED:
        return SkippedRun(
            run_id=run_id,
            schedule_key=key,
            scheduled_at=scheduled_at,
            reason=reason,
            details=None if details is None else json.loads(details),
        )
    due_at = datetime.fromtimestamp(float(due), UTC)
    snapshot = ScheduleSnapshot(schedule_id, key, name, job, json.loads(arguments), *others)
    return new_claimed_run(
        run_id, scheduled_at, due_at, state, attempt, fencing, owner, schedule=snapshot
    )


# The guards against claiming an occurrence twice. System tests remove them by name to show that
# the compare-and-set and the unique key are each sufficient.
NEXT_RUN_GUARD = "AND s.next_run_at IS NOT DISTINCT FROM p.seen"
FENCING_GUARD = "AND s.fencing_token = p.fencing_token"
UNIQUE_RUN_GUARD = "ON CONFLICT (schedule_id, scheduled_at) DO NOTHING"
# With "=", stale statistics make the planner scan the index of active schedules once for each id.
_ACTIVE_GUARD = "AND s.state IS NOT DISTINCT FROM 'active'"
_DEFINITION_GUARD = f"""AND s.version = p.version
    AND (p.digest IS NULL OR p.digest = {definition_digest_sql("postgresql", "s")})"""

# Fast path for the common case: one run that starts now, for a schedule without open runs. It
# cannot miss a run claimed after its snapshot, because that claim changed the fencing token. Run
# limits and queueing overlap policies are left to the statements below.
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
      {_ACTIVE_GUARD} AND s.max_runs IS NULL AND s.overlap IN ('skip', 'allow')
      AND (SELECT r.id FROM distcron_run r
           WHERE r.schedule_id = s.id AND r.state IN ('queued', 'claimed', 'running')
           LIMIT 1) IS NULL
    FOR UPDATE OF s SKIP LOCKED
  ) s
  WHERE p.seen <= statement_timestamp()
    AND EXISTS (SELECT 1 FROM distcron_node n
                WHERE n.id = %(node)s AND n.state = 'active'
                  AND n.expires_at > statement_timestamp())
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
            p.seen, p.owner_token, %(may_start)s AND s.delivery = 'at_least_once' AS starts
)
INSERT INTO distcron_run (
  schedule_id, schedule_name, job, arguments, delivery, "trigger", triggered_by,
  scheduled_at, due_at, state, reason, attempt, recoveries, fencing_token, owner_token,
  node_id, claimed_at, started_at, first_started_at, late, progress_message, error, cancel_cause,
  queue, priority, concurrency_key, environment)
SELECT id, name, job, arguments, delivery, 'timetable', '',
       seen, seen, CASE WHEN starts THEN 'running' ELSE 'claimed' END, '',
       CASE WHEN starts THEN 1 ELSE 0 END, 0, fencing_token, owner_token,
       %(node)s::uuid, statement_timestamp(),
       CASE WHEN starts THEN statement_timestamp() END,
       CASE WHEN starts THEN statement_timestamp() END, false, '', '', '',
       queue, priority, '', %(environment)s::text
FROM moved
{UNIQUE_RUN_GUARD}
RETURNING schedule_id, id
"""  # noqa: S608 - constants only

_LOCK_SQL = f"""
SELECT s.id
FROM unnest(%(ids)s::bigint[], %(versions)s::int[], %(seen)s::timestamptz[], %(digests)s::bigint[])
     AS p(id, version, seen, digest)
CROSS JOIN LATERAL (
  SELECT s.id
  FROM distcron_schedule s
  WHERE s.id = p.id {NEXT_RUN_GUARD} {_DEFINITION_GUARD}
    {_ACTIVE_GUARD}
  FOR UPDATE OF s SKIP LOCKED
) s
WHERE p.seen <= statement_timestamp()
  AND EXISTS (SELECT 1 FROM distcron_node n
              WHERE n.id = %(node)s AND n.state = 'active' AND n.expires_at > statement_timestamp())
"""  # noqa: S608 - constants only

_MOVED_COLUMNS = ", ".join(f"s.{name}" for name in SNAPSHOT_COLUMNS)
# Without the id, which the run has.
_SELECTED_COLUMNS = ", ".join(
    f"m.{name}::text" if name == "arguments" else f"m.{name}" for name in SNAPSHOT_COLUMNS[1:]
)

# Runs as a separate statement after _LOCK_SQL, so that its snapshot includes every run committed by
# the previous holders of those locks.
_CLAIM_SQL = f"""
WITH scopes AS (
  SELECT * FROM unnest(%(ids)s::bigint[], %(scopes)s::text[]) AS s(id, key)
), open_runs AS MATERIALIZED (
  -- Must match overlap.open_runs(). Without concurrency keys, the second SELECT
  -- only probes a partial index.
  SELECT s.id AS schedule_id, r.id, r.state, r.attempt, r.reason, r."trigger", r.backfill_id
  FROM distcron_run r JOIN scopes s ON s.id = r.schedule_id
  WHERE r.schedule_id = ANY(%(ids)s) AND r.state IN ('queued', 'claimed', 'running')
    AND (s.key = '' OR r.concurrency_key IN ('', s.key))
  UNION ALL
  SELECT s.id, r.id, r.state, r.attempt, r.reason, r."trigger", r.backfill_id
  FROM distcron_run r JOIN scopes s ON s.key = r.concurrency_key
  WHERE r.concurrency_key = ANY(%(keys)s) AND r.concurrency_key <> ''
    AND r.state IN ('queued', 'claimed', 'running') AND r.schedule_id IS DISTINCT FROM s.id
), run_counts AS (
  SELECT r.schedule_id,
         count(*) FILTER (WHERE r.state <> 'queued' OR r.attempt > 0) AS active,
         count(*) FILTER (WHERE r.backfill_id IS NOT NULL
                                AND (r.state <> 'queued' OR r.attempt > 0)) AS backfilling,
         -- The oldest active run, or else the oldest waiting one.
         coalesce(min(r.id) FILTER (WHERE r.state <> 'queued' OR r.attempt > 0),
                  min(r.id) FILTER (WHERE w.waits)) AS blocked_by,
         count(*) FILTER (WHERE w.waits) AS waiting
  FROM open_runs r
  -- Manual runs do not count towards the queue limit.
  CROSS JOIN LATERAL (SELECT r.state = 'queued' AND r.attempt = 0 AND r.reason = 'overlap'
                             AND r."trigger" IN ('timetable', 'chain') AS waits) w
  GROUP BY r.schedule_id
), actions AS (
  -- Must match overlap.overlap_action().
  SELECT s.id, o.blocked_by, coalesce(o.waiting, 0) AS waiting, coalesce(o.active, 0) AS active,
         CASE WHEN s.max_active IS NULL AND s.overlap = 'allow' THEN 'start'
              WHEN coalesce(o.active, 0) < coalesce(s.max_active, 1)
                   AND (coalesce(o.waiting, 0) = 0 OR e.overlap NOT IN ('queue_one', 'queue_all'))
              THEN 'start'
              WHEN s.overlap = 'replace' THEN 'queue'
              WHEN s.overlap = 'queue_one' AND coalesce(o.waiting, 0) < 1 THEN 'queue'
              WHEN e.overlap = 'queue_all' AND coalesce(o.waiting, 0) < s.max_queued THEN 'queue'
              WHEN o.active - o.backfilling < coalesce(s.max_active, 1) AND o.waiting < 1
              THEN 'queue'
              ELSE 'skip' END AS action
  FROM distcron_schedule s LEFT JOIN run_counts o ON o.schedule_id = s.id
  -- Must match Schedule.effective_overlap.
  CROSS JOIN LATERAL (SELECT CASE WHEN s.kind = 'once' AND s.overlap = 'skip' AND s.max_queued > 0
                                  THEN 'queue_all' ELSE s.overlap END AS overlap) e
  WHERE s.id = ANY(%(ids)s)
), p AS (
  SELECT p.id, s.runs_planned + p.counts AS runs_planned,
         CASE WHEN s.runs_planned + p.counts >= s.max_runs THEN NULL
              ELSE p.next_run_at END AS next_run_at,
         p.runs AND NOT p.spread AND s.overlap = 'replace' AS replaces,
         p.action = 'queue' AS asks
  FROM (
    SELECT p.id, p.next_run_at, p.runs, p.spread, f.action,
           -- If false, the schedule stays due.
           f.active > 0 OR NOT p.only_if_active AS decided,
           p.queued + CASE WHEN p.runs AND (p.spread OR f.action <> 'skip') THEN 1 ELSE 0 END
             AS counts
    FROM unnest(%(ids)s::bigint[], %(nexts)s::timestamptz[], %(runs)s::bool[],
                %(queued)s::int[], %(spread)s::bool[], %(only_if_active)s::bool[])
         AS p(id, next_run_at, runs, queued, spread, only_if_active)
    JOIN actions f ON f.id = p.id
  ) p JOIN distcron_schedule s ON s.id = p.id
  WHERE p.decided
), replaced AS (
  -- Must match overlap.replace_runs().
  UPDATE distcron_run r
  SET state = 'skipped', reason = 'overlap', finished_at = statement_timestamp(),
      details = jsonb_build_object('blocked_by', CASE WHEN f.active > 0 THEN f.blocked_by END,
                                   'replaced', true)
  FROM p JOIN actions f ON f.id = p.id JOIN open_runs b ON b.schedule_id = p.id
  WHERE p.replaces AND r.id = b.id AND r.state = 'queued' AND r.attempt = 0
    AND (r.reason = 'overlap' AND r."trigger" IN ('timetable', 'chain')
         OR r.reason = '' AND r."trigger" = 'chain')
  RETURNING r.id, r.schedule_id
), asked AS (
  UPDATE distcron_run r
  SET cancel_requested_at = statement_timestamp(), cancel_cause = %(replace_cause)s
  FROM p JOIN open_runs b ON b.schedule_id = p.id
  WHERE p.replaces AND p.asks AND r.id = b.id
    AND r.state IN ('claimed', 'running') AND r.cancel_requested_at IS NULL
    AND r.backfill_id IS NULL
), moved AS (
  UPDATE distcron_schedule s
  SET next_run_at = p.next_run_at,
      fencing_token = s.fencing_token + 1,
      runs_planned = p.runs_planned,
      state = CASE WHEN p.next_run_at IS NULL THEN 'exhausted' ELSE s.state END,
      state_reason = CASE WHEN p.next_run_at IS NULL THEN %(exhausted)s ELSE s.state_reason END
  FROM p WHERE s.id = p.id
  RETURNING s.fencing_token, {_MOVED_COLUMNS}
), wanted AS (
  SELECT w.*, m.*, f.blocked_by, f.waiting, f.action,
         w.due_at > greatest(w.scheduled_at, statement_timestamp()) AS spread,
         CASE WHEN w.reason = 'catch_up' THEN 'queued'
              WHEN w.reason <> '' THEN 'skipped'
              WHEN w.due_at > greatest(w.scheduled_at, statement_timestamp()) THEN 'queued'
              WHEN f.action = 'skip' THEN 'skipped'
              WHEN f.action = 'queue' THEN 'queued'
              WHEN %(may_start)s AND m.delivery = 'at_least_once' THEN 'running'
              ELSE 'claimed' END AS new_state
  FROM unnest(%(w_ids)s::bigint[], %(w_at)s::timestamptz[], %(w_due)s::timestamptz[],
              %(w_reason)s::text[], %(w_details)s::text[], %(w_token)s::text[],
              %(w_key)s::text[])
       AS w(schedule_id, scheduled_at, due_at, reason, details, owner_token, concurrency_key)
  JOIN moved m ON m.id = w.schedule_id
  JOIN actions f ON f.id = w.schedule_id
), inserted AS (
  INSERT INTO distcron_run (
    schedule_id, schedule_name, job, arguments, delivery, "trigger", triggered_by,
    scheduled_at, due_at, state, reason, details, attempt, recoveries, fencing_token,
    owner_token, node_id, claimed_at, started_at, first_started_at, finished_at, late,
    progress_message,
    error, cancel_cause, queue, priority, concurrency_key, environment)
  SELECT schedule_id, name, job, arguments, delivery, 'timetable', '',
         scheduled_at, due_at, new_state,
         CASE WHEN reason <> '' THEN reason
              WHEN action <> 'start' AND NOT spread THEN 'overlap' ELSE '' END,
         CASE WHEN reason <> '' THEN details::jsonb
              WHEN action = 'skip' AND NOT spread AND waiting > 0
              THEN jsonb_build_object('blocked_by', blocked_by, 'waiting', waiting)
              WHEN action <> 'start' AND NOT spread
              THEN jsonb_build_object('blocked_by', blocked_by) END,
         CASE WHEN new_state = 'running' THEN 1 ELSE 0 END, 0, fencing_token,
         CASE WHEN new_state IN ('claimed', 'running') THEN owner_token ELSE '' END,
         CASE WHEN new_state <> 'queued' THEN %(node)s::uuid END,
         CASE WHEN new_state <> 'queued' THEN statement_timestamp() END,
         CASE WHEN new_state = 'running' THEN statement_timestamp() END,
         CASE WHEN new_state = 'running' THEN statement_timestamp() END,
         CASE WHEN new_state = 'skipped' THEN statement_timestamp() END,
         false, '', '', '', queue, priority, concurrency_key, %(environment)s::text
  FROM wanted
  -- The run with the highest id is the latest outcome, and the joins do not keep the order.
  ORDER BY schedule_id, scheduled_at
  {UNIQUE_RUN_GUARD}
  RETURNING id, schedule_id, state, attempt, fencing_token, owner_token,
            EXTRACT(EPOCH FROM scheduled_at), EXTRACT(EPOCH FROM due_at), reason,
            details::text
)
SELECT i.*, {_SELECTED_COLUMNS},
       -- The id of a skipped or replaced run that triggers followers.
       CASE WHEN (r.id IS NOT NULL OR i.state = 'skipped') AND EXISTS (
              SELECT 1 FROM distcron_chainlink l
              WHERE l.schedule_id = coalesce(r.schedule_id, i.schedule_id)
                AND l.event = 'skipped') THEN every.id END
FROM (SELECT id FROM inserted UNION ALL SELECT id FROM replaced) every
LEFT JOIN inserted i ON i.id = every.id
LEFT JOIN moved m ON m.id = i.schedule_id
LEFT JOIN replaced r ON r.id = every.id
WHERE i.state IS DISTINCT FROM 'queued'
ORDER BY i.id
"""  # noqa: S608 - constants only
