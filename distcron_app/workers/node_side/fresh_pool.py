"""The pool of a fresh node, which spawns one single-use worker for each attempt."""

import functools
from collections.abc import Iterable, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.errors import JobError
from distcron_app.jobs.workloads import SCHEDULES, Workload
from distcron_app.platforms import IS_POSIX, UNBUFFERED
from distcron_app.platforms.origin import Invocation
from distcron_app.workers.attempts.error_text import (
    ERROR_LENGTH,
    exception_line,
    exception_names,
    hide_credentials,
)
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.events import Ended, WorkerEvent
from distcron_app.workers.node_side.handle import WorkerHandle
from distcron_app.workers.node_side.pool import ProcessPool
from distcron_app.workers.node_side.server_client import spawn_server
from distcron_app.workers.node_side.windows_launcher import WindowsLauncher
from distcron_app.workers.output.capture import clean_text
from distcron_app.workers.wire import UPGRADED


class FreshPool(ProcessPool):
    """Spawns a worker for each run, so that no run gets code loaded before it was due."""

    def start_spawned(self, command: Invocation) -> None:
        self._options, self._workers.spare_count = self._options._replace(is_fresh=True), 0
        options = self._options.to_json()
        launch = functools.partial(spawn_server, keeps_errors=True) if IS_POSIX else WindowsLauncher
        server = launch(command._replace(environment=UNBUFFERED | command.environment), options)
        self._connect(server, is_spawning=True)

    @property
    def is_loading(self) -> bool:
        return self._workers.starting_count(SCHEDULES) > 0

    def room(self, workload: Workload) -> int:
        """Return how many runs have a slot, and can begin to load the project now."""
        loading = self._workers.starting_count(workload) + len(self._waiting_in(workload))
        return min(super().room(workload), max(0, self._workers.max_starting - loading))

    def submit(self, assignments: Iterable[Assignment], *, on_loop: bool = False) -> None:
        super().submit(each._replace(own_process=True) for each in assignments)

    def _find_processes(
        self, assignments: Sequence[Assignment], workload: Workload, idle: list[WorkerHandle]
    ) -> None:
        for assignment in assignments:
            if self._workers.may_start(workload):
                worker = self._workers.spawn("dedicated", workload)
                self._assign(worker, self._waiting.pop(assignment.run_id))
                self._send(worker, [assignment])

    def _unplace(self, run_id: int) -> None:
        worker = self._worker_by_run.get(run_id)
        super()._unplace(run_id)
        if worker is not None:
            worker.abandon()
            self._workers.check_at = 0.0

    def _handle_message(self, worker: WorkerHandle, message: list[Any]) -> WorkerEvent | None:
        match message:
            case ["final_output", text]:
                worker.outcome = worker.outcome and worker.outcome._replace(output=text)
                return None
        return super()._handle_message(worker, message)

    def _load_failure(self, worker: WorkerHandle, run: Assignment, exit_code: int) -> WorkerEvent:
        if exit_code < 0:
            return super()._load_failure(worker, run, exit_code)
        return Ended(_failed_outcome(run, worker.stderr, exit_code))


def _failed_outcome(assignment: Assignment, stderr: str, exit_code: int) -> Outcome:
    """Return the outcome of a run whose worker could not load the project.

    It is an ordinary failure, so that the retry policy can bridge a deploy. Users without
    ``view_output`` can see the error text, so it contains only the exception line from the worker's
    output.
    """
    text = clean_text(hide_credentials(assignment.masker()(stderr)))
    cause = UPGRADED if UPGRADED in text else exception_line(text) or _("exit code %s") % exit_code
    return Outcome(
        run_id=assignment.run_id,
        fencing_token=assignment.fencing_token,
        state="failed",
        reason="error",
        error=f"{_('A worker process could not load the project.')} {cause}"[:ERROR_LENGTH],
        fingerprint="JobError in django.setup",
        traceback=text,
        exceptions=exception_names(JobError()),
    )
