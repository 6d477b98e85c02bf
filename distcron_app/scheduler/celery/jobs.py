"""Runs the jobs of a Celery process, and stops them as firmly as its pool allows.

At its timeout a job is asked to stop. Halfway through the grace period it is interrupted. At the
end of the grace period a prefork process kills itself, and Celery replaces it. Other pools share
the process between tasks, so there the interrupt is repeated instead.

Nothing here waits for the database, so it also works during an outage.
"""

import contextlib
import ctypes
import dataclasses
import faulthandler
import inspect
import logging
import math
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from distcron_app.clock import Clock
from distcron_app.database.cancellation import (
    StatementCanceller,
    cancel_own_statements,
    forget_left_statements,
    may_have_left_statement,
)
from distcron_app.database.sqlite_turns import taking_turns
from distcron_app.errors import JobError, RunStopped
from distcron_app.jobs import registry
from distcron_app.jobs.context import TIMEOUT, JobContext
from distcron_app.platforms import IS_POSIX
from distcron_app.runtime.private_apis import has_private
from distcron_app.scheduler.transactional import run_in_transaction
from distcron_app.workers.attempts.error_text import with_statement_hint
from distcron_app.workers.attempts.placement import Placement
from distcron_app.workers.attempts.runner import Assignment, Outcome, execute
from distcron_app.workers.node_side.handle import StopRequest
from distcron_app.workers.processes import ProcessTable, kill_all, thread_children

logger = logging.getLogger("distcron.consumer")

_CHECK_SECONDS = 0.1
_REPEAT_SECONDS = 1.0
# How long a process that is about to kill itself may take to store the outcome.
_REPORT_SECONDS = 10.0
_CANCEL_SECONDS = 2.0
_STDERR = 2

_STOPPED_BY = "an interrupt"


@dataclasses.dataclass(slots=True)
class _Attempt:
    assignment: Assignment
    context: JobContext
    job: PoolJob
    # The monotonic times at which the job is asked to stop, interrupted and killed.
    timeout_at: float = math.inf
    interrupt_at: float = math.inf
    kill_at: float = math.inf
    is_fenced: bool = False

    def stopped(self, how: str) -> Outcome:
        stop = StopRequest(self.context.cancel_reason, self.context.cancel_cause)
        outcome = stop.outcome(self.assignment, how)._replace(output=self.context.output())
        return _with_left_statement(outcome)


