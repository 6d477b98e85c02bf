"""The JSON representations shared by ``schedulerctl --json`` and the API.

Times are in UTC and secret arguments are masked. Callers check permissions.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence
from datetime import UTC, date, datetime, time, tzinfo
from typing import Any

from django.db.models import OuterRef

from distcron_app.database.instants import database_now
from distcron_app.jobs.commands.command_names import command_line
from distcron_app.jobs.registry import Job, masked_arguments
from distcron_app.lifecycle import audit
from distcron_app.lifecycle.nodes import computed_state
from distcron_app.models import (
    Attempt,
    AuditEntry,
    Backfill,
    BackfillProgress,
    ChainLink,
    FailureKey,
    Node,
    Run,
    RunOutput,
    Schedule,
    ScheduleQuerySet,
)
from distcron_app.queries import run_explanations
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.chains.lost_parents import LostParent, lost_parents_of
from distcron_app.queries.chains.parents import as_parents
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.cluster.retired_nodes import finishing_runs
from distcron_app.queries.history.failures import FailureGroup
from distcron_app.queries.history.runs import BriefRun, newest_runs, read_run
from distcron_app.queries.history.statistics import (
    count_consecutive_failures,
    median_duration_seconds,
)
from distcron_app.queries.locks import HeldLock, LevelState, LockReport
from distcron_app.queries.run_explanations import Explanation, UpcomingRun
from distcron_app.queries.run_explanations.loading import read_explanation
from distcron_app.queries.scheduling.schedules import next_effective_run, read_chains
from distcron_app.timetable import clock_change

# Increment when a key is renamed or changes its meaning, but not for new keys.
JSON_VERSION = 1
_OUTCOMES = ("succeeded", "failed", "lost", "cancelled")
_RECENT_RUNS = 20  # per schedule, for the median duration
_BATCH_SIZE = 400  # schedules in one query


def json_document(verb: str, **payload: Any) -> dict[str, Any]:
    """Return the top-level object of a response."""
    return {"version": JSON_VERSION, "verb": verb, **payload}


def iso(at: datetime | None) -> str | None:
    """Format a time as ISO 8601 in UTC.

    >>> iso(datetime(2027, 3, 14, 7, tzinfo=UTC))
    '2027-03-14T07:00:00Z'
    """
    return None if at is None else at.astimezone(UTC).isoformat().replace("+00:00", "Z")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleStatus:
    """A schedule with its last outcome, latest runs (newest first) and chain links."""

    schedule: Schedule
    outcome: Run | None
    has_open_failure: bool
    dropped_run_id: int | None = None
    newest: Sequence[BriefRun]
    active: tuple[Run, ...]
    now: datetime
    starts: Sequence[ChainLink]
    started_by: Sequence[ChainLink]
    lost_parent: LostParent | None

    @property
    def next_effective_run_at(self) -> datetime | None:
        return next_effective_run(self.schedule)

    @property
    def active_run_id(self) -> int | None:
        return self.active[0].pk if self.active else None

    @property
    def over_limit_at(self) -> datetime | None:
        """Return the earliest time at which an active run exceeded its timeout."""
        since = [run.over_limit_at for run in self.active if run.is_over_limit]
        return min(since) if since else None

    @property
    def is_failing(self) -> bool:
        """Return whether the schedule is failing or, as ``list --failing`` promises, invalid."""
        return self.has_open_failure or self.schedule.state == Schedule.State.INVALID

    @property
    def median_seconds(self) -> float | None:
        return median_duration_seconds(self.newest)

    @property
    def failures_in_a_row(self) -> int:
        """Count the consecutive failures among the latest outcomes."""
        return count_consecutive_failures(self.newest)


def read_schedule_statuses(schedules: ScheduleQuerySet) -> list[ScheduleStatus]:
    """Return the status of each schedule, in the queryset's order. Up to nine queries."""
    newest = Run.objects.of_schedule(OuterRef("pk")).filter(state__in=_OUTCOMES).newest()
    annotated: Any = schedules.with_failing().annotate(outcome_id=newest)
    rows = list(annotated.values_list("pk", "outcome_id", "is_failing"))
    ids = {pk: outcome_id for pk, outcome_id, _is_failing in rows}
    failing = {pk for pk, _outcome_id, is_failing in rows if is_failing}
    outcomes = Run.objects.in_bulk([pk for pk in ids.values() if pk is not None])
    active, recent = _active_runs(ids), _newest_runs(list(ids))
    chains, lost = read_chains(list(ids)), lost_parents_of(schedules)
    dropped = find_dropped(chains.started_by)
    now = database_now()
    for schedule in schedules:
        schedule.distcron_parents = as_parents(chains.started_by.get(schedule.pk, ()))
    return [
        ScheduleStatus(
            schedule=schedule,
            outcome=outcomes.get(ids.get(schedule.pk) or 0),
            has_open_failure=schedule.pk in failing,
            dropped_run_id=dropped.get(schedule.pk),
            newest=recent.get(schedule.pk, ()),
            active=active.get(schedule.pk, ()),
            now=now,
            starts=chains.starts.get(schedule.pk, ()),
            started_by=chains.started_by.get(schedule.pk, ()),
            lost_parent=lost.get(schedule.pk),
        )
        for schedule in schedules
    ]


