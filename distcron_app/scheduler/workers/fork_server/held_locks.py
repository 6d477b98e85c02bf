"""The fork server's record of the ``lock()`` leases that workers and their processes hold.

``locks.orphans`` writes the reports to a pipe, which it opens through /proc, so only on Linux.
Elsewhere, the server could not tell whether a job has left a process running.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable, Collection
from typing import Any


class HeldLocks:
    def __init__(self) -> None:
        self._reports, self._write_end = os.pipe()
        os.set_blocking(self._reports, False)
        self._address = f"/proc/{os.getpid()}/fd/{self._write_end} {os.fstat(self._reports).st_ino}"
        # The locks that each live worker has reported, by its pid and then by owner token.
        self._held: dict[int, dict[str, dict[str, Any]]] = {}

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
                worker, token, report = json.loads(line)
                if report is None:
                    self._held.get(worker, {}).pop(token, None)
                elif worker in workers:
                    self._held.setdefault(worker, {})[token] = report

    def take(self, worker: int, has_survivors: Callable[[int, set[int]], bool]) -> list[Any]:
        """Forget an exited worker, and return its locks if it is safe to release them.

        ``has_survivors`` gets the worker's pid and the pids that held the locks. If it returns
        True, a process may still rely on the locks, so none is returned.
        """
        reports = list(self._held.pop(worker, {}).values())
        return (
            [] if reports and has_survivors(worker, {each["pid"] for each in reports}) else reports
        )
