"""The main loop of a node.

The loop's thread owns the claims, the worker pool and the writes about their runs. Background
threads with their own connections renew the heartbeat and the leases, so a slow iteration does not
make the node look dead. Jobs run in worker processes, so a job that holds the GIL cannot block
those threads either.
"""

import random
import signal
import threading
from collections.abc import Callable
from types import FrameType

from django.db import DatabaseError, InterfaceError, close_old_connections

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.compiled import ExistsBatch
from distcron_app.database.failover import current_primary, follow_primary
from distcron_app.database.limits import short_sqlite_waits
from distcron_app.jobs.background_validation import validating_in_background
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle import Claimed, node_controls
from distcron_app.locks.wakeup import WakeupListener
from distcron_app.locks.wakeup_pipes import PipeListener
from distcron_app.models import Maintenance, Run
from distcron_app.platforms import signals_named
from distcron_app.scheduler.celery.publisher import CeleryPublisher
from distcron_app.scheduler.claiming.claimer import Claimer, affects_every_lane
from distcron_app.scheduler.claiming.dispatch import Dispatcher, Tick
from distcron_app.scheduler.claiming.lock_gate import LockGate
from distcron_app.scheduler.contention import BlockedRows
from distcron_app.scheduler.due.lanes import Lane, node_lanes
from distcron_app.scheduler.hot_restart import ParentLink, RestartRelay
from distcron_app.scheduler.housekeeping.copy_watch import CopyWatch
from distcron_app.scheduler.housekeeping.pruner import Pruner
from distcron_app.scheduler.housekeeping.replanning import SLICE_SECONDS
from distcron_app.scheduler.housekeeping.sweeper import SWEEP_SECONDS, Sweeper, SweepResult
from distcron_app.scheduler.liveness.health import NodeHealth
from distcron_app.scheduler.liveness.heartbeat import CodeState
from distcron_app.scheduler.liveness.leases import FindLevel
from distcron_app.scheduler.liveness.systemd import LivenessNotifier
from distcron_app.scheduler.liveness.watchdog import EXIT_BROKEN, HANG_SECONDS, Watchdog
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.logging.event_text import skip_fields
from distcron_app.scheduler.runs.outcome_writer import FLUSH_SECONDS
from distcron_app.scheduler.runs.supervisor import RunSupervisor, SpawningSupervisor
from distcron_app.scheduler.sent_tasks import TaskTracker
from distcron_app.scheduler.session import NodeSession
from distcron_app.scheduler.shutdown import Shutdown
from distcron_app.workers.events import (
    GROWTH_MARK,
    PoolBroken,
    describe_fault,
    describe_growth,
    describe_memory_shortage,
)
from distcron_app.workers.node_side.pool import ProcessPool

# How often a node logs that it lacks memory.
_MEMORY_LOG_SECONDS = 600.0


