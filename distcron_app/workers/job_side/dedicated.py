"""A worker that runs one job at a time in its main thread, like a management command.

SIGTERM raises ``RunStopped`` in the job, unless it was sent to every process of the node.
The worker takes another run only if the last one has left the process as it found it.
If the worker exits, the node settles the run only after the fork server has killed everything
that the worker started.
"""

import contextlib
import locale
import os
import select
import signal
import socket
import sys
import threading
import time
from types import FrameType
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.jobs.context import LEASE_LOST, JobContext
from distcron_app.jobs.threads import before_stray_process
from distcron_app.platforms import native, signals_named
from distcron_app.workers import worker_signals
from distcron_app.workers.attempts import stop_signal
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.fork_safety import forking
from distcron_app.workers.fork_safety.forking import join_threads
from distcron_app.workers.job_side.worker import Worker
from distcron_app.workers.output import capture
from distcron_app.workers.wire import WorkerOptions, encode_outcome

# Time for the main thread to handle SIGTERM before it is interrupted again.
_NOTICE_SECONDS = 0.05
# Time for the threads of an ended job to exit, as that of async_to_sync() does by itself.
_THREAD_EXIT_SECONDS = 0.05
_WATCHED_SIGNALS = worker_signals.stop_signals() | signals_named(
    "SIGALRM", "SIGCHLD", "SIGPIPE", "SIGUSR1", "SIGUSR2"
)


