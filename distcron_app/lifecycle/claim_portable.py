"""Claim due schedules on MySQL, MariaDB and SQLite, with a few statements per batch.

The schedules are locked and read, the rules of ``claim_postgres._CLAIM_SQL`` are applied in Python,
and the results are written in bulk.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple
from uuid import UUID

from django.db import connection

from distcron_app.conf import current_environment
from distcron_app.database.bulk import as_utc, batches, id_list, insert_rows, lock_rows, update_rows
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.chains import followed_schedules, queue_followers
from distcron_app.lifecycle.definitions import definition_digest_sql
from distcron_app.lifecycle.overlap import (
    OpenRuns,
    OverlapAction,
    Scope,
    open_runs,
    overlap_action,
    replace_runs,
)
from distcron_app.lifecycle.types import (
    SNAPSHOT_COLUMNS,
    Claimed,
    ClaimedRun,
    Decision,
    PlannedRow,
    ScheduleSnapshot,
    SkippedRun,
    new_claimed_run,
)
from distcron_app.models import ChainLink, Node, Run, Schedule

_GUARD_COLUMNS = ("state", "version", "next_run_at")
_COUNTER_COLUMNS = ("fencing_token", "runs_planned", "max_runs", "state_reason")
_POLICY_COLUMNS = ("kind", "overlap", "max_active", "max_queued")
_ADVANCED_FIELDS = ("fencing_token", "runs_planned", "next_run_at", "state", "state_reason")

# The states are literals because SQLite cannot match variables to a partial index.
_WITH_OPEN_RUNS_SQL = """
SELECT DISTINCT schedule_id FROM distcron_run
WHERE state IN ('queued', 'claimed', 'running') AND schedule_id IN ({})
"""
_NO_OPEN_RUNS = OpenRuns()
# A schedule's id and a scheduled time in UTC.
_Occurrence = tuple[int, datetime]


@dataclasses.dataclass(slots=True, kw_only=True)
class _Claim:
    """A decision and its locked schedule. ``fencing_token`` is the new one."""

    decision: Decision
    schedule: ScheduleSnapshot
    policy: Schedule
    fencing_token: int
    runs_planned: int
    max_runs: int | None
    state_reason: str
    existing: OpenRuns = _NO_OPEN_RUNS

    @property
    def scope(self) -> Scope:
        return Scope(self.decision.schedule_id, self.decision.concurrency_key)

    @property
    def action(self) -> OverlapAction:
        return overlap_action(self.policy, self.existing)

    @property
    def replaces(self) -> bool:
        runs_now = self.decision.run_at is not None and not self.decision.is_jitter_pending
        return runs_now and self.policy.overlap == Schedule.Overlap.REPLACE


def claim(decisions: Sequence[Decision], node_id: UUID, *, may_start: bool) -> Claimed:
    """Implement ``lifecycle.claim`` in the caller's transaction."""
    # Lock before reading anything else: under REPEATABLE READ, the first plain read takes the
    # snapshot, which must include the runs of the previous holders of these locks.
    claims = _lock_unchanged(decisions)
    if not claims or not Node.objects.alive().filter(pk=node_id, state=Node.State.ACTIVE).exists():
        return Claimed()
    overlapping = _count_open_runs(claims)
    claims = {
        pk: each
        for pk, each in claims.items()
        if each.existing.active or not each.decision.only_if_active
    }
    update_rows(Schedule, _ADVANCED_FIELDS, {pk: _advanced(each) for pk, each in claims.items()})
    replacing = {pk: each for pk, each in claims.items() if pk in overlapping and each.replaces}
    replaced = replace_runs(
        {each.scope: (each.action, each.existing) for each in replacing.values()},
        with_followers=followed_schedules(replacing, ChainLink.Event.SKIPPED),
    )
    now, environment = database_now(), current_environment().name or None
    runs = insert_occurrences(
        _new_run(each, planned, node_id, now, environment, may_start=may_start)
        for each in claims.values()
        for planned in each.decision.rows
    )
    owned = {pk: run for pk, run in runs.items() if run.state in Run.ACTIVE_STATES}
    skipped = {pk: run for pk, run in runs.items() if run.state == Run.State.SKIPPED}
    followers_skipped = queue_followers([*replaced.parent_ids, *_with_followers(skipped)])
    return Claimed(
        runs=tuple(_claimed(pk, run, claims[run.schedule_id]) for pk, run in owned.items()),
        skipped=tuple(_skipped(pk, run, claims[run.schedule_id]) for pk, run in skipped.items()),
        also_skipped=replaced.skipped_count + followers_skipped,
    )


