"""The fork server's record of the detached processes that it must not kill.

A process that has left its worker's POSIX session, such as a daemon, may outlive a successful run.
When such a run ends, the worker writes a line to a pipe: its own pid and the session ids of those
processes. The server reads the pipe before each kill, so it knows what to spare even if the worker
exits right after its report.
"""

import contextlib
import os
from collections.abc import Collection

from distcron_app.workers.processes import ProcessTable, session_of

_PIPE_VARIABLE = "DISTCRON_SPARE_PIPE"
# The most sessions in one report, which keeps the line within the size that a pipe writes
# atomically. The fork server finds any further sessions itself.
_MAX_SESSIONS = 50


class SparedProcesses:
    """Tracks, in the fork server, the detached processes that must not be killed."""

    def __init__(self) -> None:
        self._reports, self._write_end = os.pipe()
        os.set_blocking(self._reports, False)
        self._sessions: set[int] = set()
        # _reporters has the pids of the live workers that have reported detached processes. When
        # one exits cleanly, its pid moves to _marks. A worker's descendants inherit its pid in
        # DISTCRON_WORKER_PID, so _marks also identifies and spares those that daemonize into a new
        # session after the report.
        self._reporters: set[int] = set()
        self._marks: set[int] = set()
        self._was_unused = False
        # The sessions that each live worker's reports have spared.
        self._sessions_of: dict[int, set[int]] = {}

    def fileno(self) -> int:
        return self._reports

    def connect_worker(self) -> None:
        """In a new worker, keep the pipe for ``SpareRequests``, also across ``exec``."""
        os.close(self._reports)
        os.set_inheritable(self._write_end, True)
        os.environ[_PIPE_VARIABLE] = str(self._write_end)

    def read_reports(self, workers: Collection[int]) -> None:
        """Read the workers' reports, and spare the sessions of their detached processes.

        Orphans that belong to no other live worker are spared too. ``workers`` are the live pids.
        """
        try:
            lines = os.read(self._reports, 65536).splitlines()
        except BlockingIOError:
            return
        others, self._was_unused = set(workers), False
        for worker, *sessions in (map(int, line.split()) for line in lines):
            others.discard(worker)
            # Trust the reported sessions too, because the search below can miss the children of a
            # worker that exits meanwhile.
            self._sessions.update(sessions)
            self._sessions_of.setdefault(worker, set()).update(sessions)
            if sessions:
                self._reporters.add(worker)
        table = ProcessTable(os.getpid(), skip=others)
        attached = {os.getpid(), *workers}
        candidates = table.descendants([os.getpid()]) - table.started_by(others)
        found = set(map(session_of, candidates)) - attached - {0}
        for worker in set(workers) - others:
            self._sessions_of[worker] |= found - self._sessions
        self._sessions |= found

    def take_sessions(self, worker: int) -> set[int]:
        """Forget an exited worker, and return the sessions that were spared for its runs.

        If the worker executed several runs at once, a spared session may belong to a run that had
        not ended. The caller therefore does not release the worker's locks while these sessions
        have processes.
        """
        return self._sessions_of.pop(worker, set())

    def note_start(self, worker: int) -> None:
        """Forget the records of any earlier process that had this new worker's pid."""
        self._sessions.discard(worker)
        self._marks.discard(worker)

    def note_exit(self, worker: int, exit_code: int) -> None:
        if worker in self._reporters and exit_code == 0:
            self._marks.add(worker)
        self._reporters.discard(worker)

    def among(self, table: ProcessTable) -> set[int]:
        """Return the processes in ``table`` that must not be killed.

        The records are cleared once they no longer match any process.
        """
        members = table.in_sessions(self._sessions)
        spared = table.descendants(members) | table.started_by(self._marks)
        spared -= table.in_sessions(self._marks)
        # Keep the records while a reporting worker is alive. Its subtree is not in the table, but
        # may contain spared processes.
        is_unused = not spared and not self._reporters
        # Clear the records only after two empty searches in a row, because one search can miss a
        # process whose parent is exiting.
        if is_unused and self._was_unused:
            self._sessions.clear()
            self._marks.clear()
        self._was_unused = is_unused
        return spared


class SpareRequests:
    """Reports a worker's detached processes. A no-op on Windows, which has no fork server."""

    def __init__(self) -> None:
        self._pipe = int(os.environ.pop(_PIPE_VARIABLE, -1))
        if self._pipe >= 0:
            os.set_inheritable(self._pipe, False)

    def send(self, sessions: Collection[int]) -> None:
        numbers = [os.getpid(), *list(sessions)[:_MAX_SESSIONS]]
        with contextlib.suppress(OSError):
            os.write(self._pipe, f"{' '.join(map(str, numbers))}\n".encode())