def serialize_schedule(status: ScheduleStatus) -> dict[str, Any]:
    schedule, run = status.schedule, status.outcome
    return {
        "key": schedule.key,
        "name": schedule.name,
        "job": schedule.job,
        "command_line": command_line(schedule.job, schedule.arguments) or None,
        "state": schedule.state,
        "state_reason": schedule.state_reason,
        "state_by": schedule.state_by,
        "paused_until": iso(schedule.paused_until),
        "failing": status.is_failing,
        "runs_here": schedule.runs_here,
        "effective_environments": list(schedule.effective_environments),
        "queue": schedule.queue,
        "priority": schedule.priority,
        "kind": schedule.kind,
        "rule": rule_text(schedule),
        "defined_in": schedule.defined_in,
        "overridden": list(schedule.overridden or ()),
        "left_code_at": iso(schedule.left_code_at),
        "timezone": schedule.timezone,
        "words": schedule.in_words(),
        "next_run_at": iso(schedule.next_run_at),
        "next_effective_run_at": iso(status.next_effective_run_at),
        "active_run_id": status.active_run_id,
        "dropped_run_id": status.dropped_run_id,
        "over_limit_at": iso(status.over_limit_at),
        "starts": [{"event": link.event, "key": link.follower.key} for link in status.starts],
        "started_by": [
            {"event": link.event, "key": link.schedule.key} for link in status.started_by
        ],
        "lost_parent": status.lost_parent and status.lost_parent.key,
        "median_seconds": status.median_seconds,
        "failures_in_a_row": status.failures_in_a_row,
        "last_outcome": run
        and {
            "run": run.pk,
            "state": run.state,
            "reason": run.reason,
            "finished_at": iso(run.finished_at),
            "error": run.error,
            "logged_error_count": run.logged_error_count,
        },
    }


def rule_text(schedule: Schedule) -> str:
    """Return the schedule's cron expression, interval or time as untranslated text."""
    if schedule.kind == Schedule.Kind.CRON:
        return schedule.cron
    if schedule.kind == Schedule.Kind.INTERVAL:
        return f"{schedule.interval_seconds} s"
    if schedule.kind == Schedule.Kind.CALENDAR:
        start = datetime.combine(
            schedule.calendar_date or date.min, schedule.calendar_time or time()
        )
        return f"{schedule.calendar_every} {schedule.calendar_unit} from {start:%Y-%m-%dT%H:%M}"
    if not schedule.has_timetable:
        return ""
    return iso(schedule.run_at) or ""


def serialize_occurrence(schedule: Schedule, upcoming: UpcomingRun, zone: tzinfo) -> dict[str, Any]:
    """Serialize an upcoming run, with its local time in ``zone``."""
    change = clock_change(schedule.timetable(), upcoming.scheduled_at)
    return {
        "scheduled_at": iso(upcoming.scheduled_at),
        "due_at": iso(upcoming.due_at),
        "local": upcoming.scheduled_at.astimezone(zone).isoformat(),
        "clock_change": change and change.kind,
        "wall": change and change.wall.isoformat(),
        "marks": [warning.code for warning in upcoming.marks],
        "note": " ".join(warning.text for warning in upcoming.marks),
        "excluded": upcoming.excluded,
    }


def serialize_state(schedule: Schedule, is_changed: bool) -> dict[str, Any]:
    """Serialize a schedule's state after an action."""
    return {
        "key": schedule.key,
        "state": schedule.state,
        "state_reason": schedule.state_reason,
        "state_by": schedule.state_by,
        "paused_until": iso(schedule.paused_until),
        "changed": is_changed,
    }


def _newest_runs(schedule_ids: Sequence[int]) -> dict[int, list[BriefRun]]:
    """Call ``newest_runs()`` in batches, to stay within the database's query size limits."""
    by_schedule: dict[int, list[BriefRun]] = {}
    for start in range(0, len(schedule_ids), _BATCH_SIZE):
        by_schedule |= newest_runs(schedule_ids[start : start + _BATCH_SIZE], _RECENT_RUNS)
    return by_schedule


def _active_runs(schedule_ids: Collection[int]) -> dict[int | None, tuple[Run, ...]]:
    """Return the active runs of each schedule that has some, the oldest first."""
    by_schedule: dict[int | None, tuple[Run, ...]] = {}
    active = Run.objects.active().order_by("id")
    for run in active.only("id", "schedule_id", "state", "over_limit_at"):
        if run.schedule_id in schedule_ids:
            by_schedule[run.schedule_id] = (*by_schedule.get(run.schedule_id, ()), run)
    return by_schedule


