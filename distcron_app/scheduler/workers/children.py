"""Kill the processes that a job leaves behind in a shared worker.

Jobs that visibly start processes never run there (see ``jobs.inspection``), but a library may
start one on their behalf. An audit hook notices that, so other runs pay for no process search.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Container

from distcron_app.jobs.context import current_context
from distcron_app.scheduler.workers.processes import (
    ProcessTable,
    has_children,
    kill_all,
    process_children,
    thread_children,
)

_EVENTS = frozenset({"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"})
_OPEN_EVENTS = frozenset({"open", "socket.__new__"})


class ChildTracker:
    """Tracks which of a worker's ``active`` runs have started processes."""

    def __init__(self, active: Container[int]) -> None:
        self._active = active
        # For each run, the threads that started processes.
        self._threads: dict[int, set[int]] = {}
        self._baseline: set[int] = set()
        self._searched_roots: set[int] = set()

    def ignore_existing(self) -> None:
        """Exempt the processes that the project started on import. Call it before the first job."""
        self._baseline = ProcessTable(os.getppid()).started_by([os.getpid()])

    def watch(self, on_open: Callable[[str], None] = lambda _key: None) -> None:
        """Ignore the existing processes and install the audit hook.

        ``on_open`` gets the schedule key of a job that opens a file or socket. It shares the hook,
        because each one slows down every audited call.
        """
        self.ignore_existing()

        def hook(event: str, args: object) -> None:
            if event in _EVENTS and (job := current_context()) and job.run_id in self._active:
                self._threads.setdefault(job.run_id, set()).add(threading.get_native_id())
            elif event in _OPEN_EVENTS and (job := current_context()):
                on_open(job.schedule_key)

        sys.addaudithook(hook)

    def has_started_any(self, run_id: int) -> bool:
        """Return whether the run has started a process."""
        return run_id in self._threads

    def has_leftovers(self) -> bool:
        """Return whether a process that any job of this worker started is still alive."""
        # A leftover descends from a child of this worker, or from an orphan that the fork server
        # has adopted. A search takes milliseconds, so it is only repeated if those have changed.
        children = process_children(os.getpid()) if has_children() else []
        server = os.getppid()  # its main thread adopts the orphans
        roots = {*children, *thread_children(server, server)}
        if roots and roots == self._searched_roots and not self._baseline:
            return False
        found = bool(self._leftovers(set()))
        self._searched_roots = set() if found else roots
        return found

    def kill_leftovers(self, run_id: int) -> bool:
        """Kill the processes of a finished run; return whether there were any."""
        threads = self._threads.pop(run_id)
        return kill_all(lambda: self._leftovers(threads))

    def kill_if_last(self, run_id: int) -> bool:
        """Like ``kill_leftovers`` for runs that share threads, whose processes look alike."""
        self._threads[run_id].clear()
        return self.kill_leftovers(run_id)

    def _leftovers(self, threads: set[int]) -> set[int]:
        table, worker = ProcessTable(os.getppid()), os.getpid()
        if self._threads:
            # An orphan may belong to another run. It is killed when the last of them finishes.
            return table.descendants(
                pid for thread in threads for pid in thread_children(worker, thread)
            )
        return table.started_by([worker]) - self._baseline
