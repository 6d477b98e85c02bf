"""Answer the pool's questions about the load of its workers."""

from __future__ import annotations

from distcron_app.jobs.workloads import Workload
from distcron_app.scheduler.workers.fork_server.server import WorkerKind
from distcron_app.scheduler.workers.node_side.handle import WorkerHandle
from distcron_app.scheduler.workers.node_side.shared_handle import SharedHandle

# Once this many event loops are blocked, each job that may be blocking one runs in a separate
# process, so that it cannot block the other loops too.
_MAX_BLOCKED_LOOPS = 2


class WorkerList(list[WorkerHandle]):
    """Workers in the order in which they were requested."""

    def accepting(self, kind: WorkerKind) -> list[WorkerHandle]:
        return [worker for worker in self if worker.kind == kind and not worker.is_retired]

    def serving(self, kind: WorkerKind, workload: Workload) -> list[WorkerHandle]:
        usable = (worker for worker in self.accepting(kind) if not worker.is_blocked)
        return [worker for worker in usable if worker.workload is workload]

    def idle(self, kind: WorkerKind) -> list[WorkerHandle]:
        return [worker for worker in self.accepting(kind) if not worker.running]

    def available(self, kind: WorkerKind, workload: Workload) -> list[WorkerHandle]:
        return [worker for worker in self.idle(kind) if worker.workload is workload]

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
