"""The node's record of a worker with several runs, of which one can block the others."""

from __future__ import annotations

import math
from typing import Any

from distcron_app.scheduler.workers.events import Broken, Died, Fault, WorkerEvent
from distcron_app.scheduler.workers.node_side.handle import WorkerHandle

# A worker is blocked, and gets no runs, if it does not answer a probe within this time.
BLOCKED_SECONDS = 2.0
# A worker with a stuck job is killed despite its other runs if it is unresponsive for this long.
UNRESPONSIVE_SECONDS = 30.0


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


class LoopHandle(SharedHandle):
    _FAULT = "loop_blocked"
    # The worker has this long to name the blocking job, which it cannot if that job holds the GIL.
    _BLAME_SECONDS = 1.0

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Runs that are still executing after their grace period.
        self._stuck: set[int] = set()
        self._answer_by = math.inf

    def _mark_blocked(self) -> None:
        """Ask the worker to name the blocking job, and to return the runs that wait behind it."""
        super()._mark_blocked()
        self.connection.send_all([("blame", []), ("return", [])])

    def release(self, run_id: int) -> None:
        super().release(run_id)
        self.mark_job_ended(run_id)

    def mark_job_ended(self, run_id: int) -> None:
        self.stops.pop(run_id, None)
        self._stuck.discard(run_id)

    def mark_stuck(self, run_id: int) -> bool:
        """Record that a job has outlasted its grace period; return True the first time for it.

        The worker gets no more runs, and is pinged to check that it still responds.
        """
        is_new = run_id not in self._stuck
        self._stuck.add(run_id)
        self.retire()
        if self._answer_by == math.inf:
            self._answer_by = self._clock.monotonic() + UNRESPONSIVE_SECONDS
            self.connection.send("ping")
        return is_new

    def mark_responsive(self) -> None:
        self._answer_by = math.inf

    @property
    def should_be_killed(self) -> bool:
        """Return True if all of the worker's runs are stuck, or it has stopped responding."""
        return len(self._stuck) == len(self.running) or self._clock.monotonic() > self._answer_by

    def exit_events(self, exit_code: int) -> list[WorkerEvent]:
        if self.stop is not None or self._killed_at is None:
            return super().exit_events(exit_code)
        events = super().exit_events(exit_code) if self.stops else []
        if others := tuple(self.spared_runs):
            cause = "worker process killed because a job blocked its event loop"
            events.append(Died(others, cause, is_crash=False))
        return events
