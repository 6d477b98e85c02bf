"""Run one job without a schedule or a database."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from distcron_app.clock import utc_now
from distcron_app.jobs.commands.command_names import command_arguments, is_command
from distcron_app.jobs.context import EarlierAttempt, JobContext, ParentRun
from distcron_app.jobs.execution.results import with_real_result
from distcron_app.jobs.execution.runner import Assignment
from distcron_app.jobs.references import JobReference, find_job
from distcron_app.testing.execution import commit_callbacks, execute, without_redis


@dataclasses.dataclass(kw_only=True, eq=False)
class RecordingContext(JobContext):
    """A context that keeps every checkpoint, and every progress report as (percent, message)."""

    checkpoints: list[Any] = dataclasses.field(default_factory=list)
    progress_reports: list[tuple[float, str]] = dataclasses.field(default_factory=list)

    def __post_init__(self) -> None:
        super().__post_init__()
        self.scheduled_at = self.scheduled_at.astimezone(UTC)
        self.on_checkpoint = self.checkpoints.append
        self.on_progress = lambda percent, message: self.progress_reports.append((percent, message))

    def _should_report(self, report: tuple[float, str]) -> bool:
        # Keep every report. Throttling would make the reports depend on the speed of the test.
        return True


def make_context(
    *,
    scheduled_at: datetime | None = None,
    attempt: int = 1,
    last_checkpoint: Any = None,
    last_success_at: datetime | None = None,
    is_recovery: bool = False,
    parent: ParentRun | None = None,
    schedule_key: str = "test",
    schedule_id: int = 0,
    run_id: int = 0,
    fencing_token: int = 1,
) -> RecordingContext:
    """Return a context for ``run_job()`` or for calling a job directly.

    With ``is_recovery``, the context describes a recovery from an attempt whose node died.
    """
    if last_success_at is not None:
        if last_success_at.tzinfo is None:
            raise ValueError(f"JobContext 'last_success_at': must be aware, got {last_success_at}.")
        last_success_at = last_success_at.astimezone(UTC)
    earlier = None
    if is_recovery:
        attempt = max(2, attempt)
        earlier = EarlierAttempt(number=attempt - 1, reason="node_died", checkpoint=last_checkpoint)
    return RecordingContext(
        run_id=run_id,
        schedule_id=schedule_id,
        schedule_key=schedule_key,
        job="",
        scheduled_at=scheduled_at or utc_now(),
        attempt=attempt,
        fencing_token=fencing_token,
        recovered_from=earlier,
        last_checkpoint=last_checkpoint,
        parent=parent and with_real_result(parent),
        find_last_success=lambda _context: last_success_at,
    )


def run_job(
    job: JobReference,
    arguments: Mapping[str, Any] | None = None,
    *,
    context: JobContext | None = None,
) -> Any:
    """Run one attempt, with argument validation and job middleware, and record no run.

    Return the result as a run would store it, in JSON values. Raise the job's exception.
    """
    found = find_job(job)
    if isinstance(job, str) and is_command(job):
        arguments = command_arguments(job, arguments)
    context = context or make_context()
    context.job = found.name
    assignment = Assignment(
        run_id=context.run_id,
        schedule_id=context.schedule_id,
        schedule_key=context.schedule_key,
        job=found.name,
        arguments=found.dump(arguments or {}),
        scheduled_at=context.scheduled_at,
        attempt=context.attempt,
        fencing_token=context.fencing_token,
    )
    with without_redis(), commit_callbacks():
        outcome, error = execute(assignment, context)
    if error is not None:
        raise error
    return outcome.result
