"""Enforce timeouts and stop requests: cancel the job, then send SIGTERM, then SIGKILL.

The node enforces them, because a job that holds the GIL would delay enforcement in the worker.
"""

from __future__ import annotations

import math
import signal
from collections.abc import Callable
from typing import Literal

from distcron_app.clock import Clock
from distcron_app.jobs.context import TIMEOUT
from distcron_app.platforms import SIGKILL
from distcron_app.scheduler.workers.events import OverLimit, Stuck, WorkerEvent
from distcron_app.scheduler.workers.node_side.handle import StopRequest, WorkerHandle
from distcron_app.scheduler.workers.node_side.shared_handle import LoopHandle

# The delay of a signal to a worker whose pid the fork server has not reported yet.
_PID_WAIT_SECONDS = 0.05
# How often to check whether a worker with a stuck job can be killed.
_EVICT_SECONDS = 0.5
# Time for a worker to flush its buffers if its job was stopped or the node shuts down.
FLUSH_SECONDS = 3.0
# The steps in stopping a job. "limit" asks it to stop at its timeout. "terminate" and "kill" send
# SIGTERM and SIGKILL to its process. "interrupt" and "evict" replace those two in a worker with
# several runs, and spare the other runs.
Step = Literal["limit", "terminate", "kill", "interrupt", "evict"]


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
        self._deadlines = Deadlines()

    @property
    def wait_seconds(self) -> float:
        """Return the time until ``enforce`` has something to do, or infinity."""
        return self._deadlines.seconds_left(self._clock.monotonic())

    def start_timeout(self, worker: WorkerHandle, run_id: int, started_at: float) -> None:
        """Count a run's timeout from the monotonic time at which its worker started the job."""
        seconds = worker.running[run_id].timeout_seconds or 0.0
        self._deadlines.put(run_id, "limit", started_at + seconds)

    def clear(self, run_id: int) -> None:
        self._deadlines.drop(run_id)

    def kill_after(self, run_id: int, seconds: float) -> None:
        self._deadlines.put(run_id, "kill", self._clock.monotonic() + seconds)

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
        if isinstance(worker, LoopHandle):
            self._stop_on_loop(worker, run_id, StopRequest(reason, cause), within)
            return
        worker_was_stopping = worker.stop is not None
        worker.mark_stopping(reason, cause)
        now = self._clock.monotonic()
        (assignment,) = worker.running.values()
        if within is not None:
            self._deadlines.put(assignment.run_id, "terminate", now + within / 2)
        elif not worker_was_stopping:
            grace = assignment.kill_grace_seconds
            self._deadlines.put(assignment.run_id, "terminate", now + grace / 2)
            self._deadlines.put(assignment.run_id, "kill", now + grace)

    def force(self, worker: WorkerHandle, run_id: int, request: StopRequest) -> None:
        """Stop a job in a thread by killing its worker, once the worker's other runs have ended.

        The caller must have retired the worker, so that it gets no new runs.
        """
        worker.stops[run_id] = request
        self._deadlines.put(run_id, "evict", self._clock.monotonic())

    def enforce(self) -> list[WorkerEvent]:
        """Carry out the steps that are due."""
        events: list[WorkerEvent] = []
        for run_id, step in self._deadlines.take(self._clock.monotonic()):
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
            self._deadlines.put(run_id, step, self._clock.monotonic() + _PID_WAIT_SECONDS)
        elif step == "interrupt":
            worker.connection.send("interrupt", [run_id])
        elif step == "evict" and isinstance(worker, LoopHandle):
            return self._evict(worker, run_id)
        elif step == "evict":
            self._evict_thread(worker, run_id)
        elif step == "terminate":
            self._send_signal(worker.pid, signal.SIGTERM)
        else:
            worker.mark_killed()
            self._send_signal(worker.pid, SIGKILL)
            if worker.stop and worker.stop.reason == TIMEOUT and worker.outcome is None:
                return [Stuck(run_id, is_replaced=True)]
        return []

    def _stop_on_loop(
        self, worker: LoopHandle, run_id: int, request: StopRequest, within: float | None
    ) -> None:
        now, grace = self._clock.monotonic(), worker.running[run_id].kill_grace_seconds
        if within is not None:
            self._deadlines.put(run_id, "interrupt", now + within / 2)
        elif run_id not in worker.stops:
            worker.stops[run_id] = request
            self._deadlines.put(run_id, "interrupt", now + grace / 2)
            self._deadlines.put(run_id, "evict", now + max(grace, _EVICT_SECONDS))

    def _evict_thread(self, worker: WorkerHandle, run_id: int) -> None:
        if worker.spared_runs:
            self._deadlines.put(run_id, "evict", self._clock.monotonic() + _EVICT_SECONDS)
        else:
            self._abort(worker, run_id)

    def _abort(self, worker: WorkerHandle, run_id: int) -> None:
        """Kill a worker once it has flushed its buffers and cancelled its SQL statements."""
        worker.mark_killed()
        worker.connection.send("abort")
        self.kill_after(run_id, FLUSH_SECONDS)

    def _evict(self, worker: LoopHandle, run_id: int) -> list[WorkerEvent]:
        """Keep interrupting a stuck job, and kill its worker once that harms no other run."""
        is_new = worker.mark_stuck(run_id)
        if worker.should_be_killed:
            self._abort(worker, run_id)
        else:
            worker.connection.send("interrupt", [run_id])
            self._deadlines.put(run_id, "evict", self._clock.monotonic() + _EVICT_SECONDS)
        is_timeout = worker.stops[run_id].reason == TIMEOUT
        return [Stuck(run_id, is_replaced=True)] if is_new and is_timeout else []


class Deadlines:
    """Deadlines in monotonic seconds. There are few of them, so they are searched linearly.

    >>> deadlines = Deadlines()
    >>> deadlines.put(7, "limit", 100.0)
    >>> deadlines.seconds_left(98.5)
    1.5
    >>> deadlines.take(100.0)
    [(7, 'limit')]
    >>> deadlines.take(100.0)
    []
    """

    def __init__(self) -> None:
        self._at: dict[int, dict[Step, float]] = {}

    def put(self, run_id: int, step: Step, at: float) -> None:
        """Schedule a step, replacing its previous deadline."""
        self._at.setdefault(run_id, {})[step] = at

    def drop(self, run_id: int) -> None:
        self._at.pop(run_id, None)

    def seconds_left(self, now: float) -> float:
        """Return the time until the next step, or infinity if there is none."""
        first = min((at for steps in self._at.values() for at in steps.values()), default=math.inf)
        return max(0.0, first - now)

    def take(self, now: float) -> list[tuple[int, Step]]:
        """Remove and return the steps that are due, earliest first."""
        due = sorted(
            (at, run_id, step)
            for run_id, steps in self._at.items()
            for step, at in steps.items()
            if at <= now
        )
        for _at, run_id, step in due:
            del self._at[run_id][step]
            if not self._at[run_id]:
                del self._at[run_id]
        return [(run_id, step) for _at, run_id, step in due]
