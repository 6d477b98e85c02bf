"""Poll for the outcomes of tasks that were sent to Celery or to a Django task backend.

The clients of result backends and brokers have no common way to set a deadline, so each call runs
in a helper thread that can be abandoned. Celery's backends and Django's connections belong to a
thread, so the next thread reconnects.
"""

import contextlib
import functools
import logging
import queue
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from datetime import datetime
from typing import Any

from django.db import Error, connections
from django.db.models import Q
from django.utils.translation import gettext as _

from distcron_app import signals
from distcron_app.clock import Clock
from distcron_app.conf import Environment, current_environment
from distcron_app.database.compiled import compiled
from distcron_app.database.failover import close_if_outdated, follow_primary
from distcron_app.database.instants import database_now
from distcron_app.database.limits import response_deadline
from distcron_app.database.rejections import write_apart
from distcron_app.errors import JobError
from distcron_app.jobs import registry
from distcron_app.jobs.middleware import task_observers
from distcron_app.jobs.secrets.masking import find_secrets, secrets_masker
from distcron_app.jobs.sending import celery_tasks, django_tasks
from distcron_app.jobs.sending.celery_app import project_app
from distcron_app.jobs.sending.sent_tasks import SentTask, TaskOutcome
from distcron_app.lifecycle import Failure, Finished, FinishResult
from distcron_app.lifecycle.attempts.execution import timeout_at
from distcron_app.lifecycle.repairs.rejected import store_reduced
from distcron_app.lifecycle.sent_tasks import finish_sent
from distcron_app.models import Run, RunQuerySet
from distcron_app.models.environments import is_own_run, starts_here, unless_label
from distcron_app.scheduler.session import NodeSession
from distcron_app.workers.attempts import error_text, results
from distcron_app.workers.attempts.caveats import RESULT_CUT
from distcron_app.workers.attempts.failure_log import FailureRecord
from distcron_app.workers.output.capture import clean_text

type Reader = Callable[[], TaskOutcome | None]

logger = logging.getLogger("distcron.tasks")

# A task is polled after a tenth of its age, within these limits.
_MIN_POLL_SECONDS = 0.5
_MAX_POLL_SECONDS = 30.0
# The thread and its connections are kept this long after the last task.
_IDLE_SECONDS = 30.0
# How often a node that sends no tasks checks for tasks sent under an earlier configuration.
_LEFTOVER_SECONDS = 60.0
_BATCH = 500
DEADLINE_SECONDS = 5.0
# If a call takes longer than this, the next one starts in another thread without waiting for it. At
# most _MAX_SLOW slow calls are in progress at once.
_PATIENCE_SECONDS = 0.25
_MAX_SLOW = 3
# The limit on hanging threads, each of which holds a connection. Beyond it, one thread is added
# every _EXTRA_THREAD_SECONDS. A call whose previous attempt still hangs may use only half of the
# limit, to leave room for the other calls.
_MAX_THREADS = 8
_EXTRA_THREAD_SECONDS = 60.0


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


@compiled
def _awaiting(environment: Environment) -> RunQuerySet:
    """Return the runs to track. Another environment's run is included only to cancel it."""
    is_own = unless_label(is_own_run(environment), Run, environment)
    is_tracked = starts_here(Run, environment) & is_own | Q(cancel_requested_at__isnull=False)
    return Run.objects.awaiting_task().filter(is_tracked).order_by()


