"""Claim due schedules on any database, with a few statements per batch.

The schedules are locked and read, ``admission`` decides whether each run starts, waits or is
skipped, and the results are written in bulk.
"""

import dataclasses
import functools
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple
from uuid import UUID

from django.db import connections

from distcron_app.conf import current_environment
from distcron_app.database.bulk import batches, id_list, insert_rows, lock_rows, update_rows
from distcron_app.database.connection import connection, db_alias
from distcron_app.lifecycle.chains import followed_schedules, queue_followers
from distcron_app.lifecycle.claims.definitions import definition_digest_sql
from distcron_app.lifecycle.nodes import claim_time
from distcron_app.lifecycle.policies.admission import COUNT_FIELDS, Admission, admit, count, uncount
from distcron_app.lifecycle.policies.overlap import (
    OVERLAP_FIELDS,
    OpenRuns,
    OverlapAction,
    Scope,
    open_runs,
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
)
from distcron_app.models import ChainLink, Run, Schedule

_GUARD_COLUMNS = ("state", "version", "next_run_at")
_COUNTER_COLUMNS = ("fencing_token", "runs_planned", "max_runs", "state_reason")
_STATES = {"start": "claimed", "queue": "queued", "skip": "skipped"}

# Write the states as literals. With bound parameters, SQLite could not tell that the partial index
# of open runs applies.
_WITH_OPEN_RUNS_SQL = """
SELECT DISTINCT schedule_id FROM distcron_run
WHERE state IN ('queued', 'claimed', 'running') AND schedule_id IN ({})
"""
_NO_OPEN_RUNS = OpenRuns()
# A schedule's id and a scheduled time in UTC.
type _Occurrence = tuple[int, datetime]


@dataclasses.dataclass(slots=True, kw_only=True)
class _Claim:
    """A node's Decision about a due schedule, with the values of the locked schedule row.

    ``fencing_token`` is already incremented.
    """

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


def claim(decisions: Sequence[Decision], node_id: UUID) -> Claimed:
    """Implement ``lifecycle.claim`` in the caller's transaction."""
    # Lock before reading anything else: under REPEATABLE READ, the first plain read takes the
    # snapshot, which must include the runs of the previous holders of these locks.
    claims = _lock_unchanged(decisions)
    if not claims or (now := claim_time(node_id)) is None:
        return Claimed()
    overlapping = _count_open_runs(claims)
    admitted = {
        pk: [(row, _admit(each, row, now)) for row in each.decision.rows]
        for pk, each in claims.items()
        if each.decision.seen_next_run_at <= now
        and (each.existing.active or not each.decision.only_if_active)
    }
    advanced = {pk: _advanced(claims[pk], rows) for pk, rows in admitted.items()}
    update_rows(Schedule, ("fencing_token", *COUNT_FIELDS), advanced)
    replacing = {
        claims[pk].scope: (admission.action, claims[pk].existing)
        for pk in overlapping & admitted.keys()
        for _row, admission in admitted[pk]
        if admission.replaces
    }
    replaced = replace_runs(replacing, now)
    environment = current_environment().name or None
    runs = insert_occurrences(
        _new_run(claims[pk], row, admission, node_id, now, environment)
        for pk, rows in admitted.items()
        for row, admission in rows
    )
    uncount(replaced, now)
    owned = {pk: run for pk, run in runs.items() if run.state in Run.ACTIVE_STATES}
    skipped = {pk: run for pk, run in runs.items() if run.state == "skipped"}
    followers_skipped = queue_followers([*(run.pk for run in replaced), *_with_followers(skipped)])
    return Claimed(
        runs=tuple(_claimed(pk, run, claims[run.schedule_id]) for pk, run in owned.items()),
        skipped=tuple(_skipped(pk, run, claims[run.schedule_id]) for pk, run in skipped.items()),
        also_skipped=len(replaced) + followers_skipped,
    )


def _lock_unchanged(decisions: Collection[Decision]) -> dict[int, _Claim]:
    """Lock the schedules, and return those that are unchanged since the node read them.

    Rows that another transaction has locked are skipped.
    """
    by_id = {decision.schedule_id: decision for decision in decisions}
    columns = (*_GUARD_COLUMNS, *_COUNTER_COLUMNS, *SNAPSHOT_COLUMNS, *OVERLAP_FIELDS)
    digest_sql = definition_digest_sql(connection.vendor, Schedule._meta.db_table)
    claims = {}
    for row in lock_rows(Schedule, (digest_sql, *columns), by_id, skip_locked=True):
        digest, state, version, next_run_at, *row = row
        fencing_token, runs_planned, max_runs, state_reason, *row = row
        schedule = ScheduleSnapshot._make(row[: len(SNAPSHOT_COLUMNS)])
        pk = schedule.schedule_id
        decision = by_id[pk]
        seen = (Schedule.State.ACTIVE, decision.version, decision.seen_next_run_at)
        if (state, version, next_run_at) == seen and decision.digest in (None, digest):
            claims[pk] = _Claim(
                decision=decision,
                schedule=schedule,
                policy=_overlap_policy(*row[len(SNAPSHOT_COLUMNS) :]),
                fencing_token=fencing_token + 1,
                runs_planned=runs_planned,
                max_runs=max_runs,
                state_reason=state_reason,
            )
    return claims


@functools.lru_cache
def _overlap_policy(*values: Any) -> Schedule:
    """Return an unsaved schedule with the fields that ``overlap_action`` reads."""
    return Schedule(**dict(zip(OVERLAP_FIELDS, values, strict=True)))


