"""The node's record of a loop worker, in which each run is stopped separately."""

from __future__ import annotations

import math
from typing import Any

from distcron_app.scheduler.workers.events import Died, WorkerEvent
from distcron_app.scheduler.workers.node_side.shared_handle import SharedHandle

# A worker with a stuck job is killed despite its other runs if it is unresponsive for this long.
UNRESPONSIVE_SECONDS = 30.0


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
