"""Read a task's run as a ``TaskResult``."""

import copy
import json
from datetime import datetime
from typing import Any, NamedTuple

from django.db.models import F, QuerySet, TextField
from django.db.models.fields.json import KT
from django.db.models.lookups import Exact
from django.tasks import base

from distcron_app.database import tenants
from distcron_app.database.compiled import Placeholder, compiled
from distcron_app.database.instants import InstantField
from distcron_app.errors import JobError, RunStopped, RunTimedOut, UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import CALL, tenant_of
from distcron_app.lifecycle.task_runs import parse_result_id
from distcron_app.models import Run, RunQuerySet
from distcron_app.models.runs import IS_TASK
from distcron_app.task_backend import calls
from distcron_app.task_backend.framework import update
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
# What ``of_run()`` reads of a run, in the model's order, and of its related rows.
_COLUMNS = (
    *("id", "job", "arguments", "effective_at", "state", "reason", "attempt"),
    *("started_at", "finished_at", "result", "error", "served_by_id"),
)
_DETAILS = {
    "node_name": F("node__name"),
    "exception_class": F("text__exception_class"),
    "traceback": F("text__traceback"),
    "exact_result": F("text__exact_result"),
}
# The fields of a result that equal calls share.
_OUTCOME = (
    *("status", "started_at", "last_attempted_at", "finished_at"),
    *("errors", "worker_ids", "_return_value"),
)


class _Attempt(NamedTuple):
    started_at: datetime | None
    node_name: str | None
    reason: str
    exception_class: str | None
    traceback: str | None
    error: str


def read(result_id: object) -> Any:
    """Return the result, or None if there is no such run or its task has left the code.

    A tenant cannot read another tenant's results.
    """
    run = _find(result_id)
    if run is None or tenants.is_foreign(tenant_of(run.arguments)):
        return None
    if run.served_by_id is None:
        return of_run(run)
    server = with_details(Run.objects.filter(pk=run.served_by_id)).first()
    served = server and of_run(server)
    return served and of_merged(run, served)


def of_merged(run: Run, served: Any) -> Any:
    """Return the result of a merged call, given that of the run which serves it."""
    outcome = {name: copy.deepcopy(getattr(served, name)) for name in _OUTCOME}
    value = outcome.pop("_return_value")
    enqueued_at = calls.in_project_time(run.effective_at)
    result = calls.load(served.task, run.arguments, enqueued_at=enqueued_at, **outcome)
    return update(result, _return_value=value)


def with_details(runs: RunQuerySet) -> RunQuerySet:
    return runs.annotate(**_DETAILS)


def of_run(run: Any) -> Any:
    """Return the result of a run from ``with_details()``, or None if its task has left the code."""
    try:
        job = registry.get(run.job)
    except UnknownJob:
        return None
    if not isinstance(job, TaskJob):
        return None
    status = base.TaskResultStatus(_STATUSES.get(run.state, "FAILED"))
    attempts = _earlier_attempts(run)
    failures = list(attempts)
    last = _Attempt(run.started_at, run.node_name, run.reason, None, None, run.error)
    if is_attempt := len(attempts) < run.attempt:
        last = last._replace(exception_class=run.exception_class, traceback=run.traceback)
        attempts.append(last)
    # A run that has ended while it waited has a failure of its own, although it made no attempt.
    if status == "FAILED" and (is_attempt or run.state != Run.State.LOST):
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
        worker_ids=[each.node_name or "" for each in attempts],
    )
    if status == "SUCCESSFUL":
        exact = run.exact_result
        update(result, _return_value=run.result if exact is None else json.loads(exact))
    return result


def task_error(reason: str, exception_class: str | None, traceback: str | None, error: str) -> Any:
    """Return the ``TaskError`` of an attempt that has failed, or that was interrupted."""
    if reason == Run.Reason.TIMEOUT or not exception_class:
        stand_in = _STAND_INS.get(reason, JobError)
        exception_class = f"{stand_in.__module__}.{stand_in.__qualname__}"
    text = traceback or f"{error or dict(Run.Reason.choices).get(reason, reason)}\n"
    return base.TaskError(exception_class_path=exception_class, traceback=text)


def _find(result_id: object) -> Run | None:
    """Return the run of ``with_details(with_result_id())``, without compiling that query."""
    alias, parsed = Run.objects.db, parse_result_id(result_id)
    for row in _by_result_id(alias).rows(None, **parsed._asdict()) if parsed else ():
        run = Run.from_db(alias, _COLUMNS, row[: len(_COLUMNS)])
        vars(run).update(zip(_DETAILS, row[len(_COLUMNS) :], strict=True))
        return run
    return None


@compiled
def _by_result_id(alias: str) -> QuerySet[Any, Any]:
    runs = Run.objects.using(alias).filter(
        IS_TASK,
        Exact(KT(f"arguments__{CALL}__id"), Placeholder("id", TextField())),
        effective_at__gte=Placeholder("start", InstantField()),
        effective_at__lt=Placeholder("end", InstantField()),
    )
    return with_details(runs).order_by().values_list(*_COLUMNS, *_DETAILS)


def _earlier_attempts(run: Run) -> list[_Attempt]:
    """Return the attempts that have a row of their own. A first attempt needs no query."""
    if run.attempt <= (0 if run.is_waiting or run.state == Run.State.CANCELLED else 1):
        return []
    # Leave out the attempts that have ended since the run was read.
    last = run.attempt - (run.state in (Run.State.RUNNING, Run.State.SUCCEEDED))
    rows = run.attempts.filter(number__lte=last).annotate(node_name=F("node__name"))
    values = rows.order_by("number", "pk").values_list("number", *_Attempt._fields)
    return list({number: _Attempt(*others) for number, *others in values}.values())
