"""Queue manual runs and manual retries."""

import copy
import dataclasses
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import BigIntegerField, CharField, F, QuerySet

from distcron_app.conf import current_environment
from distcron_app.database import instances
from distcron_app.database.compiled import Placeholder, compiled
from distcron_app.database.connection import atomic, db_alias
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.database.plans import IndexCondition, SortedExact
from distcron_app.errors import ScheduleBusy
from distcron_app.lifecycle.attempts.output import store_attempts
from distcron_app.lifecycle.attempts.ownership import requeue
from distcron_app.lifecycle.policies.admission import new_run
from distcron_app.lifecycle.policies.overlap import (
    Scope,
    ScopeIndex,
    active_runs,
    lock_scopes,
    open_runs,
    overlap_action,
)
from distcron_app.models import Attempt, Run, Schedule, ended_attempt
from distcron_app.models.policies import active_limit
from distcron_app.models.schedules import request_environment

# If other runs block a new manual run, the error names one of them. At least this many are read to
# find the oldest. In a longer queue, the run that is named may not be the oldest.
_BLOCKERS_READ = 64
_ID = Placeholder("pk", BigIntegerField())


def queue_manual(
    schedule: Schedule,
    *,
    by: str,
    arguments: Mapping[str, Any] | None = None,
    nominal_at: datetime | None = None,
    behind: bool = False,
) -> Run:
    """Queue a manual run, which starts as soon as a node has a free slot.

    ``nominal_at`` is the aware scheduled time that the job will see; a scheduled run for that time
    is not affected. Raise ScheduleBusy if the schedule or its concurrency key has a queued or
    active run, not counting queued backfill runs. With ``behind``, wait for that run instead,
    regardless of the queue limit.
    """
    run = new_run(
        schedule,
        arguments=dict(schedule.arguments if arguments is None else arguments),
        concurrency_key=schedule.scope(arguments),
        trigger=Run.Trigger.MANUAL,
        triggered_by=by,
        nominal_at=nominal_at,
    )
    if behind and schedule.active_limit is None:
        # Without a concurrency limit, no other run matters, so take no lock. A lock would keep
        # nodes from claiming until the caller commits.
        _limit, environments, now = _read_policy(schedule.pk, lock=False)
        return _insert(run, environments, now)
    # The block has no savepoint, so raising ScheduleBusy in it would break the outer transaction.
    with atomic(savepoint=False):
        lock_scopes([run.concurrency_key], wait=True)
        limit, environments, now = _read_policy(schedule.pk, lock=True)
        scope = Scope(schedule.pk, run.concurrency_key)
        count, first = _blocking(scope, enough=max(limit or 1, _BLOCKERS_READ))
        if limit is not None and count >= limit:
            run.reason, run.details = Run.Reason.OVERLAP, {"blocked_by": first}
        if behind or not count:
            return _insert(run, environments, now)
    raise _busy_error(schedule, Run.objects.filter(pk=first or 0).first())


def _read_policy(schedule_id: int, *, lock: bool) -> tuple[int | None, str, datetime]:
    """Return the stored schedule's concurrency limit and environments, and the database's time."""
    for overlap, max_active, environments, now in _policy(lock).rows(pk=schedule_id):
        return active_limit(overlap, max_active), environments, now
    raise Schedule.DoesNotExist("Schedule matching query does not exist.")


@compiled
def _policy(lock: bool) -> QuerySet[Any, Any]:
    schedule = (Schedule.objects.select_for_update() if lock else Schedule.objects).filter(pk=_ID)
    return schedule.order_by().values_list("overlap", "max_active", "environments", DatabaseNow())


def _insert(run: Run, environments: str, now: datetime) -> Run:
    run.requested_in, run.due_at = request_environment(environments), now
    run.effective_at = run.nominal_at or run.due_at
    run.save(force_insert=True, using=db_alias())
    return run


def _blocking(scope: Scope, *, enough: int) -> tuple[int, int | None]:
    """Return the number of runs that block a new one, and their lowest id.

    The count may stop once it has reached ``enough``.
    """
    if not scope.key:
        rows = _of_schedule(only_queued=False).rows(enough, pk=scope.schedule_id)
        return len(rows), min((pk for pk, _owner, _key in rows), default=None)
    # Read the executing runs before the queued ones. In the other order, a run that is queued for a
    # retry between the two queries would be in neither result.
    executing = active_runs(of_new=(), of_retries=[scope])[scope]
    ids: set[int] = set()
    for part in (_of_schedule(only_queued=True), _queued_with_key()):
        for pk, owner, key in part.rows(enough, pk=scope.schedule_id, key=scope.key):
            if Scope(owner, key).counts_for(scope):
                ids.add(pk)
    first = min(filter(None, [*ids, executing.blocked_by]), default=None)
    return len(ids) + executing.active, first


@compiled
def _of_schedule(*, only_queued: bool) -> QuerySet[Any, Any]:
    # Read in the order of the index of open runs. Ordering by id would sort the whole backlog.
    return _blockers(only_queued).filter(SortedExact(F("schedule_id"), _ID)).order_by("schedule_id")


@compiled
def _queued_with_key() -> QuerySet[Any, Any]:
    with_key = _blockers(only_queued=True).filter(concurrency_key=Placeholder("key", CharField()))
    return with_key.exclude(concurrency_key="").order_by()


