"""Answer the pool's questions about the load of its workers."""

from __future__ import annotations

from collections.abc import Sequence

from distcron_app.clock import Clock
from distcron_app.scheduler.workers.fork_server.server import WorkerKind
from distcron_app.scheduler.workers.node_side.handle import WorkerHandle
from distcron_app.scheduler.workers.node_side.loop_handle import LoopHandle

# The pool may accept more runs than it can start at once. It recalls a run that has not started if
# all threads of the run's worker are busy and no job there has ended for this long, or if the run
# has waited this long for a separate process.
RECALL_SECONDS = 0.25
# Once this many event loops are blocked, each job that may be blocking one runs in a separate
# process, so that it cannot block the other loops too.
_MAX_BLOCKED_LOOPS = 2


class WorkerList(list[WorkerHandle]):
    """Workers in the order in which they were requested.

    Tasks have their own workers and slots. ``for_tasks`` selects those instead of the others.
    """

    def __init__(self, clock: Clock, *, threads: int, slots: int) -> None:
        super().__init__()
        self._clock = clock
        self._threads = threads
        self._slots = slots

    def accepting(self, kind: WorkerKind) -> list[WorkerHandle]:
        return [worker for worker in self if worker.kind == kind and not worker.is_retired]

    def serving(self, kind: WorkerKind, for_tasks: bool) -> list[WorkerHandle]:
        return [worker for worker in self.accepting(kind) if worker.for_tasks == for_tasks]

    def idle(self, kind: WorkerKind) -> list[WorkerHandle]:
        return [worker for worker in self.accepting(kind) if not worker.running]

    def available(self, kind: WorkerKind, for_tasks: bool) -> list[WorkerHandle]:
        return [worker for worker in self.idle(kind) if worker.for_tasks == for_tasks]

    def starting_count(self, for_tasks: bool = False) -> int:
        return sum(not worker.is_ready and worker.for_tasks == for_tasks for worker in self)

    def loops(self) -> list[LoopHandle]:
        return [worker for worker in self if isinstance(worker, LoopHandle)]

    def usable_loops(self) -> list[WorkerHandle]:
        return [worker for worker in self.loops() if not (worker.is_retired or worker.is_blocked)]

    def blocking_jobs(self) -> set[str]:
        """Return the jobs that may be blocking event loops, once too many loops are blocked.

        They get a separate process, or they would block one new worker after another.
        """
        blocked = [worker for worker in self.loops() if worker.is_blocked]
        if len(blocked) < _MAX_BLOCKED_LOOPS:
            return set()
        return {job for worker in blocked for job in worker.suspect_jobs}

    def idle_slots(self, for_tasks: bool = False) -> int:
        threaded = [each for each in self if each.kind != "loop" and each.for_tasks == for_tasks]
        executing = sum(min(len(worker.running), self._threads) for worker in threaded)
        return max(0, self._slots - executing)

    def least_busy(self, workers: Sequence[WorkerHandle]) -> WorkerHandle:
        if len(workers) == 1:
            return workers[0]
        # Prefer a worker that has not stalled. In a stalled one, a run would only wait to be
        # recalled.
        now = self._clock.monotonic()
        return min(workers, key=lambda worker: (self.is_stalled(worker, now), len(worker.running)))

    def is_stalled(self, worker: WorkerHandle, now: float) -> bool:
        """Return True if all threads are busy and no job has ended recently."""
        return len(worker.running) >= self._threads and worker.quiet_since < now - RECALL_SECONDS

    def has_backlog(self, worker: WorkerHandle) -> bool:
        """Return True if runs wait for a thread and are not yet being recalled."""
        is_over = len(worker.running) > self._threads
        return is_over and worker.kind != "loop" and not worker.is_recalling

    def shortest_backlog(self) -> int:
        """Return the fewest runs that wait for a thread in any shared worker.

        The workers for tasks and the others are counted apart, and the busier group decides.
        """
        fewest: dict[bool, int] = {}
        for worker in self.accepting("shared"):
            count = len(worker.running)
            fewest[worker.for_tasks] = min(count, fewest.get(worker.for_tasks, count))
        return max(0, max(fewest.values(), default=0) - self._threads)
