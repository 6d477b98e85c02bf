"""A node's main loop without worker processes."""

import io
import math
from collections.abc import Iterable
from typing import Any

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.jobs.workloads import SCHEDULES, Workload
from distcron_app.lifecycle import ClaimedRun
from distcron_app.lifecycle.nodes import register
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.scheduler.logging.console import JsonConsole
from distcron_app.scheduler.loop import Scheduler
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.events import Ended, Returned
from tests.clock import OffsetClock
from tests.factories import make_run


class Pool:
    """Two slots that are taken and freed by the test."""

    terminated_count = 0
    is_spawning = False
    faults = blocking_jobs = reserved_runs = ()
    growing = None
    keeps_idle_workers = is_warm = True

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.runs: list[int] = []
        self.cancelled: dict[int, str] = {}

    @property
    def in_flight(self) -> int:
        return len(self.runs)

    @property
    def run_ids(self) -> list[int]:
        return list(self.runs)

    def taken_slots(self, workload: Workload) -> int:
        return len(self.runs) if workload is SCHEDULES else 0

    @property
    def free_slots(self) -> int:
        return self.slots - len(self.runs)

    def room(self, workload: Workload) -> int:
        return self.free_slots

    def slots_without_memory(self, workload: Workload, free: int) -> int:
        return 0

    def submit(self, assignments: Iterable[Assignment], *, on_loop: bool = False) -> None:
        self.runs += [each.run_id for each in assignments]

    def cancel(self, causes: dict[int, str], *, reason: str) -> None:
        self.cancelled |= {run: cause for run, cause in causes.items() if run in self.runs}

    def withdraw(self, run_ids: Iterable[int]) -> list[int]:
        return []

    def warm_up(self, task_count: int) -> bool:
        self.warmed_tasks = task_count
        return self.is_warm

    def release_idle_workers(self) -> None:
        self.keeps_idle_workers = False

    def placement(self, run_id: int) -> None: ...

    def wake(self) -> None: ...


class Loop:
    """A scheduler without processes, whose jobs are finished by the test."""

    def __init__(
        self, slots: int, pool: Any = None, parent: Any = None, clock: Any = None, **settings: Any
    ) -> None:
        config = Config(lock_backend="memory", processes=1, threads=slots, **settings)
        self.clock = clock or OffsetClock()
        self.pool = pool or Pool(slots)
        backend = MemoryLockBackend()
        self.scheduler = Scheduler(
            config=config,
            pool=self.pool,  # type: ignore[arg-type]
            find_level=lambda name: Level(name=name, parts=("memory",), backend=backend),
            log=JsonConsole(io.StringIO()),
            clock=self.clock,
            parent=parent,
        )
        self.node_id = register(config, parent_id=parent and parent.parent_id)
        self.scheduler._heartbeat.node_id = self.node_id
        self.set_heartbeat(is_late=False)

    def set_heartbeat(self, *, is_late: bool) -> None:
        self.scheduler._heartbeat._acknowledged_at = -math.inf if is_late else math.inf

    def accept(self, *priorities: int, state: str = "claimed") -> list[int]:
        """Own runs of these priorities, and start those with a slot; return all their ids."""
        rows = [
            make_run(
                state=state,
                priority=priority,
                node_id=self.node_id,
                attempt=int(state == "running"),
                delivery="at_least_once" if state == "running" else "at_most_once",
            )
            for priority in priorities
        ]
        runs = lifecycle.committed_claims([row.owner_token for row in rows], self.node_id)
        ordered: list[ClaimedRun] = sorted(runs, key=lambda run: run.run_id)
        self.scheduler._supervisor.accept(ordered, self.scheduler._supervisor.slots)
        self.scheduler._supervisor.start_ready()
        return [run.run_id for run in ordered]

    def end(self, run_id: int, seconds: float = 60.0) -> None:
        self.pool.runs.remove(run_id)
        outcome = Outcome(run_id=run_id, fencing_token=0, state="succeeded", seconds=seconds)
        self.scheduler._supervisor.handle_events([Ended(outcome)])
        self.scheduler._supervisor.start_ready()

    def give_back(self, run_id: int, crash: str = "") -> None:
        self.pool.runs.remove(run_id)
        self.scheduler._supervisor.handle_events([Returned((run_id,), crash)])
        self.scheduler._supervisor.start_ready()

    @property
    def in_flight(self) -> set[int]:
        return set(self.pool.runs)
