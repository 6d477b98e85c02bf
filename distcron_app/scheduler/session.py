"""A process's membership in the cluster, and the bookkeeping for the runs that it owns.

A ``runscheduler`` node and a Celery worker process each drive one session from their own loop.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Protocol
from uuid import UUID

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.connection import atomic
from distcron_app.jobs.workloads import workload_of
from distcron_app.lifecycle import ClaimedRun, nodes
from distcron_app.lifecycle.attempts.execution import Limits, describe_execution, record_executions
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.models import Run
from distcron_app.scheduler.contention import BlockedRows, locked_runs
from distcron_app.scheduler.liveness.heartbeat import Heartbeat
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from distcron_app.scheduler.liveness.partition_guard import PartitionGuard
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.logging.event_text import run_fields, start_fields
from distcron_app.scheduler.runs.active_runs import ActiveRuns
from distcron_app.scheduler.runs.outcome_writer import OutcomeWriter, ProgressBuffer
from distcron_app.workers.attempts.placement import Placement


class Executor(Protocol):
    """Executes a session's jobs. Must be thread-safe and must not wait for the database."""

    @property
    def run_ids(self) -> list[int]: ...

    def cancel(self, causes: Mapping[int, str], *, reason: str) -> None: ...

    def kill_runs(self, causes: Mapping[int, str], *, reason: str) -> None: ...

    def force_stop(self, run_id: int, cause: str) -> None: ...

    def placement(self, run_id: int) -> Placement | None: ...