def _lock_unchanged(decisions: Collection[Decision]) -> dict[int, _Claim]:
    """Lock the available schedules, and return by id those that are as the node read them."""
    by_id = {decision.schedule_id: decision for decision in decisions}
    columns = (*_GUARD_COLUMNS, *_COUNTER_COLUMNS, *_POLICY_COLUMNS, *SNAPSHOT_COLUMNS)
    selected = (
        definition_digest_sql(connection.vendor, Schedule._meta.db_table),
        *map(connection.ops.quote_name, columns),
    )
    claims = {}
    for row in lock_rows(Schedule, selected, by_id, skip_locked=True):
        digest, state, version, next_run_at, *row = row
        fencing_token, runs_planned, max_runs, state_reason, *row = row
        kind, overlap, max_active, max_queued, *row = row
        pk, key, name, job, arguments, *others = row
        decision = by_id[pk]
        seen = (Schedule.State.ACTIVE, decision.version, decision.seen_next_run_at)
        if (state, version, as_utc(next_run_at)) == seen and decision.digest in (None, digest):
            claims[pk] = _Claim(
                decision=decision,
                schedule=ScheduleSnapshot(pk, key, name, job, json.loads(arguments), *others),
                policy=_overlap_policy(kind, overlap, max_active, max_queued),
                fencing_token=fencing_token + 1,
                runs_planned=runs_planned,
                max_runs=max_runs,
                state_reason=state_reason,
            )
    return claims


@functools.lru_cache
def _overlap_policy(kind: str, overlap: str, max_active: int | None, max_queued: int) -> Schedule:
    """Return an unsaved schedule with the fields that ``overlap_action`` reads."""
    return Schedule(kind=kind, overlap=overlap, max_active=max_active, max_queued=max_queued)


def _count_open_runs(claims: Mapping[int, _Claim]) -> set[int]:
    """Set ``existing`` on the claims whose scope may have open runs, and return their ids."""
    ids = {pk for pk, each in claims.items() if each.decision.concurrency_key}
    with connection.cursor() as cursor:
        for batch in batches(claims.keys() - ids):
            cursor.execute(_WITH_OPEN_RUNS_SQL.format(id_list(batch)))
            ids.update(pk for (pk,) in cursor.fetchall())
    for scopes in batches(claims[pk].scope for pk in ids):
        for scope, existing in open_runs(scopes).items():
            claims[scope.schedule_id].existing = existing
    return ids


def _advanced(claim: _Claim) -> tuple[Any, ...]:
    """Return the schedule's new values of ``_ADVANCED_FIELDS``."""
    decision = claim.decision
    planned = claim.runs_planned + len(decision.queue)
    if decision.run_at is not None and (decision.is_jitter_pending or claim.action != "skip"):
        planned += 1
    counters = (claim.fencing_token, planned)
    if decision.next_run_at is None or (claim.max_runs is not None and planned >= claim.max_runs):
        # The lazy text is translated once, when the batch is written.
        return (*counters, None, Schedule.State.EXHAUSTED, Schedule.EXHAUSTED_REASON)
    return (*counters, decision.next_run_at, Schedule.State.ACTIVE, claim.state_reason)


def _new_run(
    claim: _Claim,
    planned: PlannedRow,
    node_id: UUID,
    now: datetime,
    environment: str | None,
    *,
    may_start: bool,
) -> NewRun:
    schedule = claim.schedule
    state, reason, details = _initial_state(claim, planned, now)
    starts = (
        state == "claimed" and may_start and schedule.delivery == Schedule.Delivery.AT_LEAST_ONCE
    )
    return NewRun(
        schedule_id=schedule.schedule_id,
        scheduled_at=planned.scheduled_at,
        due_at=planned.due_at,
        schedule_name=schedule.schedule_name,
        job=schedule.job,
        arguments=schedule.arguments,
        delivery=schedule.delivery,
        queue=schedule.queue,
        priority=schedule.priority,
        concurrency_key=planned.concurrency_key,
        state="running" if starts else state,
        reason=reason,
        details=details,
        attempt=1 if starts else 0,
        fencing_token=claim.fencing_token,
        owner_token=planned.owner_token if state == "claimed" else "",
        node_id=None if state == "queued" else node_id,
        claimed_at=None if state == "queued" else now,
        started_at=now if starts else None,
        first_started_at=now if starts else None,
        finished_at=now if state == "skipped" else None,
        environment=environment,
    )