class CeleryJobs:
    """The running jobs of one process. Every method is safe from any thread.

    ``is_prefork`` says that the process runs one task at a time and is replaced if it dies.
    ``before_kill`` stores the outcome of the job that the process is killed for.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        output_limit_bytes: int,
        is_prefork: bool,
        before_kill: Callable[[Outcome], None],
    ) -> None:
        self._clock = clock
        self._output_limit_bytes = output_limit_bytes
        self._is_prefork = is_prefork
        self._before_kill = before_kill
        self._attempts: dict[int, _Attempt] = {}
        self._timed_out: dict[int, str] = {}
        self._statements = StatementCanceller()

    @property
    def run_ids(self) -> list[int]:
        return list(self._attempts)

    def execute(self, assignment: Assignment, context: JobContext) -> Outcome:
        """Run one attempt in this thread, and kill the processes that it leaves behind."""
        attempt = _Attempt(assignment, context, PoolJob(context))
        if assignment.timeout_seconds is not None:
            attempt.timeout_at = self._clock.monotonic() + assignment.timeout_seconds
            attempt.interrupt_at = attempt.timeout_at + assignment.kill_grace_seconds / 2
            attempt.kill_at = attempt.timeout_at + assignment.kill_grace_seconds
        self._attempts[assignment.run_id] = attempt
        try:
            with (
                self._hard_deadline(attempt),
                attempt.job.running(),
                taking_turns(assignment.run_id),
            ):
                outcome = execute(
                    # The process belongs to Celery, so the job's memory limit is not applied to it.
                    assignment._replace(own_process=False),
                    context=context,
                    output_limit_bytes=self._output_limit_bytes,
                    is_alone=self._is_prefork,
                    transact=run_in_transaction,
                )
            return _with_left_statement(outcome)
        except RunStopped:
            return attempt.stopped("interrupted as it returned")
        finally:
            forget_left_statements()
            attempt.job.kill_processes()
            del self._attempts[assignment.run_id]

    def cancel(self, causes: Mapping[int, str], *, reason: str) -> None:
        """Ask jobs to stop; ``causes`` maps run ids to explanations."""
        for run_id, cause in causes.items():
            if attempt := self._attempts.get(run_id):
                attempt.context.cancel(cause, reason=reason)

    def kill_runs(self, causes: Mapping[int, str], *, reason: str) -> None:
        """Kill or interrupt jobs whose runs other nodes are about to recover."""
        self.cancel(causes, reason=reason)
        for attempt in filter(None, map(self._attempts.get, causes)):
            attempt.is_fenced = True
            attempt.interrupt_at = attempt.kill_at = self._clock.monotonic()
            self._escalate(attempt)

    def force_stop(self, run_id: int, cause: str) -> None:
        """Have a prefork process kill itself for a cancelled job. Other pools cannot."""
        if self._is_prefork and (attempt := self._attempts.get(run_id)):
            attempt.kill_at = self._clock.monotonic()

    def placement(self, run_id: int) -> Placement | None:
        """Return the kind of process that executes the job and its pid, or None if none does."""
        if run_id not in self._attempts:
            return None
        return Placement("celery_process" if self._is_prefork else "celery_shared", os.getpid())

    def take_timed_out(self) -> dict[int, str]:
        """Return the runs that have reached their timeout since the last call, with the cause."""
        return {run_id: self._timed_out.pop(run_id) for run_id in list(self._timed_out)}

    def enforce(self, stopping: threading.Event) -> None:
        """Enforce timeouts until ``stopping`` is set. Run it in a separate thread."""
        while not self._clock.wait(stopping, _CHECK_SECONDS):
            for attempt in list(self._attempts.values()):
                try:
                    self._escalate(attempt)
                except Exception:
                    logger.exception("stop_failed run=%d", attempt.assignment.run_id)

    def _escalate(self, attempt: _Attempt) -> None:
        now, assignment = self._clock.monotonic(), attempt.assignment
        if now >= attempt.timeout_at:
            attempt.timeout_at = math.inf
            self._timed_out[assignment.run_id] = assignment.timeout_cause
            attempt.context.cancel(assignment.timeout_cause, reason=TIMEOUT)
        if now >= attempt.kill_at and self._is_prefork:
            self._kill_this_process(attempt)
        elif now >= attempt.interrupt_at:
            attempt.interrupt_at = max(attempt.kill_at, now + _REPEAT_SECONDS)
            # An async job is cancelled and not interrupted: after an interrupt, its coroutine would
            # keep running in the event loop's thread.
            if not inspect.iscoroutinefunction(registry.get(assignment.job).function):
                attempt.job.interrupt()
            if now >= attempt.kill_at:
                attempt.job.kill_processes()

    def _kill_this_process(self, attempt: _Attempt) -> None:
        if not attempt.job.freeze():
            return
        try:
            attempt.job.kill_processes()
            # A fenced job is killed because this process has lost its database and other nodes are
            # about to recover the run. There is then no time left to try to store the outcome.
            if not attempt.is_fenced:
                _call_within(_CANCEL_SECONDS, self._statements.cancel_once)
                _call_within(_REPORT_SECONDS, lambda: self._report_kill(attempt))
                _call_within(_CANCEL_SECONDS, self._statements.cut_off)
        finally:
            os.kill(os.getpid(), signal.SIGKILL)

    def _report_kill(self, attempt: _Attempt) -> None:
        outcome, run = attempt.stopped("its Celery process was killed"), attempt.assignment
        self._before_kill(outcome._replace(is_logged=True))
        if outcome.state == "failed":
            run.failure(outcome.reason, outcome.error).log(JobError(outcome.error))

    @contextlib.contextmanager
    def _hard_deadline(self, attempt: _Attempt) -> Iterator[None]:
        """Have faulthandler end an overdue prefork process, even if the job holds the GIL."""
        if not self._is_prefork or attempt.kill_at == math.inf:
            yield
            return
        seconds = max(0.0, attempt.kill_at - self._clock.monotonic()) + _REPORT_SECONDS
        faulthandler.dump_traceback_later(seconds, exit=True, file=_STDERR)
        try:
            yield
        finally:
            faulthandler.cancel_dump_traceback_later()


def _with_left_statement(outcome: Outcome) -> Outcome:
    if not may_have_left_statement():
        return outcome
    return outcome._replace(error=with_statement_hint(outcome.error))


def _call_within(seconds: float, function: Callable[[], None]) -> None:
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    thread.join(seconds)


class PoolJob:
    """A job in the calling thread or greenlet, which other threads can interrupt."""

    def __init__(self, context: JobContext) -> None:
        self._context = context
        self._thread = threading.current_thread()
        self._native_id = threading.get_native_id()  # Thread.native_id is stale after a fork
        self._greenlet = _current_greenlet()
        is_main = self._thread is threading.main_thread() and self._greenlet is None
        self._uses_signal = IS_POSIX and is_main
        self._mutex = threading.Lock()
        self._is_running = False
        self._is_frozen = False
        self._earlier_children = self._children()
        self._processes: set[int] = set()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Allow interrupts during the block. A late interrupt can raise RunStopped on exit."""
        # Interrupts use SIGURG, because Celery does not use it and it is ignored if it arrives
        # after the block.
        previous = signal.signal(signal.SIGURG, self._on_signal) if self._uses_signal else None
        self._is_running = True
        try:
            yield
        finally:
            with self._mutex:
                self._is_running = False
            if previous is not None:
                signal.signal(signal.SIGURG, previous)

    def interrupt(self) -> None:
        """Raise RunStopped in the job. In a thread, a blocking call has to return first."""
        # Record the job's processes first. On the interrupt, subprocess.run() kills its child,
        # which would orphan the grandchildren.
        self._find_processes()
        with self._mutex:
            if not self._is_running:
                return
            if self._uses_signal:
                signal.pthread_kill(self._thread.ident or 0, signal.SIGURG)
            elif self._greenlet is not None:
                sys.modules["gevent"].get_hub().loop.run_callback(self._raise_in_greenlet)
            else:
                self._raise_in_thread()

    def freeze(self) -> bool:
        """Block the job's thread forever, in preparation for killing the process.

        Return False if the job has already ended.
        """
        with self._mutex:
            if self._is_running:
                self._is_frozen = True
                signal.pthread_kill(self._thread.ident or 0, signal.SIGURG)
            return self._is_frozen

    def kill_processes(self) -> None:
        """Kill the processes that the job's thread has started, and their descendants."""
        kill_all(self._find_processes)

    def _find_processes(self) -> set[int]:
        if roots := self._processes | (self._children() - self._earlier_children):
            self._processes = ProcessTable().descendants(roots)
        return self._processes

    def _children(self) -> set[int]:
        # Greenlets share one thread, so their children cannot be told apart.
        if self._greenlet is not None:
            return set()
        return set(thread_children(os.getpid(), self._native_id))

    def _on_signal(self, *_args: object) -> None:
        if self._is_frozen:
            threading.Event().wait()
        if self._context.cancelled:
            # The exception makes the job leave its locks, so its statement must not keep running.
            if self._context.is_in_job:
                cancel_own_statements()
            self._context.terminate(_STOPPED_BY)

    def _raise_in_greenlet(self) -> None:
        try:
            self._context.terminate(_STOPPED_BY)
        except RunStopped as error:
            self._greenlet.throw(error.with_traceback(None))

    def _raise_in_thread(self) -> None:
        if not has_private(ctypes.pythonapi, "PyThreadState_SetAsyncExc"):
            return
        try:
            self._context.terminate(_STOPPED_BY)
        except RunStopped as error:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                ctypes.c_ulong(self._thread.ident or 0), ctypes.py_object(_as_class(error))
            )


def _as_class(error: RunStopped) -> type:
    """Return a class whose instances equal ``error``. Only a class can be raised in a thread."""

    def copy_error(self: RunStopped) -> None:
        self.args = error.args
        vars(self).update(vars(error))

    kind = type(error)
    return type(kind.__name__, (kind,), {"__init__": copy_error, "__module__": kind.__module__})


def _current_greenlet() -> Any:
    """Return the current greenlet if gevent has replaced threads, else None."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return None
    return sys.modules["gevent"].getcurrent()
