"""The single-use worker of a node on Windows."""

import os
import signal
import socket
import threading

from django.utils.translation import gettext as _

from distcron_app.jobs.context import JobContext
from distcron_app.platforms import windows
from distcron_app.workers.attempts.runner import Assignment
from distcron_app.workers.fork_safety.forking import join_threads
from distcron_app.workers.job_side.dedicated import final_output
from distcron_app.workers.job_side.worker import Worker
from distcron_app.workers.output import capture
from distcron_app.workers.wire import WorkerOptions, encode_outcome

# Holds the handle of the event with which the node interrupts the job.
INTERRUPT_VARIABLE = "DISTCRON_INTERRUPT_EVENT"


class WindowsWorker(Worker):
    """Runs one job in its main thread, like ``FreshWorker``. SIGINT takes the place of SIGTERM."""

    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        super().__init__(link, options._replace(threads=1))
        self._was_stopped = False
        capture.dedicate_process()

    def _serve(self) -> None:
        capture.capture_descriptors()
        threading.Thread(target=self._read_commands, name="read", daemon=True).start()
        # Keep waiting until "stop", which the node sends once it has the outcome.
        while (assignment := self._work.get()) is not None:
            self._run(assignment, self._contexts[assignment.run_id])

    def _run(self, assignment: Assignment, context: JobContext) -> None:
        signal.signal(signal.SIGINT, lambda *_signal: self._stop_job(context))
        handle = int(os.environ.pop(INTERRUPT_VARIABLE))
        # Also cancel the running statement: until the database driver returns, the signal handler
        # cannot run.
        windows.Interrupt.listen(handle, then=self._cancel_statements)
        self._start_timeout(assignment)
        outcome = self._execute(assignment)
        if outcome.state == "succeeded":
            join_threads()
        self._events.send(["retire"], ["ended", *encode_outcome(outcome)])
        if assignment.memory_limit_mb is not None:
            note = _("The memory limit is not enforced on Windows.")
            capture.write(f"[{note}]\n")
        self._events.send(["final_output", final_output(context)])

    def _stop_job(self, context: JobContext) -> None:
        if not self._was_stopped:
            self._was_stopped = True
            self._cancel_statements()
            context.terminate("an interrupt")