class TaskTracker:
    """Polls for the outcomes of sent tasks, and ends their runs. Every node tracks all tasks.

    Polling has its own thread, so that a slow backend cannot delay the node's loop.
    """

    def __init__(self, session: NodeSession) -> None:
        self._session = session
        self._clock = session.clock
        self._sends_tasks = bool(session.config.celery_tasks) or any(
            job.django_task for job in registry.all_jobs()
        )
        self._leftovers_at = self._clock.monotonic() + _LEFTOVER_SECONDS
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._written: deque[tuple[Run, Finished, FinishResult]] = deque()
        self._poll_at: dict[int, float] = {}
        self._has_checked_all = False
        # Separate pools, so that revocations on a hung broker cannot use up the lookup threads.
        self._lookups, self._revocations = Caller(self._clock), Caller(self._clock)

    @property
    def is_catching_up(self) -> bool:
        """Return True while the thread has not yet checked every waiting run once."""
        return self._thread is not None and self._thread.is_alive() and not self._has_checked_all

    def expect_leftovers(self) -> None:
        """Make the next sweep look for tasks of earlier processes, even if this one sends none."""
        self._leftovers_at = 0.0

    def sweep(self) -> None:
        """Report the outcomes that the polling thread has stored, and start it if it is needed.

        The node's main loop calls this.
        """
        while self._written:
            self._announce(*self._written.popleft())
        if self._stopping.is_set() or (self._thread is not None and self._thread.is_alive()):
            return
        if self._sends_tasks or self._clock.monotonic() >= self._leftovers_at:
            self._leftovers_at = self._clock.monotonic() + _LEFTOVER_SECONDS
            if _awaiting(current_environment()).exists():
                self._thread = threading.Thread(target=self._run, name="tasks", daemon=True)
                self._thread.start()

    def stop(self) -> None:
        """Leave the remaining tasks to other nodes."""
        self._stopping.set()
        if self._thread is not None:
            self._thread.join(_MIN_POLL_SECONDS)
        else:
            self._close()
        self.sweep()

    def _run(self) -> None:
        busy_at = self._clock.monotonic()
        try:
            with response_deadline():
                while not self._stopping.is_set():
                    follow_primary()
                    if self.poll():
                        busy_at = self._clock.monotonic()
                    elif self._clock.monotonic() > busy_at + _IDLE_SECONDS:
                        break
                    self._clock.wait(self._stopping, _MIN_POLL_SECONDS)
        except Exception as error:  # noqa: BLE001 - the next sweep starts a new thread
            logger.warning("task_tracking_failed error=%s", type(error).__name__)
        finally:
            self._close()
            connections.close_all()

    def _close(self) -> None:
        self._lookups.close()
        self._revocations.close()

    def poll(self) -> bool:
        """Check the tasks whose turn it is, and return whether any run was waiting."""
        runs = _awaiting(current_environment()).queryset
        poll_at = {pk: self._poll_at.get(pk, 0.0) for pk in runs.values_list("pk", flat=True)}
        self._poll_at, tick = poll_at, self._clock.monotonic()
        due = sorted((pk for pk, at in poll_at.items() if at <= tick), key=poll_at.__getitem__)
        if due:
            batch = runs.filter(pk__in=due[:_BATCH]).select_related("schedule")
            self._check_all({run.pk: run for run in batch}, database_now())
        self._has_checked_all |= sum(not poll_at[pk] for pk in due[_BATCH:]) == 0
        return bool(poll_at)

    def _check_all(self, runs: dict[int, Run], now: datetime) -> None:
        revokers: dict[int, Callable[[], None]] = {}
        readers = {pk: reader(run) for pk, run in runs.items()}
        try:
            for pk, read in self._lookups.call_all(readers):
                if self._stopping.is_set():
                    break
                self._check(runs[pk], now, read, revokers)
        finally:
            for pk, revoke in self._revocations.call_all(revokers):
                try:
                    revoke()
                except Exception as error:  # noqa: BLE001 - the run ends even if the broker is down
                    logger.warning("task_revoke_failed run=%s error=%s", pk, type(error).__name__)

    def _check(
        self,
        run: Run,
        now: datetime,
        read: Reader,
        revokers: dict[int, Callable[[], None]],
    ) -> None:
        delay = min((now - run.started_at).total_seconds() / 10, _MAX_POLL_SECONDS)
        if (deadline := timeout_at(run)) is not None:
            delay = min(delay, (deadline - now).total_seconds())
        self._poll_at[run.pk] = self._clock.monotonic() + delay
        report = check(run, now, self._session.config.task_result_seconds, read)

        def write(outcome: Finished) -> None:
            if result := finish_sent(outcome):
                self._written.append((run, outcome, result))
                self._observe(run, outcome)
                if revoke := revoker(run, outcome):
                    revokers[run.pk] = revoke

        if report is not None:
            write_apart(
                [report],
                lambda _all: write(report),
                lambda _one, cause: store_reduced(report, cause, write),
            )

    def _observe(self, run: Run, report: Finished) -> None:
        """Pass the task's outcome to the middleware that observes tasks, and log any errors."""
        for observer in task_observers():
            try:
                observer.task_finished(run, report)
            except Exception:
                logger.exception("middleware_failed run=%s path=%s", run.pk, observer.__name__)

    def _announce(self, run: Run, report: Finished, result: FinishResult) -> None:
        session, key = self._session, run.schedule.key if run.schedule else run.schedule_name
        if report.state == Run.State.FAILED:
            attempt = (key, run.pk, run.job, run.attempt, "failed", report.reason, report.error)
            is_manual = run.trigger == Run.Trigger.MANUAL
            FailureRecord(*attempt, is_manual).log_in_background(JobError(report.error))
        fields = {
            "schedule": key,
            "run": run.pk,
            "job": run.job,
            "state": report.state,
            "reason": report.reason,
            "error": report.error,
            "late": False,
            "duration_seconds": (report.finished_at - run.started_at).total_seconds(),
        }
        if run.pk in result.retried:
            session.log("retry_planned", **fields, due_at=result.retried[run.pk])
            return
        session.log("run_finished", **fields)
        session.totals.ended(report.state, report.finished_at, 1)
        session.outcomes.counts_by_state[report.state] += 1
        session.outcomes.count_skipped(result.followers_skipped)
        if run.schedule is None or run.schedule.runs_here:
            session.outcomes.pinger.finished(key, run.pk, report.state)
        if report.state != Run.State.LOST:
            signals.emit_finished(run.pk, run.schedule_id, report.state, report.reason)