class NodeSession:
    """Holds the node's registration, heartbeat, leases and active runs. Not thread-safe.

    Background threads call ``wake`` when a lease is lost or the node was declared dead.
    """

    def __init__(
        self,
        *,
        config: Config,
        clock: Clock,
        log: EventLog,
        executor: Executor,
        wake: Callable[[], None] = lambda: None,
        is_celery: bool = False,
        parent_id: UUID | None = None,
    ) -> None:
        self.parent_id = parent_id
        self.config = config
        self.clock = clock
        self.log = log
        self._executor = executor
        self._is_celery = is_celery
        self.runs = ActiveRuns()
        self.blocked = BlockedRows(clock, locked_runs)
        self.leases = LeaseRegistry(int(config.lock_ttl_seconds * 1000), clock=clock)
        self.heartbeat = Heartbeat(config=config, clock=clock, leases=self.leases, on_change=wake)
        self.progress = ProgressBuffer(clock, self.blocked)
        self.totals = NodeTotals(clock)
        self.outcomes = OutcomeWriter(
            config=config,
            clock=clock,
            log=log,
            totals=self.totals,
            progress=self.progress,
            runs=self.runs,
            database_time=self.heartbeat.database_time,
            # A Celery task blocks until its own outcome is stored, so that write cannot be
            # deferred. If the row is locked, the write must raise, so that the consumer retries it.
            blocked=None if is_celery else self.blocked,
        )
        self._guard = PartitionGuard(
            config=config,
            clock=clock,
            acknowledged_at=self.heartbeat.acknowledged_at,
            executing=lambda: self.runs.claims(executor.run_ids),
            stop_jobs=self._stop_unprotected,
        )

    @property
    def node_id(self) -> UUID:
        return self.heartbeat.node_id

    def start(self, *, continued_id: UUID | None = None) -> None:
        """Register the node and start its background threads. Raise DatabaseError.

        ``continued_id`` is the row of an earlier process that this one has taken over.
        """
        if continued_id is not None:
            self._use_id(continued_id)
            self.totals.load(self.heartbeat.database_time())
        else:
            self._use_id(self._register())
        self._guard.start()

    def stop(self) -> None:
        """Stop the background threads. Blocks for a few seconds at most."""
        self._guard.stop()
        self.heartbeat.stop()

    def reregister(
        self,
        *,
        dropped: Sequence[int] = (),
        drain_seconds: float | None = None,
        is_retired: bool = False,
    ) -> None:
        """Continue under a new id after other nodes have declared this one dead.

        Running jobs continue, because their outcomes are guarded by their own tokens. The new id
        adopts the runs that were not recovered. ``dropped``, the ids of the waiting runs that were
        requeued, is only logged.
        """
        with atomic():
            node_id = self._register()
            if is_retired:
                nodes.retire(node_id)
            if drain_seconds is not None:
                nodes.drain(node_id, drain_seconds)
            lifecycle.adopt(self.runs.claims(), node_id)
        self._use_id(node_id)
        self.log("fenced", node=node_id, dropped=dropped)

    def add(self, claims: Sequence[ClaimedRun]) -> None:
        if claims:
            self.totals.claimed(len(claims), self.heartbeat.database_time())
            self.runs.add(claims)

    def forget(self, run_ids: Collection[int]) -> None:
        """Drop all state of these runs and release their locks."""
        self.runs.remove(run_ids)
        self.progress.forget(run_ids)
        self.leases.release_runs(run_ids)

    def record_starts(self, claims: Sequence[ClaimedRun]) -> None:
        """Count, log and ping the start of attempts, once each even if they are resubmitted."""
        runs = self.runs.mark_submitted(claims, self.clock.monotonic())
        now = self.heartbeat.database_time()
        prompt = (run for run in runs if run.is_first_attempt and not run.had_to_wait)
        due = Counter((run.due_at, run.schedule.job) for run in prompt)
        for (due_at, job), count in due.items():
            if workload_of(job).has_times:
                self.totals.started(now - due_at, now, count)
        self.log.each("run_started", runs, start_fields)
        if self.config.ping_schedules:
            for run in runs:
                if run.schedule.runs_here:
                    self.outcomes.pinger.started(run.schedule.schedule_key, run.run_id)

    def record_timeout(self, run_id: int, cause: str) -> None:
        if run_id in self.runs:
            run = self.runs[run_id]
            run.is_overdue = run.unsaved_timeout = True
            self.log("over_limit", **run_fields(run.claim), cause=cause)

    def save_flags(self) -> None:
        """Write lost leases and timeouts to the runs' rows. The next call retries a failure."""
        runs = [run for run in self.runs if run.unsaved_lease_loss or run.unsaved_timeout]
        self.blocked.write([run.claim.run_id for run in runs], self.runs.save_flags, key=int)

    def flush(self, *, force: bool = False) -> None:
        """Write the progress and outcomes that are due, and then release the finished runs."""
        self.progress.write(self.runs.tokens)
        self.outcomes.flush(force=force)
        self.forget_finished()

    def forget_finished(self) -> None:
        if finished := self.outcomes.take_written():
            self.forget(finished)

    def cancel_lost_leases(self) -> None:
        """Ask jobs to stop if their lease was lost. Works without the database."""
        lost = {pk: cause for pk, cause in self.heartbeat.take_lost().items() if pk in self.runs}
        for run_id, cause in lost.items():
            self.runs[run_id].unsaved_lease_loss = cause
        self._request_stop(lost, Run.Reason.LEASE_LOST, event="lease_lost")

    def apply_cancellations(self) -> frozenset[int]:
        """Stop jobs whose run was cancelled or taken over; return the runs no longer owned."""
        runs = self.runs
        stops = lifecycle.stop_requests(runs.claims())
        # Apply a cancellation even to a job that was already asked to stop because its lease was
        # lost. A lost lease does not kill a separate process, but a cancellation does.
        cancelled = {pk: cause for pk, cause in stops.asked.items() if not runs[pk].is_cancelled}
        self._request_stop(cancelled, Run.Reason.CANCELLED, event="stop_asked")
        gone = {pk for pk in stops.gone if not runs[pk].stop_reason}
        gone -= _committed_by_worker(runs.claims(gone))
        causes = dict.fromkeys(gone, "this node no longer owns the run")
        self._request_stop(causes, Run.Reason.LEASE_LOST, event="lease_lost")
        # Drop the leases of runs that this node no longer owns. Otherwise the next renewal would
        # reacquire a lock that a user has just released.
        self.leases.release_runs(stops.gone)
        for run_id in stops.forced:
            self._executor.force_stop(run_id, stops.asked[run_id])
        self._report_executions(stops.watched)
        return stops.gone

    def resend_stops(self, run_ids: Iterable[int]) -> None:
        """Send the runs' stop requests again, after their jobs were given to the executor.

        The executor ignores a request for a job that it has not received yet.
        """
        for run_id in run_ids:
            run = self.runs[run_id]
            if run.stop_reason:
                self._executor.cancel({run_id: run.stop_cause}, reason=run.stop_reason)

    def _report_executions(self, stored: Mapping[int, object]) -> None:
        changed = {}
        for run in self.runs.claims(stored):
            if placement := self._executor.placement(run.run_id):
                execution = describe_execution(Limits.of(run.schedule), placement)
                if execution != stored[run.run_id]:
                    changed[run.run_id] = execution
        self.blocked.write(
            list(changed), lambda ids: record_executions(changed, self.runs.tokens(ids)), key=int
        )

    def _register(self) -> UUID:
        return nodes.register(self.config, is_celery=self._is_celery, parent_id=self.parent_id)

    def _use_id(self, node_id: UUID) -> None:
        self.totals.begin(node_id)
        self.heartbeat.start(node_id)

    def _request_stop(self, causes: Mapping[int, str], reason: str, *, event: str) -> None:
        if not causes:
            return
        self._executor.cancel(causes, reason=reason)
        for run_id, cause in causes.items():
            run = self.runs[run_id]
            run.stop_reason, run.stop_cause = reason, cause
            run.is_cancelled |= reason == Run.Reason.CANCELLED
            self.log(event, **run_fields(run.claim), cause=cause)

    def _stop_unprotected(self, causes: Mapping[int, str], *, kill: bool) -> None:
        """Cancel or kill jobs from the partition guard's thread, even if the loop is blocked."""
        if kill:
            self._executor.kill_runs(causes, reason=Run.Reason.LEASE_LOST)
            return
        self._executor.cancel(causes, reason=Run.Reason.LEASE_LOST)
        # Leave the logging to the loop, so that a blocked log stream cannot delay the kill.
        self.heartbeat.add_lost(causes)


def _committed_by_worker(runs: Iterable[ClaimedRun]) -> set[int]:
    """Return the runs whose worker has stored their outcome, with its report on the way."""
    tokens = {run.run_id: run.owner_token for run in runs}
    if not tokens:
        return set()
    ended = Run.objects.filter(pk__in=tokens, state__in=[Run.State.SUCCEEDED, Run.State.FAILED])
    return {
        pk for pk, token in ended.order_by().values_list("pk", "owner_token") if token == tokens[pk]
    }
