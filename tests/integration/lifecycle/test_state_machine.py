"""Random sequences of claims, starts, outcomes, crashes, pauses, edits and user actions.

Hypothesis drives the real dispatcher, lifecycle and sweeper, and checks every invariant after each
step. Time advances by shifting all rows into the past. A second machine adds tasks.

DISTCRON_MACHINE_EXAMPLES and DISTCRON_MACHINE_STEPS set the size. Setting either one also
randomizes the examples.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from typing import Any
from unittest import mock

import pytest
from django.db import OperationalError, connection, models, transaction
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.errors import ScheduleBusy
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import SCHEDULES, TASKS, WORKLOADS
from distcron_app.lifecycle import ClaimedRun, Decision, Failure, Finished, nodes
from distcron_app.lifecycle.nodes import NodeStats
from distcron_app.lifecycle.repairs import clock_steps
from distcron_app.lifecycle.task_runs import with_result_id
from distcron_app.locks.base import new_owner_token, schedule_lock_name
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Attempt, Node, Run, Schedule
from distcron_app.operations import pauses
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.due.lanes import ALL_WORK, Lane
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from distcron_app.transfer.task_schedules import store_task_schedules
from tests import sample_tasks
from tests.clock import OffsetClock
from tests.factories import make_node, make_schedule
from tests.integration.manual_retries import queue_retry
from tests.sizes import size
from tests.transitions import TRANSITIONS

EXAMPLES = int(os.environ.get("DISTCRON_MACHINE_EXAMPLES", size(3, full=12)))
STEPS = int(os.environ.get("DISTCRON_MACHINE_STEPS", "25"))
IS_DEEP = {"DISTCRON_MACHINE_EXAMPLES", "DISTCRON_MACHINE_STEPS"} & os.environ.keys()
CONFIG = Config(lock_backend="memory", lock_ttl_seconds=15, node_lease_seconds=15)
# Longer than a node's lease, so that slow nodes are declared dead.
UP_SECONDS = 3600.0
WHO: dict[str, Any] = {"actor": "siti", "via": "cli"}
FAILURE = Failure(exceptions=("builtins.OSError", "builtins.Exception"))
FINAL = ("succeeded", "failed", "cancelled", "skipped", "lost")
_TICK = timedelta(microseconds=1)
PICK = st.integers(min_value=0, max_value=7)


class Process:
    """A ``runscheduler`` without threads or workers. Tracks its runs and their phases."""

    def __init__(self, backend: MemoryLockBackend, clock: OffsetClock) -> None:
        self.node_id = make_node().pk
        self.leases = LeaseRegistry(15_000, clock=clock)
        self.dispatchers = {
            lane: Dispatcher(
                config=CONFIG,
                clock=clock,
                find_level=lambda name: Level(name=name, parts=("memory",), backend=backend),
                leases=self.leases,
                lane=lane,
            )
            for lane in ([Lane(workload=each) for each in WORKLOADS] if TASKS.jobs else (ALL_WORK,))
        }
        # The dispatcher for the schedules.
        self.dispatcher = next(iter(self.dispatchers.values()))
        self.sweeper = Sweeper(config=CONFIG, clock=clock)
        self.owned: dict[int, ClaimedRun] = {}
        self.ready: list[int] = []
        self.executing: list[int] = []
        self.is_slow = False

    def forget(self, run_ids: list[int]) -> None:
        for run_id in run_ids:
            self.owned.pop(run_id, None)
        self.ready = [pk for pk in self.ready if pk in self.owned]
        self.executing = [pk for pk in self.executing if pk in self.owned]
        self.leases.release_runs(run_ids)


class Machine(RuleBasedStateMachine):
    """Two schedules, three processes, and everything that may happen to them.

    Rules have no preconditions: the state depends on the database clock, and
    Hypothesis requires the same choices on replay.
    """

    def __init__(self) -> None:
        super().__init__()
        self._world = transaction.atomic()
        self._world.__enter__()
        self.clock = OffsetClock()
        self.backend = MemoryLockBackend(clock=self.clock)
        # The offset between stored times and the state machine's time.
        self.moved = timedelta()
        self.schedules: list[int] = []
        self.processes = [Process(self.backend, self.clock) for _ in range(3)]
        self.stale: list[Decision] = []
        self.reports: list[Finished] = []
        # Per schedule: the start of its timetable, and the scheduled times that have had a row.
        self.since: dict[int, datetime] = {}
        self.decided: dict[int, set[datetime]] = {}
        self.recorded_runs: set[int] = set()
        self.tokens: dict[int, int] = {}
        # Per run: its last seen state, and its actual and allowed numbers of job starts.
        self.states: dict[int, str] = {}
        self.start_counts: dict[int, int] = {}
        self.granted: dict[int, int] = {}
        # Runs that may leave a final state in this step.
        self.reopened: set[int] = set()
        self.may_prune = False

    def teardown(self) -> None:
        try:
            if self.schedules:
                self.drain()
        finally:
            transaction.set_rollback(True)
            self._world.__exit__(None, None, None)

    # --- state --------------------------------------------------------------------------

    @initialize(
        policies=st.lists(
            st.fixed_dictionaries(
                {
                    "overlap": st.sampled_from(Schedule.Overlap.values),
                    "max_active": st.sampled_from([None, None, 2]),
                    "max_queued": st.sampled_from([1, 100]),
                    "delivery": st.sampled_from(Schedule.Delivery.values),
                    "max_attempts": st.sampled_from([1, 2]),
                    "misfire": st.sampled_from(Schedule.Misfire.values),
                    "on_resume": st.sampled_from(Schedule.OnResume.values),
                    "start_deadline_seconds": st.sampled_from([None, None, 20]),
                    "spread_seconds": st.sampled_from([0, 0, 4]),
                }
            ),
            min_size=2,
            max_size=2,
        )
    )
    def begin(self, policies: list[dict[str, Any]]) -> None:
        for values in policies:
            schedule = make_schedule(
                kind="interval",
                cron="",
                interval_seconds=10,
                interval_anchor=database_now().replace(microsecond=0),
                backoff="fixed",
                backoff_delays="3",
                backoff_jitter="none",
                keep_succeeded=1,
                keep_failed=1,
                catchup_max=3,
                **values,
            )
            self.schedules.append(schedule.pk)
            self.decided[schedule.pk] = set()
            self.tokens[schedule.pk] = 0
            self.restart_timetable(schedule)
        self.advance_time(10)

    def restart_timetable(self, schedule: Schedule) -> None:
        """After a timetable change, expect scheduled times from the new next run onwards."""
        assert schedule.planned_from is not None
        self.since[schedule.pk] = schedule.planned_from + self.moved

    def schedule(self, pick: int) -> Schedule:
        return Schedule.objects.get(pk=self.schedules[pick % len(self.schedules)])

    def process(self, pick: int, having: str = "") -> Process:
        some = [each for each in self.processes if not having or getattr(each, having)]
        some = some or self.processes
        return some[pick % len(some)]

    def run_of(self, pick: int, *states: str) -> Run | None:
        runs = list(Run.objects.filter(state__in=states).order_by("pk"))
        return runs[pick % len(runs)] if runs else None

    # --- time -----------------------------------------------------------------------------

    @rule(pick=PICK, seconds=st.sampled_from([3, 5, 10, 11, 12, 25, 70, 400]))
    def advance_and_tick(self, pick: int, seconds: int) -> None:
        self.advance_time(seconds)
        for place in range(len(self.processes)):
            self.tick(pick + place, capacity=2, starts=True)

    @rule(seconds=st.sampled_from([1, 3, 5, 11, 12, 25, 70, 400]))
    def advance_time(self, seconds: int) -> None:
        for _ in range(0, seconds, 5):
            self.clock.ahead += min(seconds, 5)
            for process in self.processes:
                if not process.is_slow:
                    process.leases.renew()
        self.move_rows(timedelta(seconds=seconds))
        for process in self.processes:
            if not process.is_slow:
                self.heartbeat(process)

    def move_rows(self, by: timedelta) -> None:
        """Advance time by moving every stored time back by ``by``."""
        self.moved += by
        for model in (Run, Attempt, Node, Schedule):
            _move(model, by)
        for process in self.processes:
            for held in process.leases._entries.values():
                held.since -= by
            for lane, dispatcher in process.dispatchers.items():
                dispatcher._database_time = database_now()
                # Rows that are written without the model keep their version.
                dispatcher._reader = type(dispatcher._reader)(CONFIG, self.clock, lane=lane)
        self.stale = [_earlier(decision, by) for decision in self.stale]

    # --- node actions -----------------------------------------------------------------------

    @rule(pick=PICK, capacity=st.sampled_from([1, 4]), starts=st.booleans())
    def tick(self, pick: int, capacity: int, starts: bool) -> None:
        process = self.process(pick)
        if process.is_slow:
            return
        self.settle(process)
        for dispatcher in process.dispatchers.values():
            self.claim_queued(process, dispatcher, capacity)
        tick = process.dispatcher.tick(process.node_id, capacity)
        assert not tick.invalid
        self.accept(process, list(tick.claimed.runs))
        if starts:
            self.start(pick)

    def claim_queued(self, process: Process, dispatcher: Dispatcher, capacity: int) -> None:
        queued = dispatcher.claim_queued(
            process.node_id, capacity, active_here=process.owned.keys()
        )
        self.accept(process, list(queued.runs))

    @rule(pick=PICK, is_committed=st.booleans())
    def tick_without_response(self, pick: int, is_committed: bool) -> None:
        process = self.process(pick)
        if process.is_slow:
            return
        self.settle(process)
        really = lifecycle.claim

        def lose(*args: Any, **options: Any) -> lifecycle.Claimed:
            if is_committed:
                really(*args, **options)
            raise OperationalError("the answer is lost")

        with mock.patch.object(lifecycle, "claim", lose), contextlib.suppress(OperationalError):
            process.dispatcher.tick(process.node_id, 4)

    @rule(pick=PICK, node=PICK)
    def read_then_claim(self, pick: int, node: int) -> None:
        """A node reads due schedules, is stopped, and claims them much later, without a lock."""
        if self.stale and pick % 2:
            self.claim_stale_decision(node)
        else:
            self.read(pick)

    @rule(pick=PICK)
    def prune_before_stale_claim(self, pick: int) -> None:
        """A run that a suspended node has read runs elsewhere and is pruned before it resumes."""
        self.stale.clear()
        self.advance_time(15)
        self.read(pick)
        for _ in range(2):
            # Observe as after any step, so that rows are seen before they are pruned.
            self.advance_and_tick(pick, 10)
            self.invariants_hold()
            for process in self.processes:
                while process.executing:
                    self.end_job(process, process.executing[0], "succeeded")
            self.invariants_hold()
        self.prune()
        self.claim_stale_decision(pick)

    def claim_stale_decision(self, node: int) -> None:
        if self.stale:
            process = self.process(node)
            claimed = lifecycle.claim([self.stale.pop(0)], process.node_id)
            self.accept(process, list(claimed.runs))

    def read(self, pick: int) -> None:
        schedule = self.schedule(pick)
        seen = schedule.next_run_at
        if schedule.state == "active" and seen is not None and seen <= database_now():
            self.stale.append(
                Decision(
                    schedule_id=schedule.pk,
                    version=schedule.version,
                    seen_next_run_at=seen,
                    next_run_at=schedule.first_after(seen),
                    owner_token=new_owner_token(),
                    run_at=seen,
                )
            )

    @rule(pick=PICK)
    def start(self, pick: int) -> None:
        process = self.process(pick, "ready")
        runs = [process.owned[run_id] for run_id in process.ready]
        process.ready = []
        started = lifecycle.start(runs, process.node_id)
        for run in runs:
            if run.run_id in started:
                self.record_job_start(process, run)
        process.forget([run.run_id for run in runs if run.run_id not in started])

    @rule(pick=PICK, what=st.sampled_from(["cancel", "release", "death"]))
    def interrupt_before_start(self, pick: int, what: str) -> None:
        self.tick(pick, capacity=1, starts=False)
        process = self.process(pick, "ready")
        if not process.ready:
            return
        run = process.owned[process.ready[0]]
        if what == "cancel":
            lifecycle.request_cancel([run.run_id], cause="by siti")
        elif what == "release":
            self.release(self.schedules.index(run.schedule.schedule_id))
        else:
            self.expire_lease(process)
            nodes.declare_dead()
            self.grant(lifecycle.recover().requeued)
        self.start(pick)

    @rule(pick=PICK, what=st.sampled_from(["release", "death"]))
    def revoke_running_attempt(self, pick: int, what: str) -> None:
        """An old attempt reports after another one may have started."""
        self.advance_and_tick(pick, 10)
        self.invariants_hold()
        process = self.process(pick, "executing")
        if not process.executing:
            return
        run_id = process.executing[0]
        if what == "release":
            self.release(self.schedules.index(process.owned[run_id].schedule.schedule_id))
        else:
            self.expire_lease(process)
            nodes.declare_dead()
            self.grant(lifecycle.recover().requeued)
        self.invariants_hold()
        process.is_slow = True
        self.advance_and_tick(pick, 3)
        self.invariants_hold()
        self.end_job(process, run_id, "succeeded")
        process.is_slow = False
        self.heartbeat(process)

    @rule(
        pick=PICK,
        which=PICK,
        end=st.sampled_from(
            ["succeeded", "succeeded", "failed", "failed", "given up", "unreported"]
        ),
    )
    def finish_or_start_job(self, pick: int, which: int, end: str) -> None:
        process = self.process(pick, "executing")
        if not process.executing:
            self.tick(pick, capacity=1, starts=True)
        else:
            self.end_job(process, process.executing[which % len(process.executing)], end)

    def end_job(self, process: Process, run_id: int, end: str) -> None:
        run = process.owned[run_id]
        failure = FAILURE if end == "failed" and run.attempts_left > 0 else None
        report = Finished(
            run_id=run.run_id,
            fencing_token=run.fencing_token,
            owner_token=run.owner_token,
            state="succeeded" if end == "succeeded" else "failed",
            finished_at=database_now(),
            failure=failure,
        )
        if end != "unreported":
            self.report(report)
        self.reports.append(report)
        process.forget([run.run_id])

    @rule(pick=PICK)
    def report_again(self, pick: int) -> None:
        """A report arrives late, or again because its response was lost."""
        if self.reports:
            self.report(self.reports[pick % len(self.reports)])

    def worker_dies(self, pick: int) -> None:
        process = self.process(pick, "executing")
        if process.executing:
            run = process.owned[process.executing[0]]
            recovered = lifecycle.recover_owned(
                [run], reason="worker_died", final_state="failed", detail="signal 9"
            )
            self.grant(recovered.requeued)
            process.forget([run.run_id])

    def requeue_unstarted(self, pick: int) -> None:
        process = self.process(pick, "ready")
        lifecycle.requeue_unstarted([process.owned[run_id] for run_id in process.ready])
        process.forget(list(process.ready))

    @rule(pick=PICK)
    def sweep(self, pick: int) -> None:
        process = self.process(pick)
        if process.is_slow:
            return
        self.settle(process)
        gone = lifecycle.stop_requests(list(process.owned.values())).gone
        process.leases.release_runs(gone)
        process.forget([run_id for run_id in process.ready if run_id in gone])
        swept = process.sweeper.sweep(process.node_id, process.owned.keys(), UP_SECONDS)
        assert not swept.invalid
        self.grant(swept.recovered.requeued)

    @rule()
    def prune(self) -> None:
        lifecycle.prune()
        self.may_prune = True

    # --- node faults ------------------------------------------------------------------------

    @rule(
        pick=PICK,
        fault=st.sampled_from(["crash", "suspend", "wake", "worker_dies", "requeue_unstarted"]),
    )
    def node_fault(self, pick: int, fault: str) -> None:
        getattr(self, fault)(pick)

    def crash(self, pick: int) -> None:
        """A process ends with its jobs; another one starts under a new id."""
        self.expire_lease(self.process(pick))
        self.processes[pick % len(self.processes)] = Process(self.backend, self.clock)

    def suspend(self, pick: int) -> None:
        self.process(pick).is_slow = True
        self.expire_lease(self.process(pick))

    def wake(self, pick: int) -> None:
        self.process(pick).is_slow = False
        self.heartbeat(self.process(pick))

    def expire_lease(self, process: Process) -> None:
        ended = database_now() - timedelta(seconds=1)
        Node.objects.filter(pk=process.node_id).update(expires_at=ended)

    def heartbeat(self, process: Process) -> None:
        if nodes.heartbeat(CONFIG, process.node_id, NodeStats()):
            return
        self.settle(process)
        process.forget(list(process.ready))
        process.node_id = nodes.register(CONFIG)

    # --- user actions -------------------------------------------------------------------------

    @rule(
        pick=PICK,
        action=st.sampled_from(
            [
                *["pause", "resume", "edit", "rewind_next_run_at"],
                *["run_now", "run_again", "cancel", "release"],
            ]
        ),
    )
    def user_action(self, pick: int, action: str) -> None:
        getattr(self, action)(pick)

    def pause(self, pick: int) -> None:
        pauses.pause([self.schedule(pick)], reason="migration", **WHO)

    def resume(self, pick: int) -> None:
        pauses.resume([self.schedule(pick)], **WHO)

    def edit(self, pick: int) -> None:
        previous, schedule = self.schedule(pick), self.schedule(pick)
        seconds = (7, 10, 15)[pick % 3]
        is_change = schedule.interval_seconds != seconds
        schedule.interval_seconds, schedule.notes = seconds, "edited"
        schedule.save()
        # A row that the edit writes covers times of the previous timetable.
        self.record_new_rows(previous, list(schedule.runs.all()))
        if is_change:
            self.restart_timetable(schedule)

    def rewind_next_run_at(self, pick: int) -> None:
        """Rewind directly in the database, to the newest scheduled time, which is never pruned.

        A span that begins there finds a row for its first scheduled time, so coverage of
        this timetable is no longer checked.
        """
        schedule = self.schedule(pick)
        newest = schedule.runs.aggregate(at=models.Max("scheduled_at"))["at"]
        if schedule.state == "active" and newest is not None:
            plain: models.QuerySet[Schedule] = models.QuerySet(Schedule)
            plain.filter(pk=schedule.pk, next_run_at__gt=newest).update(next_run_at=newest)
            self.since.pop(schedule.pk, None)

    def run_now(self, pick: int) -> None:
        with contextlib.suppress(ScheduleBusy):
            lifecycle.queue_manual(self.schedule(pick), by="siti", behind=pick % 4 > 1)

    def run_again(self, pick: int) -> None:
        run = self.run_of(pick, *Run.RETRYABLE_STATES)
        if run is not None:
            self.retry(run.pk)

    def retry(self, run_id: int) -> None:
        with contextlib.suppress(ScheduleBusy):
            assert queue_retry(run_id) is not None
            self.reopened.add(run_id)
            self.grant([run_id])

    def cancel(self, pick: int) -> None:
        run = self.run_of(pick, *Run.OPEN_STATES)
        if run is not None:
            lifecycle.request_cancel([run.pk], cause="by siti")

    def release(self, pick: int) -> None:
        schedule = self.schedule(pick)
        released = lifecycle.release(schedule.pk)
        self.grant(released.runs.requeued)
        self.backend.force_release(schedule_lock_name(schedule.pk))

    # --- bookkeeping ----------------------------------------------------------------------------

    def settle(self, process: Process) -> None:
        for dispatcher in process.dispatchers.values():
            self.accept(process, dispatcher.reconcile_claims(process.node_id), is_read_back=True)

    def accept(
        self, process: Process, runs: list[ClaimedRun], *, is_read_back: bool = False
    ) -> None:
        for run in runs:
            assert run.run_id not in process.owned, "a node has two attempts of one run"
            newest = self.tokens[run.schedule.schedule_id]
            # Runs that are read back were claimed earlier, and others may have claimed since.
            assert is_read_back or run.fencing_token > newest, "an old fencing token"
            self.tokens[run.schedule.schedule_id] = max(newest, run.fencing_token)
            process.owned[run.run_id] = run
            if run.state == Run.State.RUNNING:
                self.record_job_start(process, run)
            else:
                process.ready.append(run.run_id)

    def record_job_start(self, process: Process, run: ClaimedRun) -> None:
        process.executing.append(run.run_id)
        starts = self.start_counts[run.run_id] = self.start_counts.get(run.run_id, 0) + 1
        allowed = 1 + self.granted.get(run.run_id, 0)
        assert starts <= allowed, f"run {run.run_id} ({run.delivery}): {starts} starts"

    def grant(self, run_ids: Any) -> None:
        """Allow one more job start for a run that was requeued for a valid reason."""
        for run in Run.objects.filter(pk__in=list(run_ids), attempt__gt=0):
            self.granted[run.pk] = run.attempt

    def report(self, report: Finished) -> None:
        before = Run.objects.filter(pk=report.run_id).first()
        result = lifecycle.finish([report])
        owns = before is not None and (before.fencing_token, before.owner_token) == (
            report.fencing_token,
            report.owner_token,
        )
        is_accepted = report.run_id not in result.rejected
        assert not is_accepted or owns, "a report from a non-owner was accepted"
        if is_accepted and before is not None and before.state == Run.State.LOST:
            self.reopened.add(report.run_id)
        self.grant(result.retried)

    # --- invariants -------------------------------------------------------------------------------

    @invariant()
    def invariants_hold(self) -> None:
        runs = list(Run.objects.filter(schedule__in=self.schedules))
        schedules = list(Schedule.objects.filter(pk__in=self.schedules))
        self.check_transitions(runs)
        self.check_attempt_limits(runs)
        self.check_single_owner(runs)
        for schedule in schedules:
            own = [run for run in runs if run.schedule_id == schedule.pk]
            self.check_occurrence_rows(schedule, own)
            self.check_active_limit(schedule, own)
            assert schedule.fencing_token >= self.tokens[schedule.pk]

    def check_transitions(self, runs: list[Run]) -> None:
        now = {run.pk: str(run.state) for run in runs}
        for pk, state in self.states.items():
            if pk not in now:
                assert self.may_prune, f"run {pk} is gone"
                assert state in FINAL, f"run {pk} was {state} when it was pruned"
            elif now[pk] != state:
                assert now[pk] in _reachable(state), f"run {pk}: {state} to {now[pk]}"
                assert state not in FINAL or pk in self.reopened, f"run {pk} was {state}"
        self.states, self.may_prune = now, False
        self.reopened.clear()

    def check_attempt_limits(self, runs: list[Run]) -> None:
        for run in runs:
            repeats = run.delivery in Schedule.REPEATING_DELIVERIES
            assert run.recoveries <= repeats
            assert run.attempt <= 1 + self.granted.get(run.pk, 0)

    def check_single_owner(self, runs: list[Run]) -> None:
        states = (*Run.ACTIVE_STATES, Run.State.LOST)
        tokens = {
            run.pk: (run.fencing_token, run.owner_token) for run in runs if run.state in states
        }
        owners = [
            run_id
            for process in self.processes
            for run_id, run in process.owned.items()
            if tokens.get(run_id) == (run.fencing_token, run.owner_token)
        ]
        assert len(owners) == len(set(owners))

    def record_new_rows(self, schedule: Schedule, runs: list[Run]) -> None:
        decided = self.decided[schedule.pk]
        for run in runs:
            if run.pk not in self.recorded_runs:
                self.recorded_runs.add(run.pk)
                decided |= {at + self.moved for at in _scheduled_times(schedule, run)}

    def check_occurrence_rows(self, schedule: Schedule, runs: list[Run]) -> None:
        self.record_new_rows(schedule, runs)
        decided = self.decided[schedule.pk]
        since = self.since.get(schedule.pk)
        if schedule.next_run_at is None or since is None:
            return
        for at in _between(schedule, since - self.moved, schedule.next_run_at):
            assert at + self.moved in decided, f"{at} of {schedule.key} left no row"
        # Earlier times are settled. Pruned rows are remembered.
        self.since[schedule.pk] = schedule.next_run_at - _TICK + self.moved

    def check_active_limit(self, schedule: Schedule, runs: list[Run]) -> None:
        active = [
            run
            for run in runs
            if run.state in Run.ACTIVE_STATES or (run.state == Run.State.QUEUED and run.attempt)
        ]
        limit = schedule.active_limit
        assert limit is None or len(active) <= limit, f"{active} active of {schedule.overlap}"

    def drain(self) -> None:
        """Without further faults, every open run finishes."""
        # Not a pause, which would hold the waiting runs.
        Schedule.objects.of(SCHEDULES).update(state="exhausted", next_run_at=None)
        Schedule.objects.of(TASKS).update(state="active")
        for process in self.processes:
            self.expire_lease(process)
        self.processes = [Process(self.backend, self.clock)]
        for _ in range(60):
            if not Run.objects.open().exists():
                return
            self.advance_time(20)
            self.sweep(0)
            self.tick(0, 4, starts=True)
            for _ in range(4):
                self.finish_or_start_job(0, 0, "succeeded")
        rows = list(Run.objects.open().values_list("pk", "state", "reason", "attempt", "due_at"))
        raise AssertionError(f"never ends: {rows}")


class TaskMachine(Machine):
    """Adds a task as a third schedule, to which the other rules and invariants apply too."""

    def __init__(self, use_tasks: Callable[..., None]) -> None:
        super().__init__()
        self.use_tasks = use_tasks
        # Per committed call: the earliest start in the state machine's time, if it was deferred.
        self.calls: dict[int, datetime | None] = {}

    @initialize(
        policy=st.fixed_dictionaries(
            {
                "max_active": st.sampled_from([None, 2]),
                "delivery": st.sampled_from(Schedule.Delivery.values),
                "max_attempts": st.sampled_from([2, 1]),
            }
        )
    )
    def begin_tasks(self, policy: dict[str, Any]) -> None:
        fixed = {"backoff": "fixed", "backoff_delays": [3], "backoff_jitter": "none"}
        self.use_tasks({"*": policy | fixed | {"keep_succeeded": 1, "keep_failed": 1}})
        job = registry.get(f"task:{sample_tasks.add.module_path}")
        store_task_schedules("test", [job])
        self.task_id = Schedule.objects.get(job=job.name).pk
        self.schedules.append(self.task_id)
        self.decided[self.task_id], self.tokens[self.task_id] = set(), 0
        self.enqueue([None, None, 20, 600], priority=0, commits=True)

    @rule(
        delays=st.lists(st.sampled_from([None, None, 4, 20, 600]), min_size=1, max_size=3),
        priority=st.sampled_from([0, 100, -100]),
        commits=st.sampled_from([True, True, False]),
    )
    def enqueue(self, delays: list[int | None], priority: int, commits: bool) -> None:
        calls = {}
        with transaction.atomic():
            for delay in delays:
                run_after = database_now() + timedelta(seconds=delay) if delay else None
                result = sample_tasks.add.using(priority=priority, run_after=run_after).enqueue(1)
                calls[with_result_id(result.id).get().pk] = run_after and run_after + self.moved
            transaction.set_rollback(not commits)
        if commits:
            self.calls |= calls

    @rule(pick=PICK, action=st.sampled_from(["pause", "resume", "cancel", "cancel and retry"]))
    def act_on_task(self, pick: int, action: str) -> None:
        if action in ("pause", "resume"):
            getattr(self, action)(self.schedules.index(self.task_id))
        elif ids := list(Run.objects.of(TASKS).open().order_by("-pk").values_list("pk", flat=True)):
            run_id = ids[pick % len(ids)]
            lifecycle.request_cancel([run_id], cause="by siti")
            self.invariants_hold()
            if action != "cancel" and self.states[run_id] == "cancelled":
                self.retry(run_id)
        self.invariants_hold()
        self.advance_and_tick(pick, 5)

    @rule(pick=PICK)
    def repair_clock(self, pick: int) -> None:
        """The waiting tasks were enqueued while the clock was an hour ahead."""
        waiting = Run.objects.of(TASKS).filter(state="queued", attempt=0)
        at_once = waiting.filter(pk__in=[pk for pk, after in self.calls.items() if not after])
        at_once.update(due_at=database_now() + timedelta(hours=1))
        clock_steps.rewind_open_runs()
        assert not at_once.filter(due_at__gt=database_now()).exists()
        self.tick(pick, capacity=4, starts=True)

    def edit(self, pick: int) -> None:
        if self.schedule(pick).workload is SCHEDULES:
            super().edit(pick)

    def run_now(self, pick: int) -> None:
        if self.schedule(pick).workload is SCHEDULES:
            super().run_now(pick)

    def claim_queued(self, process: Process, dispatcher: Dispatcher, capacity: int) -> None:
        paused = Run.objects.of(TASKS).filter(state="queued", schedule__state="paused")
        held = set(paused.exclude(reason=Run.Reason.AGAIN).values_list("pk", flat=True))
        before = set(process.owned)
        super().claim_queued(process, dispatcher, capacity)
        for run_id in process.owned.keys() - before:
            assert run_id not in held, f"task {run_id} was claimed during a pause"
            is_task_lane = dispatcher is process.dispatchers[Lane(workload=TASKS)]
            assert (run_id in self.calls) == is_task_lane, f"run {run_id} took the wrong slot"

    def record_job_start(self, process: Process, run: ClaimedRun) -> None:
        super().record_job_start(process, run)
        if run_after := self.calls.get(run.run_id):
            assert database_now() + self.moved >= run_after, f"task {run.run_id} started early"

    @invariant()
    def only_committed_tasks_exist_and_none_is_dropped(self) -> None:
        for run in Run.objects.of(TASKS):
            assert run.pk in self.calls, f"task {run.pk} was rolled back"
            assert run.state != "skipped", f"task {run.pk} was skipped: {run.reason}"
            assert run.state != "cancelled" or run.reason == "cancelled", f"task {run.pk}"


def _move(model: type[models.Model], by: timedelta) -> None:
    """Move all times in the rows back, including those in a run's details."""
    fields = [
        field
        for field in model._meta.concrete_fields
        if isinstance(field, models.DateTimeField) or field.name == "details"
    ]
    # Oldest first, because a time may move to another row's previous value.
    order = "scheduled_at" if model is Run else "pk"
    rows: models.QuerySet[Any] = models.QuerySet(model)
    names = [field.attname for field in fields]
    changed = [
        [
            field.get_db_prep_save(_moved(value, by), connection)
            for field, value in zip(fields, values, strict=True)
        ]
        + [model._meta.pk.get_db_prep_save(pk, connection)]
        for pk, *values in rows.order_by(order).values_list("pk", *names)
    ]
    columns = ", ".join(f"{field.column} = %s" for field in fields)
    with connection.cursor() as cursor:
        cursor.executemany(f"UPDATE {model._meta.db_table} SET {columns} WHERE id = %s", changed)


