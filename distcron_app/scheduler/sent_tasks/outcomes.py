"""Decide whether and how a run that waits for a Celery or Django task has ended."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from datetime import datetime
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.jobs.execution import error_text, results
from distcron_app.jobs.execution.caveats import RESULT_CUT
from distcron_app.jobs.output.capture import clean_text
from distcron_app.jobs.secrets.masking import find_secrets, secrets_masker
from distcron_app.jobs.sending import celery_tasks, django_tasks
from distcron_app.jobs.sending.celery_app import project_app
from distcron_app.jobs.sending.sent_tasks import SentTask, TaskOutcome
from distcron_app.lifecycle import Failure, Finished
from distcron_app.lifecycle.attempts.execution import timeout_at
from distcron_app.models import Run

logger = logging.getLogger("distcron.tasks")


Reader = Callable[[], TaskOutcome | None]


def reader(run: Run) -> Reader:
    """Return a function that looks up the outcome of the run's task, in any thread."""
    sent = SentTask.from_result(run.result)
    if sent is None:
        return lambda: None
    if run.job != celery_tasks.CELERY_TASK:
        return lambda: django_tasks.read_outcome(registry.get(run.job).django_task, sent)
    return _with_app(celery_tasks.read_outcome, sent)


def _with_app(function: Callable[[Any, SentTask], Any], sent: SentTask) -> Callable[[], Any]:
    try:
        # Get the app before the timed call: the first project_app() imports the project's tasks,
        # which must not count towards the deadline.
        return functools.partial(function, project_app(), sent)
    except Exception:  # noqa: BLE001 - raised again by the call, where it is handled
        return lambda: function(project_app(), sent)


def check(
    run: Run, now: datetime, limit_seconds: int, read: Reader | None = None
) -> Finished | None:
    """Return the report that ends the attempt, or None to keep waiting."""
    sent = SentTask.from_result(run.result)
    if sent is None:
        return None
    deadline = timeout_at(run)
    is_overdue = deadline is not None and now > deadline
    message = _("The task did not finish within the timeout.")
    try:
        outcome = (read or reader(run))()
    except Exception as error:  # noqa: BLE001 - each backend has its own exceptions
        logger.warning("task_lookup_failed run=%s error=%s", run.pk, type(error).__name__)
        message = _("The task's result could not be read by the timeout (%s).")
        message %= type(error).__name__
    else:
        if outcome is not None:
            if not (outcome.reason == Run.Reason.EXPIRED and sent.expires_at_timeout):
                return _report(run, outcome)
            is_overdue = True
    if run.cancel_requested_at is not None:
        outcome = TaskOutcome(state="cancelled", reason="cancelled", result=run.result)
    elif is_overdue:
        outcome = TaskOutcome(state="failed", reason="timeout", error=message, result=run.result)
    elif (now - run.started_at).total_seconds() > limit_seconds:
        message = _("The task reported no outcome within TASK_RESULT_SECONDS.")
        remedy = _(
            "Check its worker and result backend. To wait less, give the schedule a timeout."
        )
        outcome = TaskOutcome(state="lost", reason="timeout", error=f"{message} {remedy}")
    else:
        return None
    return _report(run, outcome)


def revoker(run: Run, report: Finished) -> Callable[[], None] | None:
    """Return a function that revokes the task of a cancelled or timed-out run, if possible.

    The report of such a run still holds the ``SentTask`` as its result. Write the report before
    revoking, or another node could record the revocation as the outcome.
    """
    sent = SentTask.from_result(report.result)
    if sent is None or sent.is_duplicate or run.job != celery_tasks.CELERY_TASK:
        return None  # Django's tasks cannot be cancelled.
    return _with_app(celery_tasks.revoke, sent)


def _report(run: Run, outcome: TaskOutcome) -> Finished:
    secrets = list(find_secrets(run.arguments, registry.declared_secrets(run.job, run.arguments)))
    mask = secrets_masker(secrets)
    classes = outcome.exception_class.__mro__[:-1] if outcome.exception_class else ()
    failure = Failure(
        exceptions=tuple(f"{kind.__module__}.{kind.__qualname__}" for kind in classes),
        timed_out=outcome.reason == Run.Reason.TIMEOUT,
    )
    sent = SentTask.from_result(run.result)
    fingerprint = f"{classes[0].__name__} in {sent.task}" if classes and sent else ""
    cut_notes: list[str] = []
    result = results.result_fields(outcome.result, secrets, on_cut=cut_notes.append)
    return Finished(
        run_id=run.pk,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        state=outcome.state,
        finished_at=database_now(),
        reason=outcome.reason,
        **result,
        caveats=[RESULT_CUT] if cut_notes else (),
        error=" ".join(clean_text(mask(outcome.error)).split())[: error_text.ERROR_LENGTH],
        fingerprint=fingerprint[: error_text.FINGERPRINT_LENGTH],
        traceback=clean_text(mask(outcome.traceback))[-error_text.TRACEBACK_LIMIT_BYTES :],
        failure=failure if outcome.state == "failed" else None,
    )
