"""The node's pool of workers: give them runs, and report how those end.

One thread owns the pool, and waits only in ``poll``. Other threads may use ``wake``, ``run_ids``,
``announce_stop_signal``, ``cancel`` and ``kill_runs``, so that jobs can be stopped while the owner
is blocked.
"""

import contextlib
import dataclasses
import functools
import selectors
import signal
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Concatenate

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.jobs.context import CANCELLED, LEASE_LOST, SHUTDOWN
from distcron_app.jobs.workloads import SCHEDULES, TASKS, WORKLOADS, Workload, workload_of
from distcron_app.platforms import native
from distcron_app.platforms.origin import Invocation
from distcron_app.workers.attempts import stop_signal
from distcron_app.workers.attempts.placement import Placement
from distcron_app.workers.attempts.runner import Assignment, Outcome, Transact
from distcron_app.workers.events import (
    Broken,
    Checkpointed,
    Ended,
    Growing,
    PoolBroken,
    Returned,
    UnsafeToFork,
    WorkerEvent,
    decode_event,
)
from distcron_app.workers.fork_safety.forking import open_connections
from distcron_app.workers.fork_server.server import WorkerKind
from distcron_app.workers.node_side.group import START_SECONDS, WorkerGroup
from distcron_app.workers.node_side.handle import (
    TAKE_SECONDS,
    LoopHandle,
    SharedHandle,
    StopRequest,
    WorkerHandle,
)
from distcron_app.workers.node_side.server_client import (
    ForkServerClient,
    fork_server,
    spawn_server,
)
from distcron_app.workers.node_side.timeouts import FLUSH_SECONDS, TimeoutEnforcer
from distcron_app.workers.node_side.windows_launcher import WindowsLauncher
from distcron_app.workers.processes import ProcessTable, kill_all
from distcron_app.workers.spawning import run_worker
from distcron_app.workers.wire import WorkerOptions, decode_outcome

# While new workers cannot load the project, as during a deploy, runs wait this long for the others.
LOAD_FAILURE_SECONDS = 60.0
# A run fails once this many workers have died before they could begin it.
MAX_FALSE_STARTS = 3
PROBE_SECONDS = 0.5
# How long the node's alert names a worker that ran out of file descriptors.
LEAK_ALERT_SECONDS = 600.0
# How often to check whether the node has had a stop signal, after a worker died of one.
_SETTLE_SECONDS = 0.25


def _synchronized[**P, T](
    method: Callable[Concatenate[ProcessPool, P], T],
) -> Callable[Concatenate[ProcessPool, P], T]:
    @functools.wraps(method)
    def locked(pool: ProcessPool, /, *args: P.args, **options: P.kwargs) -> T:
        with pool._mutex:
            return method(pool, *args, **options)

    return locked


@dataclasses.dataclass(slots=True)
class _Reservation:
    assignment: Assignment
    on_loop: bool
    crashes: int = 0


