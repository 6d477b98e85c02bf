"""Find the processes that a job leaves behind, and kill or spare them.

The search takes milliseconds. In a worker with several slots, an audit hook therefore notices which
runs have started a process.
"""

import os
import signal
import sys
import threading
from collections.abc import Collection, Container

from distcron_app.clock import Clock
from distcron_app.jobs.context import current_context
from distcron_app.jobs.leftovers import DETACH_SECONDS, kill_note
from distcron_app.jobs.threads import PROCESS_EVENTS
from distcron_app.workers.attempts.runner import Outcome
from distcron_app.workers.fork_server.detached_processes import SpareRequests
from distcron_app.workers.output.capture import clean_text
from distcron_app.workers.processes import (
    ProcessTable,
    has_children,
    kill_named,
    process_children,
    session_of,
    thread_children,
)


class ChildTracker:
    """Tracks which of a worker's ``active`` runs have started processes."""

    def __init__(self, active: Container[int]) -> None:
        self._active = active
        # For each run, the threads that started processes.
        self._threads: dict[int, set[int]] = {}
        self._baseline: set[int] = set()
        self._searched_roots: set[int] = set()
        self._spared_sessions: set[int] = set()
        self._spare = SpareRequests()

    def ignore_existing(self) -> None:
        """Exempt the processes that the project started on import. Call it before the first job."""
        self._baseline = ProcessTable(os.getppid()).started_by([os.getpid()])

    def watch(self) -> None:
        """Ignore the existing processes and install the audit hook."""
        self.ignore_existing()

        def hook(event: str, args: object) -> None:
            if (
                event in PROCESS_EVENTS
                and (job := current_context())
                and job.run_id in self._active
            ):
                self._threads.setdefault(job.run_id, set()).add(threading.get_native_id())

        sys.addaudithook(hook)

    def has_started_any(self, run_id: int) -> bool:
        """Return whether the run has started a process."""
        return run_id in self._threads

    def may_have_leftovers(self) -> bool:
        """Return False if no job can have left a process behind since the last search.

        This check is cheap, whereas a search takes milliseconds.
        """
        import resource  # Imported here, because Windows has no resource module.

        if not has_children() and not resource.getrusage(resource.RUSAGE_CHILDREN).ru_minflt:
            # The worker has no children and has never reaped one, so it has started none. The
            # exception is an ignored SIGCHLD, with which the kernel reaps them unrecorded.
            return signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN
        roots = self._roots()
        return not roots or roots != self._searched_roots or bool(self._baseline)

    def has_leftovers(self) -> bool:
        """Return whether a process that any job of this worker started is still alive."""
        roots = self._roots()
        found = bool(self._spared_sessions or self._leftovers(set())[1])
        self._searched_roots = set() if found else roots
        return found

    def spare_detached(self) -> bool:
        """After a success, exempt the detached processes from kills; return whether there are any.

        It waits up to ``DETACH_SECONDS`` for processes that are still starting, as after
        ``setsid program &``.
        """
        clock, worker = Clock(), os.getpid()
        deadline = clock.monotonic() + DETACH_SECONDS
        while True:
            table = ProcessTable(os.getppid())
            attached = table.in_sessions([worker]) - {worker} - self._baseline
            if not table.is_busy(attached) or clock.monotonic() >= deadline:
                break
            clock.wait(threading.Event(), 0.005)
        detached = table.started_by([worker]) - attached - self._baseline
        self._spared_sessions |= set(map(session_of, detached)) - {0, worker}
        self._spare.send(self._spared_sessions)
        return bool(detached)

    def end_run(self, outcome: Outcome, *, shares_threads: bool = False) -> tuple[Outcome, bool]:
        """Kill the processes of a finished run; return its outcome and whether it left any.

        If runs share threads, their processes cannot be told apart, so the last run to end kills
        them all.
        """
        threads = self._threads.pop(outcome.run_id)
        has_spared = outcome.state == "succeeded" and self.spare_detached()
        killed = kill_named(lambda: self._leftovers(set() if shares_threads else threads))
        return with_kill_note(outcome, killed or ()), has_spared or killed is not None

    def _roots(self) -> set[int]:
        # A leftover descends from a child of this worker, or from an orphan that the fork server
        # has adopted.
        children = process_children(os.getpid()) if has_children() else []
        server = os.getppid()  # Orphans become children of the fork server's main thread.
        return {*children, *thread_children(server, server)}

    def _leftovers(self, threads: set[int]) -> tuple[ProcessTable, set[int]]:
        table, worker = ProcessTable(os.getppid()), os.getpid()
        if self._threads:
            # Other runs of this worker have started processes too, so kill only the descendants of
            # this run's threads. An orphan may belong to any of the runs, so it is killed when the
            # last of them finishes.
            found = table.descendants(
                pid for thread in threads for pid in thread_children(worker, thread)
            )
        else:
            found = table.started_by([worker]) - self._baseline
        return table, found - table.descendants(table.in_sessions(self._spared_sessions))


def with_kill_note(outcome: Outcome, names: Collection[str]) -> Outcome:
    """Add a line about the killed programs, if there are any, to the run's output."""
    if not names:
        return outcome
    separator = "\n" if outcome.output and not outcome.output.endswith("\n") else ""
    return outcome._replace(output=f"{outcome.output}{separator}{clean_text(kill_note(names))}")
