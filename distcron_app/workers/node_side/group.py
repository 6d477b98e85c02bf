"""Decide which workers a node has: start them on demand, and retire the idle and worn ones."""

import math
import os
import selectors
from collections.abc import Callable, Mapping

from distcron_app.clock import Clock
from distcron_app.jobs.workloads import SCHEDULES, TASKS, Workload
from distcron_app.platforms import SIGKILL
from distcron_app.workers.attempts.memory import resident_mb
from distcron_app.workers.events import Recycled
from distcron_app.workers.fork_server.server import WorkerKind
from distcron_app.workers.node_side.handle import LoopHandle, SharedHandle, WorkerHandle
from distcron_app.workers.node_side.memory_budget import MemoryBudget
from distcron_app.workers.node_side.server_client import ForkServerClient
from distcron_app.workers.node_side.windows_launcher import WindowsLauncher

# The most workers of one workload that may be starting at once, so that a burst of short jobs
# reuses the first ones.
MAX_STARTING = 4
# How long a worker other than the spare may be idle. A spawned one is slow to replace, so it stays
# for the schedules that are due every minute.
IDLE_SECONDS, SPAWNED_IDLE_SECONDS = 30.0, 65.0
# Time for a spawned worker to load the project.
START_SECONDS = 120.0
CHECK_SECONDS = 2.0
# Once this many event loops are blocked, each job that may be blocking one runs in a separate
# process, so that it cannot block the other loops too.
_MAX_BLOCKED_LOOPS = 2