class ProcessPool:
    """Starts workers on demand, up to ``processes`` for each workload, with ``threads`` slots each.

    It also has up to ``loops`` workers with an event loop, and keeps one spare worker. ``transact``
    executes the attempts of transactional runs. A worker is replaced after ``max_runs`` runs or
    above ``max_memory_mb``; 0 means never.
    """

    def __init__(
        self,
        *,
        processes: Mapping[Workload, int],
        threads: int,
        loops: int,
        output_limit_bytes: int,
        transact: Transact | None = None,
        max_runs: int = 0,
        max_memory_mb: int = 0,
        relays_log: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self._options = WorkerOptions(
            threads=threads,
            output_limit_bytes=output_limit_bytes,
            transact=transact,
            relays_log=relays_log,
        )
        # When the first worker failed to start for the runs that wait now.
        self._failing_since: float | None = None
        self._clock = clock or Clock()
        self._mutex = threading.RLock()
        self._workers = WorkerGroup(
            processes=processes,
            threads=threads,
            loops=loops,
            max_runs=max_runs,
            max_memory_mb=max_memory_mb,
            clock=self._clock,
            report=lambda event: self._pending_events.append(event),
        )
        self._worker_by_run: dict[int, WorkerHandle] = {}
        # The submitted runs that wait for a process to themselves, by id.
        self._waiting: dict[int, Assignment] = {}
        self._pending_events: list[WorkerEvent] = []
        # The runs passed to reserve(), by id. They may already have a worker, but are not sent to
        # it until begin().
        self._reserved: dict[int, _Reservation] = {}
        # The events of reserved runs that were cancelled, or whose worker could not load the
        # project.
        self._early_ends: dict[int, WorkerEvent] = {}
        self._probe_at = 0.0
        self._last_leak: tuple[Broken, float] | None = None
        # Whether a worker that ``kill()`` has stopped could not cancel its SQL statements.
        self.may_have_left_statement = False
        # Busy workers that died of SIGTERM, each with a deadline. If the node gets a stop signal by
        # then, the exit counts as part of its shutdown instead of as a crash.
        self._terminated: dict[WorkerHandle, float] = {}

    def start(self) -> None:
        """Fork the fork server and the workers. Returns before the workers are ready.

        Raise UnsafeToFork if a database connection is open, or if the fork exits at once.
        """
        if shared := open_connections():
            raise UnsafeToFork(f"The workers would share {', '.join(shared)}. Close it first.")
        main = functools.partial(run_worker, options=self._options)
        self._connect(fork_server(main), is_spawning=False)

    @_synchronized
    def start_spawned(self, command: Invocation) -> None:
        """Start each worker by executing ``command``, and wait until the first is ready.

        Raise PoolBroken if it is not; the pool can then be started again.
        """
        self._connect(spawn_server(command, self._options.to_json()), is_spawning=True)
        deadline = self._clock.monotonic() + START_SECONDS
        try:
            while not any(worker.is_ready for worker in self._workers):
                self._poll_once(1.0)
                if not self._workers or self._clock.monotonic() > deadline:
                    raise PoolBroken(_("A worker process could not load the project."))
        except BaseException:
            self.kill()
            raise

    @property
    def is_spawning(self) -> bool:
        """Return whether each new worker has to load the project."""
        return self._workers.is_spawning

    @property
    def run_ids(self) -> list[int]:
        """Return the ids of the submitted runs whose end the pool has not reported yet."""
        with self._mutex:
            return [pk for pk in (*self._worker_by_run, *self._waiting) if pk not in self._reserved]

    @property
    def reserved_runs(self) -> list[int]:
        return list(self._reserved)

    @property
    def ready_runs(self) -> list[int]:
        """Return the ids of the reserved runs that can be passed to ``begin``.

        Either their worker has loaded the project, or they were cancelled or their worker failed.
        """
        workers = ((pk, self._worker_by_run.get(pk)) for pk in self._reserved)
        return [*self._early_ends, *(pk for pk, each in workers if each and each.is_ready)]

    @property
    def in_flight(self) -> int:
        """Return the number of submitted or reserved runs whose end has not been reported yet."""
        return len(self._worker_by_run) + len(self._waiting) + len(self._early_ends)

    def taken_slots(self, workload: Workload) -> int:
        """Return how many of the workload's runs are in flight, except on an event loop."""
        count = len(self._waiting_in(workload))
        for worker in self._workers:
            if worker.workload is workload and worker.kind != "loop":
                count += len(worker.running)
        for run_id in self._early_ends:
            count += workload_of(self._reserved[run_id].assignment.job) is workload
        return count

    @property
    def faults(self) -> list[Broken]:
        """Return the blocked workers, and the last one that recently ran out of descriptors."""
        faults = [worker.blockage for worker in self._workers.shared() if worker.blockage]
        if self._last_leak and self._clock.monotonic() < self._last_leak[1]:
            faults.append(self._last_leak[0])
        return faults

    @property
    def growing(self) -> Growing | None:
        """Return the worker that has grown the most, among those that keep growing."""
        found = [each.growth.event() for each in self._workers if each.growth]
        return max(filter(None, found), key=lambda event: event.grown_mb, default=None)

    @property
    def blocking_jobs(self) -> set[str]:
        """Return the jobs that must not be given to an event loop for now."""
        return self._workers.blocking_jobs()

    def room(self, workload: Workload) -> int:
        """Return how many more runs can begin at once."""
        free = self._workers.slot_count(workload) - self.taken_slots(workload)
        return max(0, free - self.slots_without_memory(workload, free))

    def slots_without_memory(self, workload: Workload, free: int) -> int:
        """Return how many of the workload's ``free`` slots lack a worker and memory for one."""
        new_count = self._workers.affordable_count
        if self.taken_slots(SCHEDULES):
            new_count = max(0, new_count - 1)  # Leave some memory for the running jobs.
        elif workload is TASKS:
            new_count -= 1  # Leave a worker for the schedules.
        places = self._options.threads * new_count - len(self._waiting)
        if places < free:
            places += self._workers.free_slot_count(workload)
        # An idle node tries one run in any case, or it might never run anything.
        return max(0, free - max(places, not self.in_flight))

    @property
    def terminated_count(self) -> int:
        """Return how many jobs have had to be sent SIGTERM."""
        return self._timeouts.terminated_count

    @property
    def process_mb(self) -> float:
        """Return the memory that a new worker is expected to need."""
        return self._workers.memory.process_mb

    @_synchronized
    def warm_up(self, task_count: int) -> bool:
        """Load workers for a schedule and this many tasks; return whether that is done.

        Forked workers need no time. Those that stay unused exit like any idle worker.
        """
        return not self.is_spawning or self._options.is_fresh or self._workers.warm_up(task_count)

    def wake(self) -> None:
        """Interrupt a waiting ``poll``. Safe from any thread and from signal handlers."""
        self._wakeup.set()

    @_synchronized
    def submit(self, assignments: Iterable[Assignment], *, on_loop: bool = False) -> None:
        """Send runs to the workers with the most free slots, in one frame per worker.

        Submit no more than ``room``. A run that has a process to itself waits until one is
        available. With ``on_loop``, the runs go to the workers with an event loop instead.
        """
        batches: dict[WorkerHandle, list[Assignment]] = {}
        blocking = self.blocking_jobs
        for assignment in assignments:
            if not on_loop and (self._runs_alone(assignment) or assignment.job in blocking):
                self._waiting[assignment.run_id] = assignment
                continue
            kind: WorkerKind = "loop" if on_loop else "shared"
            worker = self._workers.on_demand(kind, workload_of(assignment.job))
            self._assign(worker, assignment)
            batches.setdefault(worker, []).append(assignment)
            self._workers.recycle_if_worn(worker)
        for worker, batch in batches.items():
            self._send(worker, batch)
        self._start_waiting()

    @_synchronized
    def reserve(self, assignments: Iterable[Assignment], *, on_loop: bool = False) -> None:
        """Find or start workers for runs, but execute nothing.

        Each must be passed to ``withdraw`` or, once it is in ``ready_runs``, to ``begin``.
        """
        assignments = list(assignments)
        for each in assignments:
            self._reserved.setdefault(each.run_id, _Reservation(each, on_loop))
        self.submit(assignments, on_loop=on_loop)

    @_synchronized
    def begin(self, assignments: Iterable[Assignment]) -> list[WorkerEvent]:
        """Send runs from ``ready_runs`` to their workers.

        Return the events of those that ended while reserved, by a cancellation or a failure to
        load.
        """
        batches: dict[WorkerHandle, list[Assignment]] = {}
        ends = []
        for each in assignments:
            del self._reserved[each.run_id]
            if each.run_id in self._early_ends:
                ends.append(self._early_ends.pop(each.run_id))
                continue
            worker = self._worker_by_run[each.run_id]
            own_process = worker.running[each.run_id].own_process
            worker.running[each.run_id] = each._replace(own_process=own_process)
            batches.setdefault(worker, []).append(worker.running[each.run_id])
        for worker, batch in batches.items():
            self._send(worker, batch)
        return ends

    @_synchronized
    def withdraw(self, run_ids: Collection[int]) -> list[int]:
        """Forget those of the runs that are reserved; return their ids."""
        withdrawn = [pk for pk in self._reserved if pk in run_ids]
        for run_id in withdrawn:
            del self._reserved[run_id]
            self._unplace(run_id)
        return withdrawn

    @_synchronized
    def release_idle_workers(self) -> None:
        """Let the workers without runs exit, and replace none. Submit no more runs after this."""
        self._workers.spare_count = 0
        for worker in self._workers:
            if not (worker.running or self._waiting):
                worker.retire()

    @_synchronized
    def announce_stop_signal(self) -> None:
        """Tell the workers that the node has received a stop signal.

        A process manager may signal every process of the node. From now on, a worker takes a
        SIGTERM to itself or its programs as part of the node's drain.
        """
        self._workers.has_stop_signal, self._workers.spare_count = True, 0
        for worker in self._workers:
            worker.connection.send("drain")

    @_synchronized
    def announce_primary(self, server: str) -> None:
        """Tell the workers that later runs need connections to this new primary database."""
        for worker in self._workers:
            worker.connection.send("reconnect", [server])

    @_synchronized
    def cancel(
        self, causes: Mapping[int, str], *, reason: str, within: float | None = None
    ) -> None:
        """Set the cancelled flag of jobs. A job in a thread stops only if it checks the flag.

        A job's own process gets SIGTERM halfway through its grace period and SIGKILL at the end,
        unless the reason is a lost lease, which does not change the outcome. Pass ``within`` if the
        caller will kill the pool after that many seconds: SIGTERM is then sent after half of them,
        and no SIGKILL. A reserved run is ended only if ``reason`` is a cancellation. With any other
        reason, it can still start elsewhere.
        """
        for run_id in self._reserved.keys() & causes if reason == CANCELLED else ():
            self._unplace(run_id)
            stop = StopRequest(reason, causes[run_id])
            outcome = stop.outcome(self._reserved[run_id].assignment, "it had not started")
            self._early_ends[run_id] = Ended(outcome)
        causes = {pk: cause for pk, cause in causes.items() if pk not in self._reserved}
        for run_id in [run_id for run_id in self._waiting if run_id in causes]:
            stop = StopRequest(reason, causes[run_id])
            outcome = stop.outcome(self._waiting.pop(run_id), "it had not started")
            self._pending_events.append(
                Returned((run_id,)) if reason == SHUTDOWN else Ended(outcome)
            )
        for worker in self._workers:
            if affected := {pk: causes[pk] for pk in worker.running if pk in causes}:
                worker.cancel(affected, reason)
                if worker.kind != "shared" and reason != LEASE_LOST:
                    for run_id, cause in affected.items():
                        self._timeouts.stop(worker, run_id, reason, cause, within=within)

    @_synchronized
    def kill_runs(self, causes: Mapping[int, str], *, reason: str) -> None:
        """Kill the workers of these runs now. All their runs end as stopped, not as crashed."""
        self.cancel(causes, reason=reason)
        for worker in self._workers:
            if affected := causes.keys() & worker.running.keys():
                worker.mark_stopping(reason, causes[min(affected)])
                worker.retire()
                self._pending_events += self._timeouts.apply(worker, min(affected), "kill")

    @_synchronized
    def force_stop(self, run_id: int, cause: str, *, reason: str = CANCELLED) -> None:
        """End a cancelled job without waiting for its grace period, unless it is on a loop."""
        worker = self._worker_by_run.get(run_id)
        if worker is not None and worker.has_one_slot:
            self._timeouts.hasten(run_id)
        elif worker is not None and worker.kind == "shared" and run_id not in worker.stops:
            if not worker.is_retired:
                self._workers.recycle(worker, f"to stop run {run_id}")
            self._timeouts.force(worker, run_id, StopRequest(reason, cause))

    @_synchronized
    def placement(self, run_id: int) -> Placement | None:
        """Return the job's kind of worker and its pid, or None if no worker has the job."""
        worker = self._worker_by_run.get(run_id)
        if worker is None:
            return None
        if worker.has_one_slot:
            return Placement("process", worker.pid)
        waits_for = worker.spared_runs if worker.is_retired and run_id in worker.stops else []
        return Placement("loop" if worker.kind == "loop" else "thread", worker.pid, waits_for)

    @_synchronized
    def poll(self, seconds: float) -> list[WorkerEvent]:
        """Wait up to ``seconds`` for events. Raise PoolBroken if the fork server has exited."""
        deadline = self._clock.monotonic() + seconds
        while True:
            events, may_continue = self._poll_once(seconds)
            seconds = deadline - self._clock.monotonic()
            if events or not may_continue or seconds <= 0 or self.ready_runs:
                return events

    @_synchronized
    def kill(self, *, flush: bool = False) -> list[WorkerEvent]:
        """Kill the workers and the processes of their runs. Blocks until they are gone.

        With ``flush``, they first get a moment to flush their buffers. Return the unreported
        checkpoints and outcomes, and the runs that had not begun. All other runs were interrupted,
        or are still reserved.
        """
        if self._server.is_closed:
            return []
        for run_id in self._reserved:
            self._unplace(run_id)
        returned = [Returned(tuple(self._waiting))] if self._waiting else []
        self._waiting.clear()
        outcomes = {each.outcome.run_id: each.outcome for each in self._workers if each.outcome}
        workers = list(self._workers)
        late = self._stop_workers(FLUSH_SECONDS) if flush and self._server.is_alive else []
        self.may_have_left_statement = any(each.is_cancelling for each in workers)
        for event in late:
            # Of the outcomes that arrived while the workers were stopping, keep only successes. A
            # failure may have been caused by the exit handlers, so that run counts as interrupted.
            if isinstance(event, Ended) and event.outcome.state == "succeeded":
                outcomes[event.outcome.run_id] = event.outcome
        returned += self._disconnect()
        kept = [event for event in late if isinstance(event, Checkpointed | Returned)]
        return [*kept, *returned, *map(Ended, outcomes.values())]

    # Starting and stopping

    def _connect(self, server: ForkServerClient | WindowsLauncher, *, is_spawning: bool) -> None:
        self._server = server
        self._timeouts = TimeoutEnforcer(
            self._clock, find_worker=self._worker_by_run.get, send_signal=self._server.send_signal
        )
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._server, selectors.EVENT_READ)
        self._wakeup = native.Wakeup()
        self._selector.register(self._wakeup, selectors.EVENT_READ)
        self._workers.connect(server, self._selector, is_spawning=is_spawning)
        if not self._options.is_fresh:
            self._workers.spawn(self._workers.usual_kind)

    def _disconnect(self) -> list[Returned]:
        """Kill the remaining workers, and return the runs that they had not begun."""
        if not self._server.close():
            pids = [worker.pid for worker in self._workers if worker.pid]
            kill_all(lambda: ProcessTable().started_by(pids))
        returned = []
        for worker in self._workers:
            for kind, run_id, *_rest in (each for each in worker.connection.receive() if each[1:]):
                if kind == "taken":
                    worker.untaken.discard(run_id)
            returned += self._take_back(worker, worker.returnable_runs)
            worker.connection.close()
        self._workers.clear()
        self._terminated.clear()
        self._selector.close()
        self._wakeup.close()
        return returned

    def _stop_workers(self, seconds: float) -> list[WorkerEvent]:
        events: list[WorkerEvent] = []
        self._workers.spare_count = 0
        for worker in self._workers:
            worker.retire()
            if worker.running and worker.outcome is None:
                worker.connection.send("abort")
        deadline = self._clock.monotonic() + seconds
        with contextlib.suppress(PoolBroken):
            while self._workers and (remaining := deadline - self._clock.monotonic()) > 0:
                events += self._poll_once(remaining)[0]
        return events + [Ended(worker.outcome) for worker in self._workers if worker.outcome]

    def _probe_workers(self) -> list[WorkerEvent]:
        now = self._clock.monotonic()
        if now < self._probe_at:
            return []
        self._probe_at = now + PROBE_SECONDS
        events: list[WorkerEvent] = []
        for worker in self._workers.shared():
            events += filter(None, [worker.probe()])
            if worker.kind == "shared" and worker.is_blocked and now > worker.take_by:
                # A thread reports a run and then checks the deadline. If no report has arrived by
                # now, it will therefore decline the run.
                events += self._read_worker(worker)
                if returned := self._take_back(worker, worker.returnable_runs):
                    # The worker still has these runs in its queue, so it must not get them again.
                    worker.retire()
                    events += returned
        return events

    def _handle_leak(self, worker: WorkerHandle, schedules: list[str]) -> Broken | None:
        if worker.is_retired:
            return None
        self._workers.recycle(worker, "out of file descriptors")
        event = Broken(worker.pid, "no_descriptors", tuple(schedules))
        self._last_leak = event, self._clock.monotonic() + LEAK_ALERT_SECONDS
        return event

    # Assigning runs

    def _runs_alone(self, assignment: Assignment) -> bool:
        return (
            self._options.threads == 1
            or assignment.own_process
            or assignment.dedicated_process
            # A timeout may have to be enforced by a kill, and a thread cannot be killed.
            or assignment.timeout_seconds is not None
        )

    def _waiting_in(self, workload: Workload) -> list[Assignment]:
        return [each for each in self._waiting.values() if workload_of(each.job) is workload]

    def _start_waiting(self) -> None:
        """Give waiting runs a process, in order. Schedules go first."""
        if self._waiting:
            idle = self._workers.idle("dedicated")
            for workload in WORKLOADS:
                self._find_processes(self._waiting_in(workload), workload, idle)
        else:
            self._failing_since = None

    def _find_processes(
        self, assignments: Sequence[Assignment], workload: Workload, idle: list[WorkerHandle]
    ) -> None:
        """Start these waiting runs, taking workers from ``idle`` or starting new ones.

        A run is not assigned to a worker that is still loading the project, because another worker
        may become free sooner.
        """
        for assignment in assignments:
            usable = (each for each in idle if not (assignment.own_process and each.run_count))
            if worker := next(usable, None):
                idle.remove(worker)
                worker.workload = workload
            elif self._workers.may_start(workload):
                if not self._workers.affordable_count and (unsuitable := self._workers.idle()):
                    unsuitable[-1].retire()
                    idle[:] = [each for each in idle if not each.is_retired]
                worker = self._workers.spawn("dedicated", workload)
            else:
                return
            if worker.is_ready or not self.is_spawning:
                self._assign(worker, self._waiting.pop(assignment.run_id))
                self._send(worker, [assignment])
                self._workers.recycle_if_worn(worker)

    def _handle_failed_start(self, worker: WorkerHandle) -> None:
        """Give one waiting run to a worker that failed to load the project, so that it fails too.

        If no worker can load the project, the run would otherwise wait forever.
        """
        now = self._clock.monotonic()
        self._workers.has_failed_start, self._failing_since = True, self._failing_since or now
        has_others = any(each.is_ready and not each.is_retired for each in self._workers)
        if has_others and now < self._failing_since + LOAD_FAILURE_SECONDS:
            return
        if self.is_spawning and worker.has_one_slot and not worker.running:
            for assignment in self._waiting_in(worker.workload)[:1]:
                self._assign(worker, self._waiting.pop(assignment.run_id))

    def _assign(self, worker: WorkerHandle, assignment: Assignment) -> None:
        worker.assign(assignment)
        worker.workload = workload_of(assignment.job)
        self._worker_by_run[assignment.run_id] = worker

    def _send(self, worker: WorkerHandle, assignments: Iterable[Assignment]) -> None:
        if batch := [each for each in assignments if each.run_id not in self._reserved]:
            worker.send_runs(batch)

    def _take_back(
        self, worker: WorkerHandle, run_ids: Iterable[int], crash: str = ""
    ) -> list[Returned]:
        """Release runs that the worker has not begun and never will."""
        returned = tuple(pk for pk in run_ids if pk in worker.running)
        worker.run_count -= len(returned)
        for run_id in returned:
            self._release(worker, run_id)
        return [Returned(returned, crash)] if returned else []

    def _unplace(self, run_id: int) -> None:
        """Remove a reserved run from its worker or the waiting list, and drop any end event."""
        self._early_ends.pop(run_id, None)
        if run_id in self._waiting:
            self._waiting.pop(run_id)
        elif worker := self._worker_by_run.get(run_id):
            self._release(worker, run_id)

    def _release(self, worker: WorkerHandle, run_id: int) -> None:
        worker.release(run_id)
        self._worker_by_run.pop(run_id, None)
        self._timeouts.clear(run_id)

    # Handling messages

    def _poll_once(self, seconds: float) -> tuple[list[WorkerEvent], bool]:
        """Return the events of one wait, and False if it timed out or ``wake`` ended it."""
        self._workers.check()
        events, self._pending_events = self._pending_events, []
        timeout = 0.0 if events else min(seconds, self._timeouts.wait_seconds)
        if self._terminated:
            timeout = min(timeout, _SETTLE_SECONDS)
        ready, is_woken = self._select(max(0.0, timeout)), False
        for key, mask in ready:
            if key.fileobj is self._server:
                events += self._read_server()
            elif key.fileobj is self._wakeup:
                self._wakeup.clear()
                is_woken = True
            # Skip a worker whose exit was handled earlier in this loop.
            elif key.data in self._workers:
                if mask & selectors.EVENT_WRITE:
                    key.data.connection.flush()
                if mask & selectors.EVENT_READ:
                    events += self._read_worker(key.data)
        if self._terminated:
            events += self._settle_terminated()
        events += self._timeouts.enforce()
        self._start_waiting()
        # Probe only after reading the messages. A worker may look blocked merely because the node
        # was too busy to read them.
        events += self._probe_workers()
        return events, bool(ready) and not is_woken

    def _select(self, seconds: float) -> list[tuple[selectors.SelectorKey, int]]:
        self._mutex.release()
        try:
            return self._selector.select(seconds)
        finally:
            self._mutex.acquire()

    def _read_worker(self, worker: WorkerHandle) -> list[WorkerEvent]:
        events = [self._handle_message(worker, message) for message in worker.connection.receive()]
        return [event for event in events if event is not None]

    def _handle_message(self, worker: WorkerHandle, message: list[Any]) -> WorkerEvent | None:
        """Apply a worker's message; return an event if it also concerns the node."""
        match message:
            case ["ended", *fields]:
                return self._handle_outcome(worker, decode_outcome(fields))
            case ["taken", run_id]:
                worker.untaken.discard(run_id)
            case ["returned", run_ids]:
                # A worker that was merely slow gets more time, so that it cannot decline for ever.
                worker.take_seconds += TAKE_SECONDS
                return next(iter(self._take_back(worker, run_ids)), None)
            case ["began", run_id, started_at]:
                self._timeouts.start_timeout(worker, run_id, started_at)
            case ["ready"]:
                worker.mark_ready()
                self._workers.has_failed_start, self._failing_since = False, None
            case ["logging", run_id] if isinstance(worker, LoopHandle):
                # The job has ended and its failure is being logged. Clear the timeout, so that
                # waiting behind the failure logs of other runs does not trigger it.
                worker.mark_job_ended(run_id)
                self._timeouts.clear(run_id)
            case ["pong"] if isinstance(worker, LoopHandle):
                worker.mark_responsive()
            case ["turning"] if isinstance(worker, SharedHandle):
                worker.mark_turning()
            case ["broken", "loop_blocked", schedules] if isinstance(worker, LoopHandle):
                return worker.blame(schedules)
            case ["broken", "no_descriptors", schedules]:
                return self._handle_leak(worker, schedules)
            case ["cancelling", is_cancelling]:
                worker.is_cancelling = is_cancelling
            case ["retire"]:
                worker.retire()
            case _:
                return decode_event(message)
        return None

    def _handle_outcome(self, worker: WorkerHandle, outcome: Outcome) -> Ended | None:
        # A process that is being stopped is not reused: its signal may still be on the way.
        if not worker.has_one_slot or not (worker.is_retired or worker.stop):
            ended = worker.ended(outcome)
            job = worker.running[outcome.run_id].job if outcome.run_id in worker.running else ""
            self._release(worker, outcome.run_id)
            if job and worker.growth and not self._workers.max_memory_mb:
                now = self._clock.monotonic()
                self._pending_events += worker.growth.note_end(job, worker.running, now)
            return ended
        self._timeouts.clear(outcome.run_id)
        if worker.stop is not None:
            # The job was asked to stop, but threads that it started may still be working. Kill the
            # worker if it has not flushed its buffers and exited in time.
            self._timeouts.plan(outcome.run_id, "kill", FLUSH_SECONDS)
        worker.retire_with(outcome)
        return None

    def _read_server(self) -> list[WorkerEvent]:
        events: list[WorkerEvent] = []
        for message in self._server.receive():
            if "spawned" in message:
                oldest_request = next(worker for worker in self._workers if not worker.pid)
                oldest_request.mark_spawned(message["spawned"])
            else:
                worker = next(each for each in self._workers if each.pid == message["ended"])
                worker.killed_programs, worker.stderr = message["killed"], message["stderr"]
                events += self._handle_exit(worker, message["exit_code"])
        return events

    def _handle_exit(self, worker: WorkerHandle, exit_code: int) -> list[WorkerEvent]:
        # First handle the messages that the worker sent before it died, which are still in the
        # socket.
        events = self._read_worker(worker)
        if not (worker.is_ready or worker.is_retired):
            self._handle_failed_start(worker)
        displaced = self._take_reserved(worker, exit_code)
        events += self._take_back(worker, worker.returnable_runs, worker.describe_exit(exit_code))
        if exit_code == -signal.SIGTERM and worker.running and not (worker.stop or worker.outcome):
            # SIGTERM ends a worker that is still starting, or whose job has restored the default
            # handler. Wait briefly to see whether the node gets a stop signal too.
            worker.retire()
            self._terminated[worker] = self._clock.monotonic() + stop_signal.SPREAD_SECONDS
        else:
            events += worker.exit_events(exit_code)
            self._remove(worker)
        for each in displaced:
            self.reserve([each], on_loop=self._reserved[each.run_id].on_loop)
        return events

    def _take_reserved(self, worker: WorkerHandle, exit_code: int) -> list[Assignment]:
        """Release an exited worker's reserved runs; return those that get another worker."""
        displaced = []
        for each in [each for each in worker.running.values() if each.run_id in self._reserved]:
            reservation = self._reserved[each.run_id]
            reservation.crashes += 1
            was_killed = exit_code < 0 and not worker.is_hung
            if worker.is_ready or (was_killed and reservation.crashes < MAX_FALSE_STARTS):
                displaced.append(each)
            else:
                self._early_ends[each.run_id] = self._load_failure(worker, each, exit_code)
            self._release(worker, each.run_id)
        return displaced

    def _load_failure(self, worker: WorkerHandle, run: Assignment, exit_code: int) -> WorkerEvent:
        return worker.died([run.run_id], exit_code)

    def _settle_terminated(self) -> list[WorkerEvent]:
        events: list[WorkerEvent] = []
        for worker, deadline in list(self._terminated.items()):
            if self._workers.has_stop_signal:
                events += worker.shutdown_events()
            elif self._clock.monotonic() >= deadline:
                events += worker.exit_events(-signal.SIGTERM)
            else:
                continue
            del self._terminated[worker]
            self._remove(worker)
        return events

    def _remove(self, worker: WorkerHandle) -> None:
        for run_id in list(worker.running):
            self._release(worker, run_id)
        self._workers.remove(worker)
        worker.connection.close()
