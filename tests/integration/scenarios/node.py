"""Nodes whose loop a scenario steps through, with the real dispatcher, locks and sweeper.

There are no workers. A run keeps its lock from its start until the scenario ends it, and only then
is its job called. Any number of jobs can therefore be running in the test's one thread.
"""

import dataclasses
import functools

from distcron_app import JobContext, lifecycle
from distcron_app.clock import Clock, utc_now
from distcron_app.conf import get_config
from distcron_app.jobs.context import TIMEOUT
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.attempts.execution import Limits, describe_execution, record_executions
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.due.lanes import Lane
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from distcron_app.scheduler.runs.active_runs import ActiveRuns
from distcron_app.scheduler.runs.assignments import build_assignment
from distcron_app.scheduler.runs.outcome_writer import OutcomeWriter, ProgressBuffer
from distcron_app.testing.jobs import commit_callbacks, execute
from distcron_app.testing.node import SilentLog
from distcron_app.workers.attempts.placement import Placement
from distcron_app.workers.attempts.runner import Assignment
from distcron_app.workers.events import Checkpointed, Progressed
from tests.integration.scenarios.values import Fleet

_FREE_SLOTS = 16


class _ScenarioClock(Clock):
    def monotonic(self) -> float:
        return self.now().timestamp()


class _StoppedClock(Clock):
    """No lock expires by this clock, and a sweep never runs out of time."""

    def monotonic(self) -> float:
        return 0.0


def start_nodes(fleet: Fleet) -> list[Node]:
    parts = ("database",) if fleet.has_strict_locks else ("memory",)
    level = Level(name="standard", parts=parts, backend=MemoryLockBackend(clock=_StoppedClock()))
    return [Node(level, fleet.queues) for _ in range(fleet.size)]


class Node:
    def __init__(self, level: Level, queues: tuple[str, ...]) -> None:
        config = self._config = dataclasses.replace(get_config(), node_name="test", queues=queues)
        clock = _ScenarioClock()
        self._id = nodes.register(config)
        self._leases = LeaseRegistry(int(config.lock_ttl_seconds * 1000), clock=clock)
        dispatcher = functools.partial(
            Dispatcher, config=config, clock=clock, find_level=lambda _: level, leases=self._leases
        )
        self._dispatcher = dispatcher(lane=Lane(workload=SCHEDULES if TASKS.jobs else None))
        self._task_dispatcher = dispatcher(lane=Lane(workload=TASKS))
        self._sweeper = Sweeper(config=config, clock=_StoppedClock())
        self._active = ActiveRuns()
        self._progress = ProgressBuffer(clock)
        self._outcomes = OutcomeWriter(
            config=config,
            clock=clock,
            log=SilentLog(),
            totals=NodeTotals(clock),
            progress=self._progress,
            runs=self._active,
            database_time=utc_now,
        )
        # The running jobs, by run id.
        self.jobs: dict[int, tuple[Assignment, JobContext]] = {}

    def renew(self) -> None:
        nodes.heartbeat(self._config, self._id, nodes.NodeStats())
        self._leases.renew()

    def sweep(self) -> None:
        # Without uptime, it sends no alerts in the background.
        self._sweeper.sweep(self._id, self._active.ids, database_up_seconds=0)

    def watch_jobs(self) -> None:
        """Record the limits that attempts started with, once an edit or a cancel needs them."""
        active = self._active
        stored = lifecycle.stop_requests(active.claims()).watched
        for run in active.claims(stored):
            execution = describe_execution(Limits.of(run.schedule), Placement("thread", pid=1))
            if execution != stored[run.run_id]:
                record_executions({run.run_id: execution}, active.tokens([run.run_id]))

    def poll(self, source: str) -> list[tuple[Assignment, JobContext]]:
        """Poll the "queue", the "tasks" or the "schedules" once, and start what was claimed."""
        dispatcher = self._task_dispatcher if source == "tasks" else self._dispatcher
        active = self._active
        if source != "schedules":
            runs = dispatcher.claim_queued(self._id, _FREE_SLOTS, active_here=active.ids).runs
        else:
            runs = dispatcher.tick(self._id, _FREE_SLOTS, active_here=active.ids).claimed.runs
        lifecycle.start(runs, self._id)
        active.add(runs)
        for run in runs:
            seconds, cause = run.seconds_allowed(utc_now())
            assignment = build_assignment(run, timeout_seconds=seconds, timeout_cause=cause)
            context = assignment.context(
                on_progress=lambda *report: self._progress.add(Progressed(*report)),
                on_checkpoint=lambda *report: self._progress.add(Checkpointed(*report)),
            )
            self.jobs[run.run_id] = assignment, context
        return [self.jobs[run.run_id] for run in runs]

    def pass_on_stop(self, run_id: int, *, has_timed_out: bool) -> None:
        """Tell a job of its timeout, or of any request to stop."""
        assignment, context = self.jobs[run_id]
        if has_timed_out:
            context.cancel(assignment.timeout_cause, reason=TIMEOUT)
        for cause in lifecycle.stop_requests(self._active.claims([run_id])).asked.values():
            context.cancel(cause, reason="cancelled")

    def finish(self, run_id: int) -> None:
        """Call the job, write its outcome and release its lock."""
        assignment, context = self.jobs[run_id]
        with commit_callbacks():
            outcome, _error = execute(assignment._replace(timeout_seconds=None), context)
            self._progress.write(self._active.tokens, now=[run_id])
            self._outcomes.add([outcome])
            self._outcomes.flush(force=True)
            self._active.remove(self._outcomes.take_written())
        self._leases.release_runs([run_id])
        del self.jobs[run_id]

    def stop(self) -> None:
        """Leave the fleet. Any runs are left to recovery, as after a crash."""
        nodes.deregister(self._id)