def serialize_run(run: Run) -> dict[str, Any]:
    """Serialize a run. ``schedule`` is null if the schedule was deleted."""
    # Following the relation without a join would raise for a deleted node.
    is_joined = Run._meta.get_field("node").is_cached(run)
    node = run.node if is_joined else Node.objects.filter(runs=run.pk).first()
    return {
        "id": run.pk,
        "schedule": run.schedule and run.schedule.key,
        "job": run.job,
        "command_line": command_line(run.job, run.arguments) or None,
        "arguments": masked_arguments(run.arguments, run.job),
        "state": run.state,
        "reason": run.reason,
        "error": run.error,
        "cancel_requested_at": iso(run.cancel_requested_at),
        "cancel_cause": run.cancel_cause,
        "attempt": run.attempt,
        "node": node and node.name,
        "node_id": run.node_id and str(run.node_id),
        "trigger": run.trigger,
        "scheduled_at": iso(run.instant),
        "scheduled_time": iso(run.scheduled_time),
        "backfill": run.backfill_id,
        "due_at": iso(run.due_at),
        "started_at": iso(run.started_at),
        "over_limit_at": iso(run.over_limit_at),
        "finished_at": iso(run.finished_at),
        "duration_seconds": run.duration_seconds,
        "result": run.result,
        "logged_error_count": run.logged_error_count,
    }


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RunDetails:
    """A run with its ended attempts, its output and an explanation of its state."""

    run: Run
    attempts: Sequence[Attempt]
    text: RunOutput | None  # the output column is deferred
    explanation: Explanation

    @property
    def first_logged_error(self) -> str:
        # A run that waits for a retry still has the text of its earlier attempt.
        if self.text is None or not self.run.logged_error_count:
            return ""
        return self.text.first_logged_error or ""


def read_run_details(run_id: int, *, with_audit: bool = True) -> RunDetails | None:
    """Return a run's details, or None if it does not exist.

    Without ``with_audit``, they omit the users and reasons that only the audit log holds.
    """
    run, attempts, text = read_run(run_id, has_output=False)
    if run is None:
        return None
    members = read_membership()
    explanation = read_explanation(
        run, members.now, with_audit=with_audit, members=members, attempts=attempts
    )
    return RunDetails(run=run, attempts=attempts, text=text, explanation=explanation)


def serialize_run_details(details: RunDetails, *, with_traceback: bool = True) -> dict[str, Any]:
    """Serialize a run's details. Tracebacks and logged text need ``with_traceback``."""
    traceback = details.text.traceback if details.text else ""
    return {
        "run": serialize_run(details.run),
        "why": details.explanation.why,
        "advice": details.explanation.advice,
        "warning": details.explanation.warning,
        "attempts": [_serialize_attempt(attempt, with_traceback) for attempt in details.attempts],
        "traceback": traceback if with_traceback else None,
        "first_logged_error": details.first_logged_error if with_traceback else None,
    }


def _serialize_attempt(attempt: Attempt, with_traceback: bool) -> dict[str, Any]:
    return {
        "number": attempt.number,
        "node": run_explanations.node_name(attempt) or None,
        "node_id": attempt.node_id and str(attempt.node_id),
        "started_at": iso(attempt.started_at),
        "ended_at": iso(attempt.ended_at),
        "reason": attempt.reason,
        "error": attempt.error,
        "traceback": (attempt.traceback or "") if with_traceback else None,
        "logged_error_count": attempt.logged_error_count or 0,
        "first_logged_error": (attempt.first_logged_error or "") if with_traceback else None,
    }


def serialize_node(node: Node, now: datetime, *, is_paused: bool = False) -> dict[str, Any]:
    """Serialize a node as of the database time ``now``."""
    return {
        "id": str(node.id),
        "name": node.name,
        "state": computed_state(node, now),
        "host": node.host,
        "pid": node.pid,
        "version": node.version,
        "release": node.release,
        "zone_data": node.zone_data,
        "started_at": iso(node.started_at),
        "heartbeat_at": iso(node.heartbeat_at),
        "heartbeat_age_seconds": round((now - node.heartbeat_at).total_seconds(), 3),
        "expires_at": iso(node.expires_at),
        "wakes_at": iso(node.wakes_at),
        "hot_restart": node.parent_id is not None,
        "retired_at": iso(node.retired_at),
        "finishing": [run._asdict() for run in finishing_runs(node)],
        "tick_lag_ms": node.tick_lag_ms,
        "running": node.busy_slots,
        "slots": node.slots,
        "queues": node.queues,
        "paused": is_paused,
        "celery": node.is_celery,
        "clock_offset_ms": node.clock_offset_ms,
        "alert": node.alert,
    }


