"""The fork server's record of the ``lock()`` leases that workers hold.

A killed worker's locks are released only if all of its work has stopped. A database server keeps
executing a statement after its client has died, so the worker must have cancelled its statements,
which it does only when the node stops its job. All other locks last for their TTL.

``locks.orphans`` writes the reports to a pipe, which it opens through /proc, so only on Linux.
Elsewhere, the server could not tell whether a job has left a process running.
"""

from __future__ import annotations

import collections
import contextlib
import json
import os
from collections.abc import Callable, Collection
from typing import Any

from distcron_app.scheduler.workers.processes import ProcessTable


class HeldLocks:
    def __init__(self) -> None:
        self._reports, self._write_end = os.pipe()
        os.set_blocking(self._reports, False)
        self._address = f"/proc/{os.getpid()}/fd/{self._write_end} {os.fstat(self._reports).st_ino}"
        # The locks that each live worker has reported, by its pid and then by owner token.
        self._held: dict[int, dict[str, dict[str, Any]]] = {}
        # The workers that have cancelled their statements.
        self._cancelled: set[int] = set()
        # The number of statements that each stopped worker has begun since, and not ended.
        self._statements = collections.Counter[int]()

    def fileno(self) -> int:
        return self._reports

    def connect_worker(self) -> None:
        """In a new worker, set DISTCRON_LOCK_PIPE to the address for its lock reports."""
        os.close(self._reports)
        os.close(self._write_end)
        os.environ["DISTCRON_LOCK_PIPE"] = f"{self._address} {os.getpid()}"

    def read_reports(self, workers: Collection[int]) -> None:
        # Each line is written atomically, and one read empties the pipe.
        with contextlib.suppress(BlockingIOError, ValueError):
            for line in os.read(self._reports, 1024 * 1024).splitlines():
                worker, subject, report = json.loads(line)
                if worker in workers:
                    self._note(worker, subject, report)

    def forget_if_programs_are_connected(self, worker: int) -> None:
        """Let a worker's locks expire if a process that it has started has a socket.

        That may be a database connection, whose statement will outlive the process. Call this
        before the worker's processes are signalled.
        """
        if self._held.get(worker):
            programs = ProcessTable(os.getpid()).started_by([worker])
            if any(map(_may_have_socket, programs)):
                del self._held[worker]

    def take(self, worker: int, has_survivors: Callable[[int], bool]) -> list[Any]:
        """Forget an exited worker, and return its locks if it is safe to release them.

        ``has_survivors`` gets the worker's pid, and says whether any of its processes is alive.
        """
        reports = list(self._held.pop(worker, {}).values())
        has_stopped = self._statements.pop(worker, 0) == 0 and worker in self._cancelled
        self._cancelled.discard(worker)
        return reports if reports and has_stopped and not has_survivors(worker) else []

    def _note(self, worker: int, subject: str, report: dict[str, Any] | None) -> None:
        """Record a report, whose ``subject`` is an owner token or a ``StatementEvent``."""
        if report is not None:
            self._held.setdefault(worker, {})[subject] = report
        elif subject == "cancelled":
            self._cancelled.add(worker)
        elif subject in ("began", "ended"):
            self._statements[worker] += 1 if subject == "began" else -1
        else:
            self._held.get(worker, {}).pop(subject, None)


def _may_have_socket(pid: int) -> bool:
    try:
        with os.scandir(f"/proc/{pid}/fd") as entries:
            # The standard streams can be sockets to the service manager's log.
            paths = [entry.path for entry in entries if int(entry.name) > 2]
        return any(os.readlink(path).startswith("socket:") for path in paths)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
