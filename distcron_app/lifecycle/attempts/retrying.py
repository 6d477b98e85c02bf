"""Queue the automatic retries of failed attempts."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from django.db.models import OuterRef

from distcron_app.database.bulk import update_instances
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.attempts.output import store_attempts
from distcron_app.lifecycle.attempts.ownership import ATTEMPT_FIELDS, lock_owned, requeue, tokens_of
from distcron_app.lifecycle.chains import settled_losses
from distcron_app.lifecycle.policies.retries import RETRY_POLICY_FIELDS, retry_policy, retry_time
from distcron_app.lifecycle.types import Failure, Finished
from distcron_app.models import Attempt, Run, Schedule, ended_attempt


def queue_retries(reports: Sequence[Finished]) -> dict[int, datetime]:
    """Requeue the runs that have retries left, and return their due times.

    That includes a run that was marked as lost before its node could report the failure, unless the
    loss has queued a follower.
    """
    if not reports:
        return {}
    by_id = {report.run_id: report for report in reports}
    owned = lock_owned(tokens_of(reports), ["running", "lost"])
    now = database_now()
    retried: dict[int, datetime] = {}
    rows: list[Run] = []
    attempts: list[Attempt] = []
    runs = Run.objects.filter(pk_in(owned)).select_related("schedule").only(*_RETRY_INPUTS)
    runs = runs.order_by("pk")
    superseded = _superseded(runs) | settled_losses(runs)
    for run in runs:
        report = by_id[run.pk]
        due_at = _next_attempt_at(run, report.failure, now)
        if due_at is None or run.pk in superseded:
            continue
        retried[run.pk] = due_at
        attempt = ended_attempt(run, report.reason, now, report.error)
        attempt.output, attempt.traceback = report.output, report.traceback
        attempt.exception_class = report.exception_class or None
        if report.logged_error_count:
            attempt.logged_error_count = report.logged_error_count
            attempt.first_logged_error = report.first_logged_error
        attempts.append(attempt)
        requeue(run)
        run.postpone(due_at)
        run.reason, run.error = Run.Reason.RETRY, report.error
        run.finished_at = run.fingerprint = None
        rows.append(run)
    store_attempts(attempts)
    update_instances(rows, _RETRY_FIELDS)
    return retried


def would_retry(run_id: int, failure: Failure) -> bool:
    """Return whether the retry policy gives a running run another attempt after this failure."""
    run = Run.objects.filter(pk=run_id).select_related("schedule").only(*_RETRY_INPUTS).first()
    return run is not None and _next_attempt_at(run, failure, database_now()) is not None


def _superseded(runs: Iterable[Run]) -> set[int]:
    """Return the ids of the runs whose retries ``retry_stops_at_next`` rules out.

    That is so if a scheduled time has passed since the run first started. This is read from the
    schedule's newest run. Comparing with ``next_run_at`` would miss it, because that field moves on
    even if the scheduled time is skipped.
    """
    ids = [
        run.pk
        for run in runs
        if run.schedule and run.schedule.retry_stops_at_next and run.schedule.runs_here
    ]
    if not ids:
        return set()
    last = Run.objects.filter(schedule=OuterRef("schedule")).last_scheduled("scheduled_at")
    passed = Run.objects.filter(pk_in(ids), first_started_at__lt=last).order_by()
    return set(passed.values_list("pk", flat=True))


def _next_attempt_at(run: Run, failure: Failure | None, now: datetime) -> datetime | None:
    schedule = run.schedule
    if schedule is None or failure is None or run.cancel_requested_at is not None:
        return None
    return retry_time(
        retry_policy(schedule),
        failure,
        attempt=run.attempt - run.recoveries,
        now=now,
        next_run_at=schedule.next_run_at if schedule.runs_here else None,
        stop_at=_retry_deadline(run, schedule),
    )


def _retry_deadline(run: Run, schedule: Schedule) -> datetime | None:
    """Return when the total timeout expires, if there is one."""
    if schedule.total_timeout_seconds is None or run.first_started_at is None:
        return None
    first: datetime = run.first_started_at
    return first + timedelta(seconds=schedule.total_timeout_seconds)


# The fields that ``queue_retries`` loads. Reading any other field would cost a query per run.
_RETRY_INPUTS = (
    *Run.SCHEDULED_TIME_FIELDS,
    *("attempt", "recoveries", "node", "fencing_token", "progress_percent", "progress_message"),
    *("state", "started_at", "first_started_at", "cancel_requested_at", "details"),
    *(f"schedule__{name}" for name in RETRY_POLICY_FIELDS),
    *("schedule__next_run_at", "schedule__environments", "schedule__total_timeout_seconds"),
)
_RETRY_FIELDS = (
    *("state", "reason", *Run.POSTPONED_FIELDS, "error"),
    *(*ATTEMPT_FIELDS, "finished_at", "fingerprint"),
)