def _moved(value: Any, by: timedelta) -> Any:
    if isinstance(value, datetime):
        return value - by
    if isinstance(value, dict) and "first_at" in value:
        ends = {name: datetime.fromisoformat(value[name]) - by for name in ("first_at", "last_at")}
        return value | {name: at.isoformat() for name, at in ends.items()}
    return value


def _earlier(decision: Decision, by: timedelta) -> Decision:
    at, then = decision.seen_next_run_at - by, decision.next_run_at
    return Decision(
        schedule_id=decision.schedule_id,
        version=decision.version,
        seen_next_run_at=at,
        next_run_at=None if then is None else then - by,
        owner_token=decision.owner_token,
        run_at=at,
    )


def _reachable(state: str) -> set[str]:
    """Return a run's possible states after one step, in which it may be recovered and expire."""
    once = TRANSITIONS[state]
    return set(once).union(*(TRANSITIONS[after] for after in once))


def _scheduled_times(schedule: Schedule, run: Run) -> list[datetime]:
    """Return the scheduled times that a newly written row covers."""
    if run.scheduled_at is None:
        return []
    if not run.details or "count" not in run.details:
        return [run.scheduled_at]
    first, last = (datetime.fromisoformat(run.details[name]) for name in ("first_at", "last_at"))
    instants = [first, *_between(schedule, first, last), last]
    assert (run.scheduled_at, run.details["count"]) == (first, len(instants))
    return instants