class DedicatedWorker(Worker):
    """Runs assignments sequentially."""

    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        super().__init__(link, options._replace(threads=1))
        self._was_terminated = False
        # The run during which SIGTERM arrived, and the run that SIGTERM is allowed to stop.
        self._signalled_run: int | None = None
        self._stoppable_run: int | None = None
        self._wake_read, self._wake_write = os.pipe()
        os.set_blocking(self._wake_write, False)
        signal.signal(signal.SIGURG, self._stop_job)
        signal.signal(signal.SIGTERM, self._on_sigterm)

    def _serve(self) -> None:
        self._children.ignore_existing()
        with worker_signals.blocked():
            capture.capture_descriptors()
            before_stray_process.append(self._on_stray_process)
            threading.Thread(target=self._read_commands, name="read", daemon=True).start()
            threading.Thread(target=self._repeat_sigterm, name="signals", daemon=True).start()
        self._initial_state, self._initial_threads = _process_state(), set(threading.enumerate())
        while (assignment := self._work.get()) is not None and self._run_one(assignment):
            pass

    def _run_one(self, assignment: Assignment) -> bool:
        """Execute and report one attempt; return whether the process can be reused."""
        signal.set_wakeup_fd(self._wake_write, warn_on_full_buffer=False)
        self._report_taken(assignment.run_id)
        self._start_timeout(assignment)
        outcome = self._execute(assignment)
        signal.alarm(0)
        is_clean = not (assignment.own_process or self._was_terminated or self._signalled_run)
        is_clean = is_clean and _process_state() == self._initial_state and not self._has_threads()
        outcome = self._check_descriptors(assignment, outcome)
        # Wait for the job's threads, as a management command does. A failure is reported without
        # waiting, because a kill during the wait would replace it with another failure.
        if outcome.state == "succeeded" and not is_clean:
            join_threads()
        if self._children.may_have_leftovers():
            if outcome.state == "succeeded":
                self._spare_detached()
            is_clean = is_clean and not self._children.has_leftovers()
        if not is_clean:
            self._events.put(["retire"])
        self._report(outcome)
        return is_clean

    def _on_stray_process(self) -> None:
        """Keep the output of an earlier run's program, which shares the pipe, out of later runs."""
        capture.ignore_descriptors(
            _("The output of programs is omitted, because a thread of an earlier run started one.")
        )
        self._events.put(["retire"])

    def _has_threads(self) -> bool:
        """Return whether the job has left a thread that the interpreter would wait for.

        An executor's idle thread counts, because it keeps the database session of its last call.
        """
        for thread in set(threading.enumerate()) - self._initial_threads:
            if not thread.daemon:
                thread.join(_THREAD_EXIT_SECONDS)
                if thread.is_alive():
                    return True
        return False

    def _spare_detached(self) -> None:
        if self._children.spare_detached():
            capture.discard_later_output()
            # The call above starts a process that discards the output. Spare that one too.
            self._children.spare_detached()

    def _report(self, outcome: Outcome) -> None:
        # Send directly: there is nothing to batch the outcome with, and waking the sender thread
        # takes longer than a short job.
        self._events.send(["ended", *encode_outcome(outcome)])

    def _handle(self, command: str, payload: list[Any]) -> None:
        super()._handle(command, payload)
        if command == "cancel":
            for run_id, _cause, reason in payload:
                # Let the SIGTERM that follows this command stop the run. None follows for a lost
                # lease.
                if reason != LEASE_LOST:
                    self._stoppable_run = run_id

    def _on_sigterm(self, signum: int, frame: FrameType | None) -> None:
        self._signalled_run = self._current_run()
        self._stop_job()
        # Wake _repeat_sigterm() directly, because the job may have replaced the wakeup descriptor.
        with contextlib.suppress(BlockingIOError):
            os.write(self._wake_write, bytes([signum]))

    def _stop_job(self, *_signal: object) -> None:
        for run_id, context in list(self._contexts.items()):
            if run_id == self._signalled_run == self._stoppable_run:
                self._signalled_run, self._was_terminated = None, True
                signal.signal(signal.SIGTERM, signal.SIG_DFL)  # A second SIGTERM ends the process.
                self._cancel_statements()
                context.terminate(signal.SIGTERM.name)

    def _current_run(self) -> int | None:
        return next(iter(list(self._contexts)), None)

    def _repeat_sigterm(self) -> None:
        """Interrupt the main thread until it has handled SIGTERM.

        Python runs handlers between bytecodes, so a signal that arrives just before the main
        thread blocks on a lock does not end that wait. A later signal does. A database driver
        that is written in C returns only if its statement is cancelled.
        """
        while True:
            native.wait_for_pipe(self._wake_read)  # Under gevent, a read would block the job too.
            has_sigterm = signal.SIGTERM in os.read(self._wake_read, 4096)
            run_id = self._current_run()
            if not has_sigterm or run_id is None or not self._is_meant_for(run_id):
                continue
            self._stoppable_run = run_id
            while run_id in self._contexts and not self._was_terminated:
                # The kernel prefers the main thread, whose ident is no thread's under gevent.
                os.kill(os.getpid(), signal.SIGURG)
                select.select([], [], [], _NOTICE_SECONDS)
                # Cancel the job's SQL statements, unless it has installed its own SIGTERM handler
                # and so decides for itself when to stop.
                if signal.getsignal(signal.SIGTERM) == self._on_sigterm:
                    self._cancel_statements()

    def _is_meant_for(self, run_id: int) -> bool:
        """Return whether a SIGTERM should stop this run.

        It should if the node sent it, or if it reached only this process. It should not if it was
        sent to every process of the node, which then drains.
        """
        deadline = self._clock.monotonic() + stop_signal.SPREAD_SECONDS
        while self._stoppable_run != run_id and self._clock.monotonic() < deadline:
            # Wait briefly, because the node's signal can arrive before its cancel command.
            select.select([], [], [], _NOTICE_SECONDS)
            if stop_signal.has_reached_node():
                return self._stoppable_run == run_id
        return True


def _process_state() -> tuple[object, ...]:
    """Return the process-wide settings that would change the results of the next job.

    They are not restored, because a module that has made a change on import would not repeat it.
    """
    umask = os.umask(0o077)
    os.umask(umask)
    try:
        directory = os.getcwd()
    except OSError:  # A deploy has deleted the working directory.
        directory = ""
    handlers = [signal.getsignal(each) for each in _WATCHED_SIGNALS]
    formats = locale.setlocale(locale.LC_ALL), time.tzname, time.timezone
    return handlers, umask, directory, formats, sys.stdout, sys.stderr


class FreshWorker(DedicatedWorker):
    """The single-use worker of a ``--fresh`` node. All of its output belongs to its run."""

    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        super().__init__(link, options)
        self._log_stream = capture.dedicate_process()

    def _run_one(self, assignment: Assignment) -> bool:
        context = self._contexts[assignment.run_id]
        super()._run_one(assignment)
        self._events.send(["final_output", final_output(context)])
        return False


def final_output(context: JobContext) -> str:
    """Run the interpreter's exit steps, and return the run's output including what they print.

    The node holds back the outcome until this process has exited.
    """
    join_threads()
    forking.run_exit_handlers()
    capture.drain()
    return context.output()
