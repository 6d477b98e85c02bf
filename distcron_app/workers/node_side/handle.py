"""The node's records of its worker processes, and the outcome of the runs that die with one."""

import dataclasses
import itertools
import math
import selectors
import signal
import socket
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.errors import RunStopped, RunTimedOut
from distcron_app.jobs.context import LEASE_LOST, SHUTDOWN, TIMEOUT, WORKER_DIED
from distcron_app.jobs.workloads import Workload
from distcron_app.platforms import IS_POSIX, SIGKILL, native
from distcron_app.workers.attempts.error_text import with_statement_hint
from distcron_app.workers.attempts.memory import resident_mb
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.events import Broken, Died, Ended, Fault, Growing, WorkerEvent
from distcron_app.workers.fork_server.server import WorkerKind
from distcron_app.workers.ipc import WorkerConnection
from distcron_app.workers.job_side.children import with_kill_note
from distcron_app.workers.wire import assignment_commands

# Time for a worker to flush its buffers and exit, before it is killed.
EXIT_SECONDS = 30.0
# Time for a shared worker to take the runs that it was sent.
TAKE_SECONDS = 2.0
_NODE_STOPS = (SHUTDOWN, LEASE_LOST)
# A worker counts as growing if it has gained GROWTH_MB, of which FURTHER_MB lie outside its two
# largest steps. Those two are ignored because a job that loads a large model causes them: one while
# it runs, and one when it ends.
_GROWTH_MB = 500
_FURTHER_MB = 150
_STEP_MB = 25
# Measure less often outside Linux, where each measurement starts a program.
SAMPLE_SECONDS = 0.25 if sys.platform == "linux" else 10.0
# Besides the job with the largest share of the growth, the warning names those whose share exceeds
# this fraction.
_NAMED_SHARE = 0.2

# A worker is blocked, and gets no runs, if it does not answer a probe within this time.
BLOCKED_SECONDS = 2.0
# A worker with a stuck job is killed despite its other runs if it is unresponsive for this long.
UNRESPONSIVE_SECONDS = 30.0


@dataclasses.dataclass(frozen=True, slots=True)
class StopRequest:
    """The reason and monotonic time of a request to stop a job."""

    reason: str
    cause: str
    requested_at: float = 0.0

    @property
    def state(self) -> Literal["failed", "cancelled"]:
        return "failed" if self.reason == TIMEOUT else "cancelled"

    def outcome(self, assignment: Assignment, how: str) -> Outcome:
        """Return the outcome of a stopped run whose job cannot report it."""
        error_class = RunTimedOut if self.reason == TIMEOUT else RunStopped
        error = error_class(_("Run %d") % assignment.run_id, f"{self.cause}; {how}")
        return Outcome(
            run_id=assignment.run_id,
            fencing_token=assignment.fencing_token,
            state=self.state,
            reason=self.reason,
            error=f"{error_class.__name__}: {error}"[:500],
        )


