"""The node's record of a worker with several runs, of which one can block the others."""

from __future__ import annotations

import math
from typing import Any

from distcron_app.scheduler.workers.events import Broken, Fault
from distcron_app.scheduler.workers.node_side.handle import WorkerHandle

# A worker is blocked, and gets no runs, if it does not answer a probe within this time.
BLOCKED_SECONDS = 2.0


class SharedHandle(WorkerHandle):
    _FAULT: Fault = "worker_blocked"
    # How long a worker is blocked before all of its runs are reported as suspects. Healthy jobs
    # can hold the GIL for seconds, for example to parse a large document.
    _BLAME_SECONDS = 15.0

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._probed_at = math.inf
        self._blocked_at = math.inf
        # Set while the worker is blocked, once the cause is known.
        self.blockage: Broken | None = None

    def probe(self) -> Broken | None:
        """Send the worker a message to check that it responds, or follow up on the last one.

        Return a ``Broken`` event once it has been blocked for too long.
        """
        now = self._clock.monotonic()
        if self._probed_at == math.inf:
            if self.is_ready and self.running:
                self._probed_at = now
                self.connection.send("probe")
        elif not self.is_blocked and now - self._probed_at >= BLOCKED_SECONDS:
            self._mark_blocked()
        elif now - self._blocked_at >= self._BLAME_SECONDS:
            return self.blame(
                list(dict.fromkeys(run.schedule_key for run in self.running.values()))
            )
        return None

    def _mark_blocked(self) -> None:
        self.is_blocked, self._blocked_at = True, self._clock.monotonic()

    def blame(self, schedules: list[str]) -> Broken | None:
        """Record the keys of the schedules that may be blocking the worker.

        Return a ``Broken`` event the first time for each blockage, and None after that.
        """
        if self.blockage or not (self.is_blocked and schedules):
            return None
        self.blockage = Broken(self.pid, self._FAULT, tuple(schedules))
        return self.blockage

    def mark_turning(self) -> None:
        self._probed_at = self._blocked_at = math.inf
        self.is_blocked, self.blockage = False, None

    @property
    def suspect_jobs(self) -> set[str]:
        """Return the jobs that may be blocking the worker."""
        keys = self.blockage.schedules if self.blockage else None
        return {run.job for run in self.running.values() if not keys or run.schedule_key in keys}