def _initial_state(
    claim: _Claim, planned: PlannedRow, now: datetime
) -> tuple[str, str, dict[str, Any] | None]:
    """Return the state, reason and details of a new run."""
    if planned.reason == Run.Reason.CATCH_UP:
        return "queued", planned.reason, None
    if planned.reason:
        return "skipped", planned.reason, planned.details
    if planned.due_at > max(planned.scheduled_at, now):
        return "queued", "", None
    match claim.action:
        case "queue":
            return "queued", Run.Reason.OVERLAP, {"blocked_by": claim.existing.blocked_by}
        case "skip":
            return "skipped", Run.Reason.OVERLAP, claim.existing.skip_details
        case "start":
            return "claimed", "", None


def _with_followers(skipped: Mapping[int, NewRun]) -> list[int]:
    schedule_ids = {run.schedule_id for run in skipped.values()}
    followed = followed_schedules(schedule_ids, ChainLink.Event.SKIPPED)
    return [pk for pk, run in skipped.items() if run.schedule_id in followed]


def _claimed(run_id: int, run: NewRun, claim: _Claim) -> ClaimedRun:
    return new_claimed_run(
        run_id=run_id,
        scheduled_at=run.scheduled_at,
        due_at=run.due_at,
        state=run.state,
        attempt=run.attempt,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        schedule=claim.schedule,
        first_started_at=run.first_started_at,
    )


def _skipped(run_id: int, run: NewRun, claim: _Claim) -> SkippedRun:
    return SkippedRun(
        run_id=run_id,
        schedule_key=claim.schedule.schedule_key,
        scheduled_at=run.scheduled_at,
        reason=run.reason,
        details=run.details,
    )


class NewRun(NamedTuple):
    """The fields of a run to insert. All others are NULL."""

    schedule_id: int
    scheduled_at: datetime
    due_at: datetime
    schedule_name: str
    job: str
    arguments: dict[str, Any]
    delivery: str
    queue: str
    priority: int
    concurrency_key: str
    state: str
    reason: str
    details: dict[str, Any] | None
    attempt: int
    fencing_token: int
    owner_token: str
    node_id: UUID | None
    claimed_at: datetime | None
    started_at: datetime | None
    first_started_at: datetime | None
    finished_at: datetime | None
    environment: str | None = None
    trigger: str = Run.Trigger.TIMETABLE.value
    triggered_by: str = ""
    recoveries: int = 0
    cancel_cause: str = ""
    late: bool = False
    progress_message: str = ""
    error: str = ""


def insert_occurrences(runs: Iterable[NewRun]) -> dict[int, NewRun]:
    """Insert the runs whose occurrence has none yet, and return them by id.

    The caller must have locked their schedules. That excludes concurrent claims, so an existing
    occurrence was claimed before an edit moved ``next_run_at`` back.
    """
    wanted = {(run.schedule_id, run.scheduled_at.astimezone(UTC)): run for run in runs}
    # In key order: two batches that insert in different orders deadlock on InnoDB.
    new = sorted(wanted.keys() - _run_ids(wanted).keys())
    insert_rows(Run, NewRun._fields, [wanted[key] for key in new])
    # MySQL has no RETURNING, and the ids of one statement need not be consecutive.
    ids = _run_ids(new)
    return {ids[key]: wanted[key] for key in new}


def _run_ids(occurrences: Iterable[_Occurrence]) -> dict[_Occurrence, int]:
    field = Run._meta.get_field("scheduled_at")
    found: dict[_Occurrence, int] = {}
    with connection.cursor() as cursor:
        for batch in batches(occurrences):
            by_time: dict[datetime, list[int]] = {}
            for schedule_id, at in batch:
                by_time.setdefault(at, []).append(schedule_id)
            condition = " OR ".join(
                f"schedule_id IN ({id_list(ids)}) AND scheduled_at = %s" for ids in by_time.values()
            )
            cursor.execute(
                f"SELECT id, schedule_id, scheduled_at FROM distcron_run WHERE {condition}",  # noqa: S608
                [field.get_db_prep_value(at, connection) for at in by_time],
            )
            for pk, schedule_id, at in cursor.fetchall():
                found[schedule_id, at.replace(tzinfo=UTC)] = pk
    return found