class WorkerHandle:
    """One worker as the node sees it. All times are monotonic."""

    def __init__(
        self,
        kind: WorkerKind,
        sock: socket.socket,
        *,
        selector: selectors.BaseSelector,
        clock: Clock,
        ready_by: float,
        workload: Workload,
    ) -> None:
        self.kind = kind
        # The workload of the worker's runs. It can change while the worker is idle.
        self.workload = workload
        self.connection = WorkerConnection(sock, selector, self)
        self._clock = clock
        self._ready_by = ready_by
        self._exit_by: float | None = None
        self._killed_at: float | None = None
        # 0 until the fork server has reported it.
        self.pid = 0
        self.running: dict[int, Assignment] = {}
        # The runs that were sent to the worker, and that no thread has reported taking.
        self.untaken: set[int] = set()
        # A shared worker declines the runs that it has not taken by this time.
        self.take_by = 0.0
        self.take_seconds = TAKE_SECONDS
        self.run_count = 0
        # When a run last ended here, or the worker last became busy or ready.
        self.quiet_since = 0.0
        # Whether the worker has loaded the project, and since when.
        self.is_ready = False
        self.ready_at = math.inf
        # Whether the worker has not answered a probe in time.
        self.is_blocked = False
        self.is_retired = False
        self.stop: StopRequest | None = None
        # For a worker that executes several runs: the stop requests, by run id, that may be
        # enforced by killing the whole worker.
        self.stops: dict[int, StopRequest] = {}
        # The run's outcome, held back until the process and its children have exited.
        self.outcome: Outcome | None = None
        # The names of the programs that the fork server killed after the worker's exit.
        self.killed_programs: list[str] = []
        # Whether the worker has begun to cancel its SQL statements, and has not succeeded.
        self.is_cancelling = False
        # The end of the worker's standard error, if the fork server keeps it.
        self.stderr = ""
        self.growth: GrowthMonitor | None = None

    @property
    def has_one_slot(self) -> bool:
        return self.kind == "dedicated"

    def mark_spawned(self, pid: int) -> None:
        self.pid = pid
        self._watch_growth()

    def mark_ready(self) -> None:
        self.is_ready, self.ready_at = True, self._clock.monotonic()
        self._watch_growth()
        if not self.running:
            self.quiet_since = self._clock.monotonic()

    def _watch_growth(self) -> None:
        # Wait for both the pid and "ready", which arrive in either order.
        if self.pid and self.is_ready:
            self.growth = GrowthMonitor(self.pid)

    def mark_stopping(self, reason: str, cause: str) -> None:
        """Record a stop request. The first one is kept."""
        self.stop = self.stop or StopRequest(reason, cause, self._clock.monotonic())

    def mark_killed(self) -> None:
        self._killed_at = self._clock.monotonic()

    @property
    def is_hung(self) -> bool:
        """Return True if the worker is taking too long to start or to exit."""
        deadline = self._exit_by if self.is_ready else self._ready_by
        return deadline is not None and self._clock.monotonic() > deadline

    @property
    def spared_runs(self) -> list[int]:
        """Return the runs that must end before the worker is killed for a stuck job."""
        return sorted(self.running.keys() - self.stops.keys())

    def assign(self, assignment: Assignment) -> None:
        if not self.running:
            self.quiet_since = self._clock.monotonic()
        self.running[assignment.run_id] = assignment
        self.run_count += 1

    def send_runs(self, batch: Sequence[Assignment]) -> None:
        self.take_by = self._clock.monotonic() + self.take_seconds
        # On Windows, the death of a worker can drop its last reports, so every run may have begun.
        if IS_POSIX:
            self.untaken.update([each.run_id for each in batch])
        deadline = [("take_by", [self.take_by])] if self.kind == "shared" else []
        self.connection.send_all([*deadline, *assignment_commands(batch)])

    @property
    def returnable_runs(self) -> list[int]:
        """Return the untaken runs, except those that a cancellation or a timeout is ending."""
        stops = {pk: self.stops.get(pk, self.stop) for pk in self.running if pk in self.untaken}
        return [pk for pk, stop in stops.items() if not stop or stop.reason in _NODE_STOPS]

    def release(self, run_id: int) -> None:
        self.running.pop(run_id, None)
        self.untaken.discard(run_id)
        self.stops.pop(run_id, None)
        self.quiet_since = self._clock.monotonic()
        if self.is_retired:
            self.retire()

    def cancel(self, causes: Mapping[int, str], reason: str) -> None:
        self.connection.send("cancel", [[pk, cause, reason] for pk, cause in causes.items()])

    def retire(self) -> None:
        """Give the worker no more runs, and ask it to exit once its jobs have finished."""
        self.is_retired = True
        if self._exit_by is None and (self.outcome or not self.running):
            self._exit_by = self._clock.monotonic() + EXIT_SECONDS
            self.connection.send("stop")

    def abandon(self) -> None:
        """Retire a worker without runs. If it is still loading, it counts as hung and is killed."""
        self._ready_by = -math.inf
        self.retire()

    def retire_with(self, outcome: Outcome) -> None:
        """Ask the worker to exit, and hold back its outcome until then."""
        if self.stop is not None and outcome.reason == WORKER_DIED:
            # The stop signal reached the worker before the cancel command that explains it, so
            # report the stop request instead of a crash.
            outcome = outcome._replace(state=self.stop.state, reason=self.stop.reason)
        self.outcome = outcome
        self.retire()

    def ended(self, outcome: Outcome) -> Ended:
        """Return the ``Ended`` event for an outcome.

        Call it before ``release()``, which resets the time from which the run's duration is
        measured.
        """
        if self.is_cancelling:
            outcome = outcome._replace(error=with_statement_hint(outcome.error))
        if not self.has_one_slot:
            return Ended(outcome)
        outcome = with_kill_note(outcome, self.killed_programs)
        return Ended(outcome, self._clock.monotonic() - self.quiet_since)

    def shutdown_events(self) -> list[WorkerEvent]:
        """Return the events for the runs of a process that died of the node's stop signal."""
        stop = StopRequest(SHUTDOWN, "the node is stopping")
        return [
            self.ended(stop.outcome(run, "stopped by SIGTERM")) for run in self.running.values()
        ]

    def exit_events(self, exit_code: int) -> list[WorkerEvent]:
        """Return the events for the runs that were unreported when the process exited."""
        if not self.running:
            return []
        if self.outcome:
            return [self.ended(self.outcome)]
        if self.stop is None and self.stops and self._killed_at is not None:
            return [
                self.ended(stop.outcome(self.running[run_id], "killed with its worker"))
                for run_id, stop in self.stops.items()
            ]
        if self.stop is None:
            return [self.died(sorted(self.running), exit_code)]
        if self._killed_at is not None and exit_code == -SIGKILL:
            seconds = self._killed_at - self.stop.requested_at
            how = f"{native.KILLED} after {seconds:.0f} s"
        elif exit_code == -signal.SIGTERM:
            how = "stopped by SIGTERM"
        else:
            how = self.describe_exit(exit_code)
        return [self.ended(self.stop.outcome(each, how)) for each in self.running.values()]

    def died(self, run_ids: Iterable[int], exit_code: int) -> Died:
        how = self.describe_exit(exit_code)
        if self.killed_programs:
            how += f"; its processes were killed ({', '.join(self.killed_programs)})"
        return Died(tuple(run_ids), how)

    def describe_exit(self, exit_code: int) -> str:
        process = "the job's own process" if self.has_one_slot else "worker process"
        if not self.is_ready and self.is_hung:
            return f"{process} failed to start: loading the project took too long"
        if not self.is_ready:
            return f"{process} failed to start (exit code {exit_code}); see the node's log"
        if exit_code >= 0:
            return f"{process} ended with exit code {exit_code}"
        name = {each.value: each.name for each in signal.Signals}.get(-exit_code, "unnamed")
        hint = ", possibly out of memory" if -exit_code == SIGKILL else ""
        for assignment in self.running.values():
            if assignment.own_process and assignment.memory_limit_mb is not None:
                hint = f", possibly out of memory: its limit is {assignment.memory_limit_mb} MB"
        return f"{process} killed by signal {-exit_code} ({name}){hint}"