def _between(schedule: Schedule, after: datetime, before: datetime) -> Iterator[datetime]:
    at = schedule.first_after(after)
    while at is not None and at < before:
        yield at
        at = schedule.first_after(at)


def _check(machine: Callable[[], Machine]) -> None:
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=EXAMPLES,
            stateful_step_count=STEPS,
            deadline=None,
            database=None,
            derandomize=not IS_DEEP,
            # Shrinking takes minutes, so skip it in the default run.
            phases=[Phase.generate, Phase.shrink] if IS_DEEP else [Phase.generate],
            suppress_health_check=list(HealthCheck),
            print_blob=True,
        ),
    )


@pytest.mark.tier("ci")
@pytest.mark.django_db
def test_invariants_hold_for_any_sequence_of_events() -> None:
    _check(Machine)


@pytest.mark.tier("ci")
@pytest.mark.django_db
def test_invariants_hold_with_tasks(use_tasks: Callable[..., None]) -> None:
    _check(lambda: TaskMachine(use_tasks))


@pytest.mark.django_db
def test_times_skipped_by_an_edit_are_those_of_the_previous_interval() -> None:
    machine = Machine()
    try:
        machine.begin([{}, {}])
        machine.advance_time(70)
        machine.edit(0)
        machine.invariants_hold()
        (skipped,) = machine.schedule(0).runs.all()
        first, last = (datetime.fromisoformat(skipped.details[k]) for k in ("first_at", "last_at"))
        assert skipped.details["count"] == (last - first) / timedelta(seconds=10) + 1 >= 8
    finally:
        machine.teardown()
