"""Enforce timeouts and stop requests: cancel the job, then send SIGTERM, then SIGKILL.

The node enforces them, because a job that holds the GIL would delay enforcement in the worker.
"""

import math
import signal
from collections.abc import Callable
from typing import Literal

from distcron_app.clock import Clock
from distcron_app.jobs.context import TIMEOUT
from distcron_app.platforms import SIGKILL
from distcron_app.workers.events import OverLimit, Stuck, WorkerEvent
from distcron_app.workers.node_side.handle import LoopHandle, StopRequest, WorkerHandle

# The delay of a signal to a worker whose pid the fork server has not reported yet.
_PID_WAIT_SECONDS = 0.05
# How often to check whether a worker with a stuck job can be killed.
_EVICT_SECONDS = 0.5
# Time for a worker to flush its buffers if its job was stopped or the node shuts down.
FLUSH_SECONDS = 3.0
# The steps in stopping a job. "limit" asks it to stop at its timeout. "terminate" and "kill" send
# SIGTERM and SIGKILL to its process. "interrupt" and "evict" replace those two in a worker with
# several runs, and spare the other runs.
type Step = Literal["limit", "terminate", "kill", "interrupt", "evict"]


class TimeoutEnforcer:
    """Stops jobs in steps, at their timeout or after a stop request.

    ``find_worker`` returns the worker of a run; ``send_signal`` takes a pid and a signal.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        find_worker: Callable[[int], WorkerHandle | None],
        send_signal: Callable[[int, int], None],
    ) -> None:
        self._clock = clock
        self._find_worker = find_worker
        self._send_signal = send_signal
        self.terminated_count = 0
        # The monotonic time of each step, by run id. There are few, so they are searched linearly.
        self._deadlines: dict[int, dict[Step, float]] = {}

    @property
    def wait_seconds(self) -> float:
        """Return the time until ``enforce`` has something to do, or infinity."""
        times = (at for steps in self._deadlines.values() for at in steps.values())
        return max(0.0, min(times, default=math.inf) - self._clock.monotonic())

    def start_timeout(self, worker: WorkerHandle, run_id: int, started_at: float) -> None:
        """Count a run's timeout from the monotonic time at which its worker started the job."""
        seconds = worker.running[run_id].timeout_seconds or 0.0
        self._deadlines.setdefault(run_id, {})["limit"] = started_at + seconds

    def clear(self, run_id: int) -> None:
        self._deadlines.pop(run_id, None)

    def plan(self, run_id: int, step: Step, seconds: float) -> None:
        """Schedule a step after ``seconds``, replacing its previous deadline."""
        self._deadlines.setdefault(run_id, {})[step] = self._clock.monotonic() + seconds

    def stop(
        self,
        worker: WorkerHandle,
        run_id: int,
        reason: str,
        cause: str,
        *,
        within: float | None = None,
    ) -> None:
        """Schedule the steps that force a job to stop.

        With ``within``, no kill is scheduled, because the caller kills the pool after that many
        seconds.
        """
        grace = worker.running[run_id].kill_grace_seconds
        steps: tuple[Step, Step]
        if isinstance(worker, LoopHandle):
            steps, is_new = ("interrupt", "evict"), run_id not in worker.stops
            if within is None:
                worker.stops.setdefault(run_id, StopRequest(reason, cause))
        else:
            steps, is_new = ("terminate", "kill"), worker.stop is None
            worker.mark_stopping(reason, cause)
        if within is not None:
            self.plan(run_id, steps[0], within / 2)
        elif is_new:
            self.plan(run_id, steps[0], grace / 2)
            self.plan(run_id, steps[1], max(grace, _EVICT_SECONDS) if "evict" in steps else grace)

    def force(self, worker: WorkerHandle, run_id: int, request: StopRequest) -> None:
        """Stop a job in a thread by killing its worker, once the worker's other runs have ended.

        The caller must have retired the worker, so that it gets no new runs.
        """
        worker.stops[run_id] = request
        self.plan(run_id, "evict", 0.0)

    def hasten(self, run_id: int) -> None:
        """End the grace period of a job that has its process to itself and was asked to stop."""
        steps, now = self._deadlines.get(run_id, {}), self._clock.monotonic()
        if "terminate" in steps:
            steps["terminate"] = now
        if "kill" in steps:
            steps["kill"] = min(steps["kill"], now + FLUSH_SECONDS)

    def enforce(self) -> list[WorkerEvent]:
        """Carry out the steps that are due, earliest first."""
        now, deadlines = self._clock.monotonic(), self._deadlines.items()
        due = [(at, pk, step) for pk, steps in deadlines for step, at in steps.items() if at <= now]
        events: list[WorkerEvent] = []
        for _at, run_id, step in sorted(due):
            del self._deadlines[run_id][step]
            if worker := self._find_worker(run_id):
                events += self.apply(worker, run_id, step)
        return events

    def apply(self, worker: WorkerHandle, run_id: int, step: Step) -> list[WorkerEvent]:
        """Carry out one step now."""
        if step == "limit":
            cause = worker.running[run_id].timeout_cause
            worker.cancel({run_id: cause}, TIMEOUT)
            self.stop(worker, run_id, TIMEOUT, cause)
            return [OverLimit(run_id, cause)]
        if not worker.pid:
            self.plan(run_id, step, _PID_WAIT_SECONDS)
        elif step == "interrupt":
            worker.connection.send("interrupt", [run_id])
        elif step == "evict" and isinstance(worker, LoopHandle):
            return self._evict(worker, run_id)
        elif step == "evict" and worker.spared_runs:
            self.plan(run_id, "evict", _EVICT_SECONDS)
        elif step == "evict":
            self._abort(worker, run_id)
        elif step == "terminate":
            self.terminated_count += 1
            self._send_signal(worker.pid, signal.SIGTERM)
        else:
            worker.mark_killed()
            self._send_signal(worker.pid, SIGKILL)
            if worker.stop and worker.stop.reason == TIMEOUT and worker.outcome is None:
                return [Stuck(run_id)]
        return []

    def _abort(self, worker: WorkerHandle, run_id: int) -> None:
        """Kill a worker once it has flushed its buffers and cancelled its SQL statements."""
        worker.mark_killed()
        worker.connection.send("abort")
        self.plan(run_id, "kill", FLUSH_SECONDS)

    def _evict(self, worker: LoopHandle, run_id: int) -> list[WorkerEvent]:
        """Keep interrupting a stuck job, and kill its worker once that harms no other run."""
        is_new = worker.mark_stuck(run_id)
        if worker.should_be_killed:
            self._abort(worker, run_id)
        else:
            worker.connection.send("interrupt", [run_id])
            self.plan(run_id, "evict", _EVICT_SECONDS)
        is_timeout = worker.stops[run_id].reason == TIMEOUT
        return [Stuck(run_id)] if is_new and is_timeout else []