def _count_open_runs(claims: Mapping[int, _Claim]) -> set[int]:
    """Count the open runs that may overlap each claim, and store them in ``existing``.

    Return the ids of the schedules that were counted: those with open runs or a concurrency key.
    """
    ids = {pk for pk, each in claims.items() if each.decision.concurrency_key}
    with connection.cursor() as cursor:
        for batch in batches(claims.keys() - ids):
            cursor.execute(_WITH_OPEN_RUNS_SQL.format(id_list(batch)))
            ids.update(pk for (pk,) in cursor.fetchall())
    for scopes in batches(claims[pk].scope for pk in ids):
        for scope, existing in open_runs(scopes).items():
            claims[scope.schedule_id].existing = existing
    return ids


def _admit(claim: _Claim, row: PlannedRow, now: datetime) -> Admission:
    if row.reason:  # the planner has already chosen to skip or catch up this run
        action: OverlapAction = "queue" if row.reason == Run.Reason.CATCH_UP else "skip"
        return Admission(action, row.reason, row.details)
    admission = admit(claim.policy, claim.existing, due_at=row.due_at, now=now)
    # A run that catches up a missed time must not be skipped as overlapping, so queue it. Also
    # queue it as a catch-up if start jitter delays it. Its overlap policy would otherwise be
    # applied when the jitter ends, and skip it because of the other catch-up runs.
    if claim.decision.is_catch_up and (admission.action == "skip" or row.due_at > now):
        return Admission("queue", Run.Reason.CATCH_UP)
    return admission


def _advanced(claim: _Claim, rows: Iterable[tuple[PlannedRow, Admission]]) -> tuple[Any, ...]:
    return claim.fencing_token, *count(
        [admission for _row, admission in rows],
        runs_planned=claim.runs_planned,
        max_runs=claim.max_runs,
        next_run_at=claim.decision.next_run_at,
        state_reason=claim.state_reason,
    )


def _new_run(
    claim: _Claim,
    planned: PlannedRow,
    admission: Admission,
    node_id: UUID,
    now: datetime,
    environment: str | None,
) -> NewRun:
    schedule, state = claim.schedule, _STATES[admission.action]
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
        concurrency_key=claim.decision.concurrency_key,
        state=state,
        reason=admission.reason,
        details=admission.details,
        fencing_token=claim.fencing_token,
        owner_token=claim.decision.owner_token if state == "claimed" else "",
        node_id=None if state == "queued" else node_id,
        claimed_at=None if state == "queued" else now,
        finished_at=now if state == "skipped" else None,
        environment=environment,
    )


def _with_followers(skipped: Mapping[int, NewRun]) -> list[int]:
    schedule_ids = {run.schedule_id for run in skipped.values()}
    followed = followed_schedules(schedule_ids, ChainLink.Event.SKIPPED)
    return [pk for pk, run in skipped.items() if run.schedule_id in followed]


def _claimed(run_id: int, run: NewRun, claim: _Claim) -> ClaimedRun:
    return ClaimedRun(
        run_id=run_id,
        scheduled_at=run.scheduled_at,
        due_at=run.due_at,
        state=run.state,
        attempt=run.attempt,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        schedule=claim.schedule,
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
    fencing_token: int
    owner_token: str
    node_id: UUID | None
    claimed_at: datetime | None
    finished_at: datetime | None
    environment: str | None = None
    trigger: str = Run.Trigger.TIMETABLE.value
    triggered_by: str = ""
    attempt: int = 0
    recoveries: int = 0
    cancel_cause: str = ""
    late: bool = False
    progress_message: str = ""
    error: str = ""


def insert_occurrences(runs: Iterable[NewRun]) -> dict[int, NewRun]:
    """Insert the runs whose scheduled time has no run yet, and return them by id.

    The caller must have locked their schedules. That excludes concurrent claims, so any existing
    run was claimed before an edit moved ``next_run_at`` back.
    """
    wanted = {(run.schedule_id, run.scheduled_at.astimezone(UTC)): run for run in runs}
    # Insert in key order, because two batches that insert in different orders deadlock on InnoDB.
    new = sorted(wanted.keys() - _run_ids(wanted).keys())
    rows = [wanted[key] for key in new]
    if returned := insert_rows(Run, NewRun._fields, rows):
        return dict(zip(returned, rows, strict=True))
    # Read the ids back. MySQL has no RETURNING, and the ids of one statement need not be
    # consecutive.
    ids = _run_ids(new)
    return {ids[key]: wanted[key] for key in new}


def _run_ids(occurrences: Iterable[_Occurrence]) -> dict[_Occurrence, int]:
    field: Any = Run._meta.get_field("scheduled_at")
    found: dict[_Occurrence, int] = {}
    database = connections[db_alias()]
    with database.cursor() as cursor:
        for batch in batches(occurrences):
            by_time: dict[datetime, list[int]] = {}
            for schedule_id, at in batch:
                by_time.setdefault(at, []).append(schedule_id)
            condition = " OR ".join(
                f"schedule_id IN ({id_list(ids)}) AND scheduled_at = %s" for ids in by_time.values()
            )
            cursor.execute(
                f"SELECT id, schedule_id, scheduled_at FROM distcron_run WHERE {condition}",  # noqa: S608
                [field.get_db_prep_value(at, database) for at in by_time],
            )
            for pk, schedule_id, at in cursor.fetchall():
                found[schedule_id, field.from_db_value(at, None, database)] = pk
    return found
