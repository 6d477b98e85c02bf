"""Queue manual runs and manual retries."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.db import transaction

from distcron_app.database.instants import database_now
from distcron_app.errors import ScheduleBusy
from distcron_app.lifecycle.outcome import store_attempts
from distcron_app.lifecycle.overlap import (
    Scope,
    open_runs,
    overlap_action,
    runs_in_scope,
)
from distcron_app.lifecycle.scope_locks import lock_scopes
from distcron_app.models import (
    Attempt,
    Run,
    Schedule,
    ended_attempt,
)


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
    is not affected. Raise ScheduleBusy if the scope has a queued or active run, not counting queued
    backfill runs. With ``behind``, wait for it instead, regardless of the queue limit.
    """
    key = schedule.scope(arguments)
    with transaction.atomic():
        lock_scopes([key], wait=True)
        locked = Schedule.objects.select_for_update().get(pk=schedule.pk)
        limit = locked.active_limit
        blocking = list(runs_in_scope(Scope(schedule.pk, key)).blocking().order_by("id"))
        if blocking and not behind:
            raise _busy_error(schedule, blocking[0])
        must_wait = limit is not None and len(blocking) >= limit
        now = database_now()
        return Run.objects.create(
            schedule=schedule,
            schedule_name=schedule.name,
            job=schedule.job,
            arguments=dict(schedule.arguments if arguments is None else arguments),
            delivery=schedule.delivery,
            queue=schedule.queue,
            priority=schedule.priority,
            concurrency_key=key,
            trigger=Run.Trigger.MANUAL,
            triggered_by=by,
            requested_in=locked.request_environment,
            nominal_at=nominal_at,
            effective_at=nominal_at or now,
            due_at=now,
            state=Run.State.QUEUED,
            reason=Run.Reason.OVERLAP if must_wait else Run.Reason.NONE,
            details={"blocked_by": blocking[0].pk} if must_wait else None,
        )


def _busy_error(schedule: Schedule, blocking: Run | None) -> ScheduleBusy:
    if blocking is None:
        return ScheduleBusy(schedule.key, 0)
    other = "" if blocking.schedule_id == schedule.pk else blocking.schedule_name
    return ScheduleBusy(schedule.key, blocking.pk, other)


def queue_retry(
    run_id: int, *, behind: bool = False, ended_by: datetime | None = None
) -> Run | None:
    """Queue one more attempt of a failed, cancelled or lost run, at a user's request.

    This does not reset the retry limit. Return None if the run is in another state, it ended after
    ``ended_by`` or its schedule was deleted. Raise ScheduleBusy at the concurrency limit, unless
    ``behind`` is set.
    """
    keys = [*Run.objects.filter(pk=run_id).values_list("concurrency_key", flat=True)]
    with transaction.atomic():
        lock_scopes(keys, wait=True)
        run = (
            Run.objects.select_for_update()
            .filter(pk=run_id, state__in=Run.RETRYABLE_STATES)
            .first()
        )
        if run is None or (ended_by and run.finished_at and run.finished_at > ended_by):
            return None
        schedule = Schedule.objects.select_for_update().filter(pk=run.schedule_id or 0).first()
        if schedule is None:
            return None
        scope = Scope(schedule.pk, run.concurrency_key)
        existing = open_runs([scope])[scope]
        if not behind and overlap_action(schedule, existing, was_queued=True) != "start":
            raise _busy_error(schedule, Run.objects.filter(pk=existing.blocked_by or 0).first())
        now = database_now()
        if run.attempt and not Attempt.objects.filter(run=run, number=run.attempt).exists():
            store_attempts([ended_attempt(run, run.reason, run.finished_at or now, run.error)])
        run.state, run.reason = Run.State.QUEUED, Run.Reason.AGAIN
        run.postpone(now)
        run.owner_token, run.node_id, run.finished_at = "", None, None
        run.first_started_at, run.requested_in = None, schedule.request_environment
        run.cancel_requested_at, run.cancel_cause, run.late = None, "", False
        run.error = ""
        run.progress_percent, run.progress_message, run.details = None, "", None
        run.save(update_fields=_RETRY_FIELDS)
        return run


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
)