class GrowthMonitor:
    """Measures the memory of one reusable worker when its runs end, to detect steady growth."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._size = resident_mb(pid) or 0.0
        # The starting size, and then the size after each step of growth that has not been freed.
        self._levels = [self._size]
        self._is_reported = False
        self._sampled_at = -math.inf
        self._step_runs: set[int] = set()
        self._recent_jobs: set[str] = set()
        self._shares: dict[str, float] = defaultdict(float)

    def event(self) -> Growing | None:
        """Describe the growth since the worker started, or return None unless it keeps growing."""
        grown = self._size - self._levels[0]
        steps = sorted(after - before for before, after in itertools.pairwise(self._levels))
        if grown < _GROWTH_MB or sum(steps[:-2]) < _FURTHER_MB:
            return None
        first, *others = sorted(self._shares, key=self._shares.__getitem__, reverse=True)
        named = [job for job in others if self._shares[job] > _NAMED_SHARE * grown]
        return Growing(self._pid, round(grown), (first, *named))

    def note_end(self, job: str, running: Mapping[int, Assignment], now: float) -> list[Growing]:
        """Measure the worker after a run of ``job`` has ended. ``running`` are its other runs.

        Return a ``Growing`` event the first time that the worker counts as growing.
        """
        self._recent_jobs.add(job)
        if now < self._sampled_at + SAMPLE_SECONDS or (size := resident_mb(self._pid)) is None:
            return []
        jobs = self._recent_jobs | {each.job for each in running.values()}
        for name in jobs:
            self._shares[name] += (size - self._size) / len(jobs)
        self._size, self._sampled_at, self._recent_jobs = size, now, set()
        while len(self._levels) > 1 and size < self._levels[-1] - _STEP_MB:
            self._levels.pop()
        # Count another step only when the runs of the previous step have ended. One long run may
        # need more and more memory, and free it all at its end.
        if size >= self._levels[-1] + _STEP_MB and self._step_runs.isdisjoint(running):
            self._levels.append(size)
            self._step_runs = set(running)
        if self._is_reported or not (event := self.event()):
            return []
        self._is_reported = True
        return [event]


class SharedHandle(WorkerHandle):
    """A worker with several runs, of which one can block the others."""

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
            events.append(Died(others, cause))
        return events
