"""Read a task's run as a ``TaskResult``."""

from __future__ import annotations

import json
from typing import Any

from distcron_app.database import tenants
from distcron_app.errors import JobError, RunStopped, RunTimedOut, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import tenant_of
from distcron_app.lifecycle.task_runs import with_result_id
from distcron_app.models import Attempt, Run, RunOutput, RunQuerySet, ended_attempt
from distcron_app.task_backend import calls
from distcron_app.task_backend.framework import base, update
from distcron_app.task_backend.task_jobs import TaskJob

_STATUSES = {"queued": "READY", "claimed": "READY", "running": "RUNNING", "succeeded": "SUCCESSFUL"}
# The exception class that stands for an attempt which has raised none, by its reason.
_STAND_INS: dict[str, type[Exception]] = {
    Run.Reason.TIMEOUT: RunTimedOut,
    Run.Reason.JOB_NOT_FOUND: UnknownJob,
    Run.Reason.CANCELLED: RunStopped,
    Run.Reason.DELETED: RunStopped,
    **dict.fromkeys(Run.INTERRUPTION_REASONS, RunStopped),
}


def read(result_id: object) -> Any:
    """Return the result, or None if there is no such run or its task has left the code.

    A tenant cannot read another tenant's results.
    """
    run = next(iter(with_details(with_result_id(result_id))), None)
    return None if run is None or tenants.is_foreign(tenant_of(run.arguments)) else of_run(run)


def with_details(runs: RunQuerySet) -> RunQuerySet:
    return runs.select_related("text", "node").defer("text__output")


def of_run(run: Run) -> Any:
    """Return the result of a run from ``with_details()``, or None if its task has left the code."""
    try:
        job = registry.get(run.job)
    except UnknownJob:
        return None
    if not isinstance(job, TaskJob):
        return None
    status = base.TaskResultStatus(_STATUSES.get(run.state, "FAILED"))
    text = getattr(run, "text", None) or RunOutput()
    attempts = _earlier_attempts(run)
    failures = list(attempts)
    last = ended_attempt(run, run.reason, run.finished_at, run.error)
    last.node = run.node if run.node_id else None
    if len(attempts) < run.attempt:
        attempts.append(last)
        last.traceback, last.exception_class = text.traceback, text.exception_class
    # A run that has ended while it waited has a failure of its own, although it made no attempt.
    if status == "FAILED" and (last in attempts or run.state != Run.State.LOST):
        failures.append(last)
    result = calls.load(
        job.task,
        run.arguments,
        status=status,
        enqueued_at=calls.in_project_time(run.effective_at),
        started_at=calls.in_project_time(attempts[0].started_at if attempts else None),
        last_attempted_at=calls.in_project_time(attempts[-1].started_at if attempts else None),
        finished_at=calls.in_project_time(run.finished_at),
        errors=[task_error(e.reason, e.exception_class, e.traceback, e.error) for e in failures],
        worker_ids=[each.node.name if each.node else "" for each in attempts],
    )
    if status == "SUCCESSFUL":
        exact = text.exact_result
        update(result, _return_value=run.result if exact is None else json.loads(exact))
    return result


def task_error(reason: str, exception_class: str | None, traceback: str | None, error: str) -> Any:
    """Return the ``TaskError`` of an attempt that has failed, or that was interrupted."""
    if reason == Run.Reason.TIMEOUT or not exception_class:
        stand_in = _STAND_INS.get(reason, JobError)
        exception_class = f"{stand_in.__module__}.{stand_in.__qualname__}"
    text = traceback or f"{error or dict(Run.Reason.choices).get(reason, reason)}\n"
    return base.TaskError(exception_class_path=exception_class, traceback=text)


def _earlier_attempts(run: Run) -> list[Attempt]:
    """Return the attempts that have a row of their own. A first attempt needs no query."""
    if run.attempt <= (0 if run.is_waiting or run.state == Run.State.CANCELLED else 1):
        return []
    # Leave out the attempts that have ended since the run was read.
    last = run.attempt - (run.state in (Run.State.RUNNING, Run.State.SUCCEEDED))
    rows = run.attempts.filter(number__lte=last).select_related("node").defer("output")
    return list({each.number: each for each in rows.order_by("number", "pk")}.values())