def serialize_locks(report: LockReport) -> dict[str, Any]:
    """Serialize the lock levels, and the locks held on those that are available."""
    return {
        "backend": report.levels[0].backend,
        "levels": [_serialize_level(level) for level in report.levels],
        "locks": [serialize_lock(lock) for lock in report.locks],
    }


def serialize_lock(lock: HeldLock) -> dict[str, Any]:
    info = lock.info
    return {
        "name": lock.shown_name,
        "level": lock.level,
        "schedule": lock.schedule and lock.schedule.key,
        "concurrency_key": lock.shown_key,
        "holder": info and info.note,
        "owner_token": info and info.owner_token,
        "node": lock.node and lock.node.name,
        "node_state": lock.node_state or None,
        "ttl_ms": info and info.ttl_ms,
        "granted_ms": info and info.granted_ms,
        "age_ms": info and info.age_ms,
        "renewals": info and info.renewals,
        "run": lock.run and lock.run.pk,
        "fencing_token": lock.run and lock.run.fencing_token,
        "verdict": lock.verdict or None,
        "why": lock.why,
    }


def _serialize_level(level: LevelState) -> dict[str, Any]:
    return {
        "name": level.name,
        "backend": level.backend,
        "answers": level.answers,
        "ping_ms": None if level.ping_ms is None else round(level.ping_ms, 1),
        "problem": level.problem,
        "members": [
            {"alias": member.alias, "state": member.state, "cause": member.cause}
            for member in level.members
        ],
    }


def serialize_audit_entry(entry: AuditEntry) -> dict[str, Any]:
    return {
        "id": entry.pk,
        "at": iso(entry.at),
        "actor": entry.actor,
        "via": entry.via,
        "action": entry.verb,
        "object_type": entry.object_type,
        "object_id": entry.object_id,
        "object": entry.object_label,
        "reason": entry.reason,
        "before": entry.before and audit.masked(entry.before),
        "after": entry.after and audit.masked(entry.after),
    }


def masked_backfill_arguments(backfill: Backfill) -> dict[str, Any] | None:
    """Return a backfill's own arguments for display, or None if it uses the schedule's."""
    if backfill.arguments is None:
        return None
    # A backfill does not store its job, and the schedule's may have changed since.
    for_any_job = masked_arguments(backfill.arguments)
    return masked_arguments(for_any_job, backfill.schedule.job if backfill.schedule else None)


def serialize_backfill(backfill: Backfill, progress: BackfillProgress) -> dict[str, Any]:
    return {
        "id": backfill.pk,
        "schedule": backfill.schedule and backfill.schedule.key,
        "first_at": iso(backfill.first_at),
        "last_at": iso(backfill.last_at),
        "arguments": masked_backfill_arguments(backfill),
        "overlap": backfill.overlap,
        "most_active": backfill.most_active,
        "per_minute": backfill.per_minute,
        "repeat": backfill.repeat,
        "by": backfill.by,
        "reason": backfill.reason,
        "created_at": iso(backfill.created_at),
        "state": backfill.state,
        "state_by": backfill.state_by,
        "state_reason": backfill.state_reason,
        "state_at": iso(backfill.state_at),
        "runs": progress.total,
        "ended": progress.ended,
        "percent": progress.percent,
        "states": progress.states,
        "pruned": progress.pruned,
        "remaining_seconds": progress.remaining_seconds(database_now()),
    }


def serialize_job(job: Job) -> dict[str, Any]:
    # Default values are omitted because they can contain secrets.
    parameters = [
        {
            "name": parameter.name,
            "type": parameter.type.kind,
            "required": parameter.is_required,
            "help": parameter.help,
        }
        for parameter in job.parameters
    ]
    return {
        "name": job.name,
        "summary": job.summary,
        "parameters": parameters,
        "accepts_extra": job.accepts_extra,
        "permission": job.permission,
        "defined_in": job.source,
    }


def serialize_failure_key(key: FailureKey) -> dict[str, Any]:
    return {"job": key.job, "target": key.target, "failure": key.fingerprint}


def serialize_failure_group(group: FailureGroup) -> dict[str, Any]:
    """Serialize one of the ``job_groups()``."""
    key = serialize_failure_key(group.error)
    return key | {"schedules": group.schedule_count} | serialize_failure_details(group)


def serialize_failure_details(group: FailureGroup) -> dict[str, Any]:
    run = group.newest
    return {
        "error_type": group.error_type,
        "error": run.error,
        "reason": run.reason,
        "runs": group.count,
        "first_at": iso(group.first_at),
        "last_at": iso(run.finished_at),
        "newest_run": run.pk,
        "nodes": list(group.nodes),
        "silenced_until": iso(group.silence.until) if group.silence else None,
    }