class WorkerGroup(list[WorkerHandle]):
    """Workers in the order in which they were requested. See ``ProcessPool`` for the limits."""

    def __init__(
        self,
        *,
        processes: Mapping[Workload, int],
        threads: int,
        loops: int,
        max_runs: int,
        max_memory_mb: int,
        clock: Clock,
        report: Callable[[Recycled], None],
    ) -> None:
        self._processes, self._threads, self._loops = processes, threads, loops
        self._max_runs, self.max_memory_mb = max_runs, max_memory_mb
        self._clock, self._report = clock, report
        self.usual_kind: WorkerKind = "shared" if threads > 1 else "dedicated"
        # How many workers to keep besides those that are busy with tasks.
        self.spare_count = 1
        self.is_spawning = self.has_stop_signal = False
        self.check_at = 0.0

    def connect(
        self,
        server: ForkServerClient | WindowsLauncher,
        selector: selectors.BaseSelector,
        *,
        is_spawning: bool,
    ) -> None:
        self._server, self._selector, self.is_spawning = server, selector, is_spawning
        # Whether the last worker to start has failed. Another is then started only for a run.
        self.has_failed_start = False
        # More workers than cores would only slow each other down as they load the project.
        cores = os.process_cpu_count() or 1
        self.max_starting = min(MAX_STARTING, cores) if is_spawning else MAX_STARTING
        self.memory = MemoryBudget(self._clock, is_spawning=is_spawning)

    @property
    def affordable_count(self) -> int:
        return self.memory.room([worker.ready_at for worker in self])

    def slot_count(self, workload: Workload) -> int:
        return self._processes[workload] * self._threads

    def free_slot_count(self, workload: Workload) -> int:
        """Return how many of the workload's runs the present workers could take."""
        usable = (each for each in self._usual() if each.workload is workload or not each.running)
        return sum(self._threads - len(worker.running) for worker in usable)

    def may_start(self, workload: Workload) -> bool:
        return self.starting_count(workload) < self.max_starting

    def spawn(self, kind: WorkerKind, workload: Workload = SCHEDULES) -> WorkerHandle:
        sock, ready_by = self._server.spawn(kind), self._clock.monotonic() + START_SECONDS
        handle_class = {"loop": LoopHandle, "shared": SharedHandle}.get(kind, WorkerHandle)
        worker = handle_class(
            kind,
            sock,
            selector=self._selector,
            clock=self._clock,
            ready_by=ready_by,
            workload=workload,
        )
        self.append(worker)
        if self.has_stop_signal:
            worker.connection.send("drain")
        return worker

    def on_demand(self, kind: WorkerKind, workload: Workload) -> WorkerHandle:
        """Return a worker with several slots: an idle or new one, or else the least busy."""
        usable = (w for w in self if w.running and not (w.is_retired or w.is_blocked))
        busy = [w for w in usable if w.kind == kind and w.workload is workload]
        if len(busy) < (self._loops if kind == "loop" else self._processes[workload]):
            for worker in self.idle(kind):
                return worker
            if not busy or self.affordable_count:
                return self.spawn(kind, workload)
        return min(busy, key=lambda worker: len(worker.running))

    def warm_up(self, task_count: int) -> bool:
        """Start workers for a schedule and this many tasks; return whether all are ready."""
        self.spare_count = 1 + min(math.ceil(task_count / self._threads), self._processes[TASKS])
        self._keep_spares()
        if is_ready := all(worker.is_ready for worker in self):
            self.spare_count = 1
        return is_ready

    def check(self) -> None:
        """Stop workers that are idle, use too much memory or hang on start or exit."""
        now = self._clock.monotonic()
        if now < self.check_at:
            return
        self.check_at = now + CHECK_SECONDS
        spares = self.idle(self.usual_kind)[: self.spare_count]
        idle_seconds = SPAWNED_IDLE_SECONDS if self.is_spawning else IDLE_SECONDS
        for worker in self.idle():
            if worker.is_ready and worker not in spares and now - worker.quiet_since > idle_seconds:
                worker.retire()
        for worker in self:
            if worker.is_hung and worker.pid:
                self._server.send_signal(worker.pid, SIGKILL)
            # A worker without runs so far is as small as its replacement would be.
            if self.max_memory_mb and worker.pid and worker.run_count and not worker.is_retired:
                used = resident_mb(worker.pid) or 0
                if used > self.max_memory_mb:
                    self.recycle(worker, f"at {used:.0f} MB")
        self._keep_spares()

    def recycle_if_worn(self, worker: WorkerHandle) -> None:
        if self._max_runs and worker.run_count >= self._max_runs:
            self.recycle(worker, f"after {worker.run_count} runs")

    def recycle(self, worker: WorkerHandle, cause: str) -> None:
        """Replace a worker; it finishes its current runs first."""
        worker.retire()
        self._report(Recycled(worker.pid, worker.run_count, cause))

    def idle(self, kind: WorkerKind | None = None) -> list[WorkerHandle]:
        """Return the workers without a run, with the best choice for the next run first.

        That is the ready one which has run last, so that the others can stay idle and exit.
        """
        idle = [
            worker
            for worker in self
            if not (worker.running or worker.is_retired or worker.is_blocked)
            and kind in (None, worker.kind)
        ]
        idle.sort(key=lambda worker: (worker.is_ready, worker.quiet_since), reverse=True)
        return idle

    def starting_count(self, workload: Workload) -> int:
        return sum(not worker.is_ready and worker.workload is workload for worker in self)

    def shared(self) -> list[SharedHandle]:
        return [worker for worker in self if isinstance(worker, SharedHandle)]

    def blocking_jobs(self) -> set[str]:
        """Return the jobs that may be blocking event loops, once too many loops are blocked.

        They get a separate process, or they would block one new worker after another.
        """
        blocked = [
            worker for worker in self.shared() if worker.kind == "loop" and worker.is_blocked
        ]
        if len(blocked) < _MAX_BLOCKED_LOOPS:
            return set()
        return {job for worker in blocked for job in worker.suspect_jobs}

    def _usual(self) -> list[WorkerHandle]:
        return [each for each in self if each.kind == self.usual_kind and not each.is_retired]

    def _keep_spares(self) -> None:
        """Have a worker that is not busy with tasks, so that no schedule waits for one to load."""
        count = sum(each.workload is SCHEDULES or not each.running for each in self._usual())
        for _missing in range(self.spare_count - count):
            if self.may_start(SCHEDULES) and not self.has_failed_start and self.affordable_count:
                self.spawn(self.usual_kind)