class Caller:
    """A pool of helper threads for use by one thread. It keeps at most one of them idle."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._helpers: list[_Helper] = []
        self._added_at = 0.0

    def call_all(
        self, calls: Mapping[int, Callable[[], Any]]
    ) -> Iterator[tuple[int, Callable[[], Any]]]:
        """Yield each key with a function that returns its call's value or raises its error.

        The error is TimeoutError if the call hangs, or if too many others do.
        """
        hanging = {helper.key for helper in self._helpers if not helper.future.done()}
        slow: list[tuple[int, Future[Any], float]] = []
        for key in sorted(calls, key=hanging.__contains__):
            future = self._submit(key, calls[key], _MAX_THREADS // (2 if key in hanging else 1))
            deadline = self._clock.monotonic() + DEADLINE_SECONDS
            if wait([future], _PATIENCE_SECONDS).done:
                yield key, future.result
                continue
            slow.append((key, future, deadline))
            if len(slow) == _MAX_SLOW:
                yield from self._await(slow)
        yield from self._await(slow)
        self._release(self._idle()[1:])

    def close(self) -> None:
        """End the idle threads. Hanging threads still count towards the limit."""
        self._release(self._idle())

    def _idle(self) -> list[_Helper]:
        return [helper for helper in self._helpers if helper.future.done()]

    def _release(self, helpers: list[_Helper]) -> None:
        for helper in helpers:
            self._helpers.remove(helper)
            helper.calls.put(None)

    def _submit(self, key: int, call: Callable[[], Any], limit: int) -> Future[Any]:
        future: Future[Any] = Future()
        idle, now = self._idle(), self._clock.monotonic()
        if len(self._helpers) - len(idle) >= limit:
            if now < self._added_at + _EXTRA_THREAD_SECONDS:
                future.set_exception(TimeoutError())
                return future
            self._added_at = now
        if not idle:
            idle = [_Helper()]
            idle[0].start()
            self._helpers += idle
            self._added_at = now
        idle[0].key, idle[0].future = key, future
        idle[0].calls.put((call, future))
        return future

    def _await(
        self, slow: list[tuple[int, Future[Any], float]]
    ) -> Iterator[tuple[int, Callable[[], Any]]]:
        while slow:
            key, future, deadline = slow.pop(0)
            is_done = wait([future], max(deadline - self._clock.monotonic(), 0)).done
            yield key, future.result if is_done else _timed_out


def _timed_out() -> None:
    raise TimeoutError


class _Helper(threading.Thread):
    key: int
    future: Future[Any]

    def __init__(self) -> None:
        super().__init__(name="task-call", daemon=True)
        self.calls: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def run(self) -> None:
        with response_deadline():
            for call, future in iter(self.calls.get, None):
                try:
                    future.set_result(_reconnecting(call))
                except BaseException as error:  # noqa: BLE001 - raised again in the caller
                    future.set_exception(error)
        _close_connections()


def _reconnecting(call: Callable[[], Any]) -> Any:
    for connection in connections.all(initialized_only=True):
        close_if_outdated(connection)
    try:
        return call()
    except Error:
        # Outside a request, Django never replaces a broken connection. Any alias may be the broken
        # one, so close them all and retry.
        _close_connections()
        return call()


def _close_connections() -> None:
    for connection in connections.all(initialized_only=True):
        with contextlib.suppress(Exception):
            connection.close()
