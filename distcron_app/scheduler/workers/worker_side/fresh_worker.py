"""The single-use worker of a ``--fresh`` node. All of its output belongs to its run."""

from __future__ import annotations

import socket

from distcron_app.jobs.context import JobContext
from distcron_app.jobs.execution.runner import TRANSACTIONAL, Assignment
from distcron_app.jobs.output import capture
from distcron_app.runtime.lazy import resolve
from distcron_app.scheduler.workers.fork_safety import forking
from distcron_app.scheduler.workers.fork_safety.forking import join_threads
from distcron_app.scheduler.workers.wire import WorkerOptions
from distcron_app.scheduler.workers.worker_side.dedicated import DedicatedWorker


class FreshWorker(DedicatedWorker):
    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        super().__init__(link, options, is_reusable=False)
        self._log_stream = capture.dedicate_process()

    def _run_one(self, assignment: Assignment) -> bool:
        context = self._contexts[assignment.run_id]
        if assignment.delivery == TRANSACTIONAL:
            # Import the transaction code now, so that the import does not count towards the
            # timeout.
            resolve(self._options.transact)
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