def _blockers(only_queued: bool) -> QuerySet[Any, Any]:
    runs = Run.objects.blocking().filter(IndexCondition(F("state"), Run.OPEN_STATES))
    runs = runs.filter(state=Run.State.QUEUED) if only_queued else runs
    return runs.values_list("pk", "schedule_id", "concurrency_key")


def _busy_error(schedule: Schedule, blocking: Run | None) -> ScheduleBusy:
    if blocking is None:
        return ScheduleBusy(schedule.key, 0)
    other = "" if blocking.schedule_id == schedule.pk else blocking.schedule_name
    return ScheduleBusy(schedule.key, blocking.pk, other)


def queue_retries(
    run_ids: Sequence[int], *, by: str, behind: bool, ended_by: datetime | None
) -> dict[int, Run | ScheduleBusy]:
    """Queue one more attempt of each of these distinct runs, at a user's request.

    This does not reset the retry limit. Omit a run that is not ``retryable()``, that
    ended after ``ended_by``, or whose schedule was deleted. A run at the concurrency limit gets a
    ScheduleBusy instead, unless ``behind`` is set.
    """
    retryable = Run.objects.retryable().order_by("pk")
    keys = dict(retryable.filter(pk__in=run_ids).values_list("pk", "concurrency_key"))
    with atomic():
        lock_scopes(keys.values(), wait=True)
        # Lock runs before schedules, in the same order as the late outcome of a lost run. Claims
        # use the other order, but they skip locked rows.
        stored = {run.pk: run for run in retryable.select_for_update().filter(pk__in=keys)}
        schedules = Schedule.objects.select_for_update().order_by("pk")
        schedules = schedules.filter(pk__in={run.schedule_id for run in stored.values()})  # type: ignore[misc]
        by_id = {schedule.pk: schedule for schedule in schedules}
        runs = {
            copy.copy(run): by_id[run.schedule_id]
            for run in map(stored.get, run_ids)
            if run and run.schedule_id in by_id
            if not (ended_by and run.finished_at and run.finished_at > ended_by)
        }
        busy = {} if behind else _busy_errors(runs)
        queued = [run for run in runs if run.pk not in busy]
        due_at = database_now()
        _keep_attempts(queued, due_at)
        following, environment = None, current_environment()
        is_restricted = bool(environment.name) and Schedule.objects.are_restricted()
        for run in reversed(queued):
            # The retries must start in the requested order, but nodes order runs by due time and
            # then by id. If this run has a higher id than the one that should follow it, make it
            # due a microsecond earlier.
            if following and following.pk < run.pk:
                due_at -= timedelta(microseconds=1)
            binding = environment.binding(runs[run].environments, is_restricted=is_restricted)
            _reset(run, binding, due_at)
            if run.trigger == Run.Trigger.TIMETABLE:
                run.triggered_by = by
            following = run
        fields = frozenset(_RETRY_FIELDS)
        instances.update([instances.Update(run, stored[run.pk], fields) for run in queued])
    return {run.pk: busy.get(run.pk, run) for run in runs}


def _busy_errors(runs: Mapping[Run, Schedule]) -> dict[int, ScheduleBusy]:
    """Return an error for each run that the concurrency limit blocks.

    Runs that are retried earlier in the same batch count towards the limit.
    """
    scopes = {run: Scope(schedule.pk, run.concurrency_key) for run, schedule in runs.items()}
    counts = open_runs(scopes.values())
    index = ScopeIndex(counts)
    blocked: dict[Run, int] = {}
    for run, scope in scopes.items():
        if overlap_action(runs[run], counts[scope], was_queued=True) != "start":
            blocked[run] = counts[scope].blocked_by or 0
        # This run will be queued. As it has begun before, it counts as active while it waits, so it
        # may block the later runs of this batch.
        elif run.attempt:
            for other in index.affected_by(scope):
                old = counts[other]
                first = min(old.blocked_by or run.pk, run.pk) if old.active else run.pk
                counts[other] = dataclasses.replace(old, active=old.active + 1, blocked_by=first)
    blockers = Run.objects.in_bulk(set(blocked.values()))
    return {run.pk: _busy_error(runs[run], blockers.get(pk)) for run, pk in blocked.items()}


def _keep_attempts(runs: Collection[Run], now: datetime) -> None:
    kept = set(Attempt.objects.filter(run__in=runs).order_by().values_list("run", "number"))
    missing = [run for run in runs if run.attempt and (run.pk, run.attempt) not in kept]
    store_attempts(
        [ended_attempt(run, run.reason, run.finished_at or now, run.error) for run in missing]
    )


def _reset(run: Run, requested_in: str | None, due_at: datetime) -> None:
    if run.is_deferred_beyond(due_at):
        run.reason = Run.Reason.DEFERRED  # The task was cancelled before its ``run_after``.
    else:
        run.reason = Run.Reason.AGAIN
        run.postpone(due_at)
    requeue(run)
    run.error, run.finished_at = "", None
    run.first_started_at, run.requested_in = None, requested_in
    run.cancel_requested_at, run.cancel_cause, run.late = None, "", False


_RETRY_FIELDS = (
    "state",
    "reason",
    *Run.POSTPONED_FIELDS,
    "owner_token",
    "node",
    "first_started_at",
    "finished_at",
    "cancel_requested_at",
    "cancel_cause",
    "late",
    "error",
    "progress_percent",
    "progress_message",
    "details",
    "requested_in",
    "triggered_by",
)