class Scheduler:
    """One node. ``pool`` must already be started. ``parent`` is given under ``--hot-restart``."""

    _exits_when_idle = False

    def __init__(
        self,
        *,
        config: Config,
        pool: ProcessPool,
        find_level: FindLevel,
        log: EventLog,
        clock: Clock,
        parent: ParentLink | None = None,
    ) -> None:
        session = NodeSession(
            config=config,
            clock=clock,
            log=log,
            executor=pool,
            wake=pool.wake,
            parent_id=parent.parent_id if parent else None,
        )
        self._session = session
        self._heartbeat = session.heartbeat
        self._pool = pool
        self._log = log
        self._health = NodeHealth(
            find_level, log, clock=clock, stall_seconds=config.node_lease_seconds
        )
        self._sweeper = Sweeper(config=config, clock=clock)
        self._copy = CopyWatch(log, self._sweeper.notifier, clock)
        self._gate = LockGate(config, clock, find_level)
        self._supervisor = (SpawningSupervisor if pool.is_spawning else RunSupervisor)(
            session, pool, health=self._health, on_crash=self._sweeper.request_sweep
        )
        lanes = node_lanes(has_loops=not self._supervisor.is_fresh)
        self._claimers = [self._create_claimer(lane, find_level) for lane in lanes]
        self._shutdown = Shutdown(
            session, pool, supervisor=self._supervisor, health=self._health, on_drain=self._on_drain
        )
        self._restarts = (
            RestartRelay(parent, session, self._shutdown, self._publish_status) if parent else None
        )
        self._publisher = CeleryPublisher(
            config=config, clock=clock, find_level=find_level, heartbeat=session.heartbeat, log=log
        )
        self._tasks = TaskTracker(session)
        self._pruner = Pruner(clock=clock, log=log, shard=lambda: session.heartbeat.shard)
        self._liveness = LivenessNotifier(clock, log)
        self._blocked_steps = BlockedRows(clock)
        self._sweep_queries = ExistsBatch()
        self._woken = threading.Event()
        self._has_new_task = threading.Event()
        self._pipe = PipeListener(self._on_wakeup, self._on_new_task)
        self._has_left = False
        self._primary = current_primary()
        self._status_requested = False
        self._in_maintenance = False
        self._is_paused = False
        self._has_swept = True
        self._has_backlog = False
        self._memory_log_at = 0.0
        self._housekeeping_seconds = 0.0

    def report_code(self, state: CodeState) -> None:
        """Report whether the code on disk has changed, with the next heartbeat. Thread-safe."""
        self._heartbeat.code = state

    def run(self, watchdog: Watchdog, on_ready: Callable[[], None] = lambda: None) -> int:
        """Register, loop until stopped, and return the exit code.

        Raise DatabaseError if the node cannot register.
        """
        watchdog.catch_stop_signals(self._shutdown.time_drain, self._shutdown.longest_seconds)
        for signum in signals_named("SIGUSR1"):
            signal.signal(signum, self._on_status_signal)
        self._sweeper.notifier.start()
        self._copy.examine()
        self._heartbeat.update_stats(alert=self._copy.problem)
        self._register()
        listener = WakeupListener(self._on_wakeup, self._on_new_task if TASKS.is_used else None)
        listener.start()
        self._open_pipe()
        try:
            self._log("started", node=self._session.node_id)
            self._pruner.start()
            self._liveness.ready()
            on_ready()
            with (
                short_sqlite_waits(),
                validating_in_background(exits_when_idle=self._exits_when_idle),
            ):
                return self._loop(watchdog)
        except PoolBroken as error:
            self._log("pool_broken", error=str(error))
            self._shutdown.abort(Run.Reason.WORKER_DIED, Run.State.FAILED, str(error))
            return EXIT_BROKEN
        finally:
            listener.stop()
            self._publisher.stop()
            self._tasks.stop()
            self._pruner.stop()
            self._pruner.join()
            self._session.stop()
            self._copy.close()
            self._close_pipe()

    def _open_pipe(self) -> None:
        self._pipe.start()

    def _close_pipe(self) -> None:
        self._pipe.close()

    def _register(self) -> None:
        self._session.start()

    def _is_ready(self) -> bool:
        """Return whether the node may begin to claim. Called only after the first sweep."""
        return not (self._restarts and self._restarts.is_candidate)

    def _should_drain(self) -> bool:
        # A stalled node drains and exits, so that it is restarted and other nodes recover its runs.
        # A retired node first lets its jobs finish.
        return self._health.is_stalled and not (self._shutdown.is_retired and self._pool.in_flight)

    def _create_claimer(self, lane: Lane, find_level: FindLevel) -> Claimer:
        session, supervisor = self._session, self._supervisor
        threads = supervisor.slots_by_workload[lane.workload or SCHEDULES]
        slots = supervisor.loop_slots if lane.is_loop else threads
        dispatcher = Dispatcher(
            config=session.config,
            clock=session.clock,
            find_level=find_level,
            leases=session.leases,
            lane=lane,
            gate=self._gate,
            ended_runs=supervisor.ended_runs,
            succession=slots.succession,
        )
        return Claimer(session, supervisor, slots=slots, dispatcher=dispatcher)

    def _loop(self, watchdog: Watchdog) -> int:
        timeout = 0.0
        while True:
            self._wait_for_events(timeout)
            watchdog.reset()
            self._publish_status()
            if (exit_code := self._shutdown.handle_signals(watchdog.stop_signals)) is not None:
                return exit_code
            self._session.cancel_lost_leases()
            try:
                timeout = self._run_once()
                self._health.database_succeeded(
                    has_swept=self._has_swept, rejected_count=len(self._session.blocked.rejected)
                )
            except (DatabaseError, InterfaceError) as error:
                self._heartbeat.mark_loop_waiting()
                timeout = self._health.database_failed(error)
            if self._has_left:
                return 0
            if not self._shutdown.is_stopping and self._should_drain():
                # Unless the node has stalled, let workers finish loading. Otherwise, a time limit
                # shorter than their load time would never start a run.
                self._shutdown.begin_drain(keeps_loading=not self._health.is_stalled)
            if (exit_code := self._shutdown.finish_drain()) is not None:
                return EXIT_BROKEN if self._health.is_stalled else exit_code

    def _run_once(self) -> float:
        """Flush outcomes, sweep, claim and start runs. Return the next poll timeout in seconds."""
        close_old_connections()
        follow_primary()
        if (primary := current_primary()) != self._primary:
            self._primary = primary
            self._pool.announce_primary(primary.server)
        lifecycle.prepare_connection(self._session.node_id)
        self._heartbeat.mark_loop_alive()
        self._flush()
        self._reconcile()
        self._gate.recheck()
        self._health.update_locks(self._gate.unavailable)
        if self._restarts:
            self._restarts.read_messages()
        if self._woken.is_set():
            self._woken.clear()
            for claimer in self._claimers:
                claimer.wake()
            self._sweeper.request_sweep()
        if self._has_new_task.is_set():
            self._has_new_task.clear()
            for claimer in self._claimers:
                if claimer.workload.has_calls:
                    claimer.wake()
        if self._shutdown.is_retired:
            return self._finish_jobs()
        if not self._is_claim_near():
            self._sweep_if_due()
        if self._is_on_hold:
            self._supervisor.requeue_waiting()
        if self._shutdown.is_stopping:
            for slots in self._supervisor.all_slots:
                self._supervisor.requeue_waiting(slots)
        self._supervisor.requeue_stranded()
        if self._heartbeat.may_claim:
            self._supervisor.start_ready()
        pause = min(FLUSH_SECONDS, self._session.config.poll_seconds)
        if self._shutdown.is_draining or not self._is_ready():
            return pause
        # Start publishing only after the first sweep, which detects maintenance mode.
        self._publisher.start()
        if self._is_on_hold or not self._heartbeat.may_claim:
            return pause
        timeout = self._claim()
        if self._supervisor.refill(min(FLUSH_SECONDS, self._seconds_until_due), self._is_needed):
            return 0.0
        return min(timeout, SLICE_SECONDS) if self._has_backlog else timeout

    def _is_needed(self) -> bool:
        """Return True if the next iteration should begin now."""
        return self._woken.is_set() or not self._heartbeat.may_claim

    def _finish_jobs(self) -> float:
        """Run one iteration of a node that a hot restart has replaced; return the poll timeout.

        Waiting runs are requeued each time, because workers may return unstarted runs at any
        moment.
        """
        self._supervisor.requeue_waiting()
        self._pool.release_idle_workers()
        self._sweep_if_due()
        return FLUSH_SECONDS if self._session.outcomes.pending_count else SWEEP_SECONDS / 4

    def _wait_for_events(self, timeout: float) -> None:
        # Wake in time to write the jobs' buffered progress, except during a database outage, when
        # that would shorten the backoff.
        if not self._health.database_error:
            timeout = min(timeout, self._session.progress.wait_seconds)
        self._supervisor.handle_events(self._pool.poll(min(timeout, HANG_SECONDS / 10)))
        for slots in self._supervisor.all_slots:
            slots.prefetch.record_poll(is_busy=slots.in_flight > 0)

    def _publish_status(self) -> None:
        """Update the process manager and the heartbeat. Must work without the database."""
        running = self._pool.in_flight - len(self._supervisor.loading)
        claimed = len(self._supervisor.waiting)
        # A retired node (one that a hot restart has replaced) does not report liveness. Its reports
        # would hide from systemd or the probe that its successor has stopped.
        if not (self._health.is_stalled or self._shutdown.is_retired):
            self._liveness.alive(f"{running} running, {claimed} claimed")
        self._health.update_sharing(self._gate.refused.sharing, self._publisher.lock_sharing)
        alert = self._health.alert(
            clock_offset_ms=self._heartbeat.clock_offset_ms,
            broker_error=self._publisher.error,
            connection_error=self._sweeper.notifier.connection_error,
        )
        faults = [describe_fault(each.fault, each.schedules) for each in self._pool.faults]
        if self._heartbeat.has_failed or self._shutdown.is_retired:
            self._sweeper.notifier.forget_errors()
        # Put a problem with sending alerts first, because the stored text may be truncated.
        notifier = self._sweeper.notifier
        problems = [notifier.problem(), self._copy.problem, notifier.report_faults(faults), alert]
        problems += (claimer.failures.cause for claimer in self._claimers)
        problems.append(self._memory_problem())
        if self._restarts:
            problems.append(self._restarts.problem)
        # Put the warning about a worker's growing memory last, because the doctor command splits
        # the text at GROWTH_MARK.
        if growing := self._pool.growing:
            problems.append(GROWTH_MARK + describe_growth(*growing))
            self._sweeper.notifier.report_growth(describe_growth(*growing))
        alert = "; ".join(filter(None, dict.fromkeys(problems)))
        self._heartbeat.update_stats(running=self._pool.taken_slots(SCHEDULES), alert=alert)
        if self._status_requested:
            self._status_requested = False
            self._log(
                "status",
                node=str(self._session.node_id),
                claimed=claimed,
                running=running,
                unwritten=self._session.outcomes.pending_count,
                draining=self._shutdown.is_draining,
                database=self._health.database_error or "up",
                locks=self._health.lock_errors or "up",
            )

    def _memory_problem(self) -> str:
        """Return why runs wait although slots are free, or ""."""
        if not any(each.lacks_memory for each in self._supervisor.slots_by_workload.values()):
            return ""
        megabytes, now = round(self._pool.process_mb), self._session.clock.monotonic()
        if now >= self._memory_log_at:
            self._memory_log_at = now + _MEMORY_LOG_SECONDS
            self._log("memory_full", running=self._pool.in_flight, process_mb=megabytes)
        return describe_memory_shortage(megabytes)

    def _flush(self) -> None:
        self._session.save_flags()
        self._session.flush(force=self._shutdown.is_draining)

    def _is_claim_near(self) -> bool:
        """Return whether a schedule is due now, or would become due during a sweep.

        A schedule that is not due yet does not delay an overdue sweep.
        """
        if any(each.dispatcher.is_due for each in self._claimers):
            return True
        return (
            self._seconds_until_due < self._housekeeping_seconds and not self._sweeper.is_overdue()
        )

    @property
    def _seconds_until_due(self) -> float:
        return min(each.dispatcher.seconds_until_due for each in self._claimers)

    def _sweep_if_due(self) -> None:
        """Write the totals and sweep, if a sweep is due."""
        if not self._sweeper.is_due():
            return
        started_at, self._has_swept = self._session.clock.monotonic(), False
        # Postpone the next sweep now, in case this one fails. It is postponed again at the end, so
        # that slow sweeps leave time for the runs.
        self._sweeper.postpone()
        self._blocked_steps.call("totals", self._session.totals.write, None)
        with self._sweep_queries.active():
            self._has_backlog = self._sweep()
        self._has_swept = True
        seconds = self._session.clock.monotonic() - started_at
        # If the sweep left work undone, sweep again after as long as this one took. Sweeps then get
        # half of the loop's time.
        self._sweeper.postpone(seconds if self._has_backlog else SWEEP_SECONDS)
        # Update the estimate of how long a sweep takes. It rises at once but falls slowly, because
        # only some sweeps write the totals.
        self._housekeeping_seconds = max(seconds, (seconds + 3 * self._housekeeping_seconds) / 4)

    def _reconcile(self) -> None:
        """Resolve commits whose response was lost, and reregister if declared dead."""
        for claimer in self._claimers:
            claimer.reconcile()
        self._supervisor.reconcile_starts()
        if self._heartbeat.fenced:
            dropped = self._supervisor.requeue_waiting()
            self._copy.examine_again()
            self._session.reregister(
                dropped=dropped,
                drain_seconds=self._shutdown.seconds_left,
                is_retired=self._shutdown.is_retired,
            )

    def _sweep(self) -> bool:
        """Sweep, and return whether work is left for the next sweep."""
        session, heartbeat = self._session, self._heartbeat
        for seconds in heartbeat.check_clock(self._sweep_queries.read_clock):
            self._log("clock_stepped", seconds=round(seconds, 1))
            self._sweeper.clock_stepped()
        self._supervisor.drop_waiting(session.apply_cancellations())
        known_runs = session.runs.ids | self._publisher.in_flight
        if self._shutdown.is_retired:
            # A retired node's settings and jobs are outdated, so it leaves housekeeping and alerts
            # to other nodes.
            result = SweepResult(
                recovered=self._sweeper.recover_strays(session.node_id, known_runs)
            )
        else:
            result = self._sweeper.sweep(
                session.node_id, known_runs, heartbeat.database_up_seconds, heartbeat.late_seconds
            )
        result.log_to(self._log)
        self._tasks.sweep()
        now = heartbeat.database_time()
        session.outcomes.count_recovered(result.recovered, Run.State.LOST)
        session.totals.ended(Run.State.CANCELLED, now, result.cancelled)
        session.outcomes.count_skipped(result.expired + self._publisher.take_skipped_count())
        heartbeat.update_stats(claimed_last_hour=session.totals.claimed_last_hour(now))
        if self._shutdown.is_retired:
            return False
        self._blocked_steps.call("copy", self._copy.sweep, None)
        self._apply_maintenance_mode(result.maintenance)
        self._apply_pause(node_controls.is_paused(session.node_id))
        self._publisher.set_paused(self._is_on_hold)
        if result.is_draining and not self._shutdown.is_draining:
            self._log("drain_asked")
            self._shutdown.begin_drain()
        if self._restarts:
            self._restarts.check_requests(self._pool.warm_up)
        return result.has_backlog

    def _apply_maintenance_mode(self, mode: Maintenance | None) -> None:
        if mode is not None and not self._in_maintenance:
            self._log("maintenance_on", by=mode.by, reason=mode.reason, until=mode.until)
        elif mode is None and self._in_maintenance:
            self._log("maintenance_off")
        self._in_maintenance = mode is not None

    def _apply_pause(self, is_paused: bool) -> None:
        if is_paused != self._is_paused:
            self._log("node_paused" if is_paused else "node_resumed")
        self._is_paused = self._sweeper.notifier.is_node_paused = is_paused

    @property
    def _is_on_hold(self) -> bool:
        return self._in_maintenance or self._is_paused

    def _claim(self) -> float:
        """Claim and start runs in each lane. Return the next poll timeout in seconds."""
        # Shuffle the lanes: they may compete for a concurrency key, so neither may always go first.
        random.shuffle(self._claimers)
        self._claimers.sort(key=lambda claimer: not claimer.dispatcher.is_due)
        if self._is_still_idle():
            self._record_tick(Claimed(), Tick())
            timeout = self._session.config.poll_seconds
        else:
            timeout = min([self._claim_lane_alone(claimer) for claimer in self._claimers])
        return min(timeout, FLUSH_SECONDS) if self._session.outcomes.pending_count else timeout

    def _is_still_idle(self) -> bool:
        """Return True if the last polls found nothing, and one cheap query still finds no work."""
        dispatchers = [claimer.dispatcher for claimer in self._claimers]
        if any(claimer.failures.cause for claimer in self._claimers):
            return False
        return all(each.is_idle for each in dispatchers) and not dispatchers[0].may_have_work()

    def _claim_lane_alone(self, claimer: Claimer) -> float:
        """Claim in one lane. An error that may concern only this lane pauses only this lane."""
        if (pause := claimer.failures.pause_seconds) > 0:
            return pause
        others = [each for each in self._claimers if each is not claimer]
        started_at = self._session.clock.monotonic()
        try:
            return self._claim_lane(claimer)
        except DatabaseError as error:
            # After a failed start, no lane may start a run until that start is reconciled.
            is_shared = affects_every_lane(error) or any(r.is_starting for r in self._session.runs)
            if is_shared or all(each.failures.cause for each in others):
                for each in others:
                    each.failures.end_pause()
                raise
            claimer.failures.record(error, started_at)
            return claimer.failures.pause_seconds

    def _claim_lane(self, claimer: Claimer) -> float:
        if (delay := claimer.begin_poll(self._seconds_until_due)) is not None:
            return delay
        queued, tick = claimer.claim()
        claimer.failures.clear()
        self._record_tick(queued, tick)
        self._supervisor.start_ready()
        timeout = claimer.wait_seconds(tick)
        if overflow := claimer.queue_overflow():
            self._record_tick(Claimed(), overflow)
            # queue_overflow() may have read a worker's "ready" message, so start that worker's run.
            self._supervisor.start_ready()
            timeout = min(timeout, overflow.wait_seconds)
        has_new_task = claimer.workload.has_calls and self._has_new_task.is_set()
        return 0.0 if self._woken.is_set() or has_new_task else timeout

    def _record_tick(self, queued: Claimed, tick: Tick) -> None:
        skipped = queued.skipped + tick.claimed.skipped
        also_skipped = queued.also_skipped + tick.claimed.also_skipped
        self._session.outcomes.count_skipped(len(skipped) + also_skipped)
        for run in skipped:
            self._log("skipped", **skip_fields(run))
        for key in tick.lost_races:
            self._log("stood_back", schedule=key)
        for key in tick.invalid:
            self._log("invalid", schedule=key)
        self._health.update_locks(self._gate.unavailable)
        lag_ms = round(max(each.lag_seconds for each in self._claimers) * 1000)
        self._heartbeat.update_stats(tick_lag_ms=lag_ms)

    def _on_status_signal(self, signum: int, frame: FrameType | None) -> None:
        # Only set a flag. Logging here could interrupt a log call that holds the console's lock.
        self._status_requested = True

    def _on_wakeup(self) -> None:
        self._woken.set()
        self._pool.wake()
        self._publisher.wake()

    def _on_new_task(self) -> None:
        self._has_new_task.set()
        self._pool.wake()
        self._publisher.wake()

    def _on_drain(self) -> None:
        self._liveness.stopping()
        self._pruner.stop()
        self._tasks.stop()
        self._publisher.stop()
