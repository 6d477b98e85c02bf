"""Build a worker's assignment from a claim, and the outcomes that no worker can report."""

import dataclasses

from distcron_app.errors import JobError
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.context import TIMEOUT, EarlierAttempt
from distcron_app.lifecycle import ClaimedRun
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from distcron_app.workers.attempts.runner import TRANSACTIONAL, Assignment, Outcome
from distcron_app.workers.node_side.handle import StopRequest


def transaction_lock_name(run: ClaimedRun, leases: LeaseRegistry) -> str:
    """Return the lock to hold in the job's transaction, or "" if its lock level has none."""
    if run.schedule.delivery != TRANSACTIONAL:
        return ""
    grant = leases.grant_of(run.run_id)
    if grant is None or "database" not in grant.level.parts:
        return ""
    return grant.name if grant.is_exclusive else f"run:{run.run_id}"


def build_assignment(
    run: ClaimedRun,
    lock_name: str = "",
    timeout_seconds: float | None = None,
    timeout_cause: str = "",
) -> Assignment:
    schedule = run.schedule
    return Assignment(
        run_id=run.run_id,
        schedule_id=schedule.schedule_id,
        schedule_key=schedule.schedule_key,
        job=schedule.job,
        arguments=schedule.arguments,
        scheduled_at=run.scheduled_at,
        attempt=run.attempt_number,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        delivery=schedule.delivery,
        transaction_lock=lock_name,
        last_checkpoint=run.checkpoint,
        own_process=schedule.isolation == Schedule.Isolation.OWN
        or schedule.job == MANAGEMENT_COMMAND,
        dedicated_process=schedule.job == SHELL_COMMAND,
        timeout_seconds=timeout_seconds,
        timeout_cause=timeout_cause,
        kill_grace_seconds=schedule.kill_grace_seconds,
        memory_limit_mb=schedule.memory_limit_mb,
        recovered_from=None if run.earlier is None else _recovered_from(run, run.earlier),
        parent=run.parent,
        parent_result=run.parent_result,
        is_manual=run.is_manual,
        fail_on_logged_error=schedule.fail_on_logged_error,
    )


def _recovered_from(run: ClaimedRun, earlier: EarlierAttempt) -> EarlierAttempt | None:
    if earlier.reason not in Run.INTERRUPTION_REASONS:
        return None
    return dataclasses.replace(earlier, checkpoint=run.checkpoint)


def log_failure(run: ClaimedRun, reason: str, error: str) -> None:
    """Log a failed attempt whose worker could not, because it was killed for example."""
    build_assignment(run).failure(reason, error).log_in_background(JobError(error))


def timed_out_before_start(run: ClaimedRun, cause: str) -> Outcome:
    """Return the outcome of an attempt for which earlier attempts have left no time."""
    return StopRequest(TIMEOUT, cause).outcome(build_assignment(run), "this attempt did not start")


def killed_after_timeout(run: ClaimedRun, detail: str) -> Outcome:
    """Return the outcome of a job that had timed out and was then killed with its worker."""
    return StopRequest(TIMEOUT, "it exceeded its timeout").outcome(build_assignment(run), detail)
