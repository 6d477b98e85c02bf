"""Send ``task_finished`` for the calls whose worker could not, because it was killed for example.

The process that has stored the failure sends the signal. It calls the receivers in one background
thread, so that a slow one delays only other such signals.
"""

import atexit
import contextlib
import logging
import threading
from collections import deque
from collections.abc import Collection
from typing import Any

from django.db import connections

from distcron_app.database import tenants
from distcron_app.errors import JobError
from distcron_app.jobs import registry
from distcron_app.jobs.secrets.masking import masker
from distcron_app.jobs.task_calls import tenant_of
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.models import Run
from distcron_app.task_backend import execution, results
from distcron_app.task_backend.framework import has_receivers
from distcron_app.workers.output import capture

logger = logging.getLogger("distcron.tasks")

# How long an exiting process waits for the receivers.
_EXIT_WAIT_SECONDS = 10.0

_changed = threading.Condition()
# The runs to send the signal for, with their results. The thread exists while there are any.
_pending = deque[tuple[Run, Any]]()


def send_finished(run_ids: Collection[int]) -> None:
    """Queue the signal for runs that have just failed for good. Never raises."""
    if not has_receivers("task_finished"):
        return
    ended = Run.objects.filter(pk_in(run_ids), state__in=Run.RETRYABLE_STATES).monitored().own()
    try:
        # Read the results now, because a manual retry or a late outcome would change them.
        for run in results.with_details(ended.order_by("pk")):
            if result := results.of_run(run):
                _queue(run, result)
    except Exception:
        logger.exception("task_finished_not_sent runs=%s", list(run_ids))


def _queue(run: Run, result: Any) -> None:
    with _changed:
        if not _pending:
            threading.Thread(target=_send_all, name="task_finished", daemon=True).start()
            # Register last, so that this runs before the exit handlers of the receivers' libraries.
            atexit.unregister(wait)
            atexit.register(wait)
        _pending.append((run, result))


def _send_all() -> None:
    with _changed:
        run, result = _pending[0]
    while True:
        try:
            _send(run, result)
        except BaseException:
            # Django catches only Exception, and a receiver may call sys.exit().
            logger.exception("receiver_failed run=%s", run.pk)
        with _changed:
            _pending.popleft()
            _changed.notify_all()
            if not _pending:
                return
            run, result = _pending[0]


def _send(run: Run, result: Any) -> None:
    mask = masker(run.arguments, registry.declared_secrets(run.job, run.arguments))
    error = JobError(run.error or run.get_reason_display())
    try:
        tenant = tenants.find(tenant_of(run.arguments))
    except JobError as gone:
        # The receivers would act on the public schema instead.
        logger.warning("task_finished_not_sent runs=%s cause=%s", [run.pk], gone)
    else:
        # Unlike a worker, this process masks its log records only on request.
        with (
            tenants.using(tenant),
            contextlib.nullcontext() if mask is str else capture.installed(),
        ):
            execution.send_handling(error, result, mask)
            execution.send_for_merged(run.pk, run.arguments, result, mask)
    finally:
        connections.close_all()


def wait() -> None:
    """Give the receivers time to finish, and log the runs for which they have not."""
    with _changed:
        if not _changed.wait_for(lambda: not _pending, _EXIT_WAIT_SECONDS):
            logger.error("task_finished_not_sent runs=%s", [run.pk for run, _result in _pending])
