"""Stop a node: drain or retire it, or kill its workers and record the interrupted runs.

A stop waits for running jobs until the end of the drain period. Unless DRAIN_SECONDS is set, that
period is long, so the runs that another node may repeat are handed over earlier.
"""

import contextlib
import functools
import math
import threading
from collections.abc import Callable, Iterable, Sequence

from django.db import DatabaseError, InterfaceError

from distcron_app import lifecycle
from distcron_app.conf.defaults import CANCEL_GRACE_SECONDS
from distcron_app.database.error_kinds import is_outage
from distcron_app.lifecycle import ClaimedRun, nodes
from distcron_app.lifecycle.repairs.recovery import can_recover
from distcron_app.models import Run, Schedule
from distcron_app.platforms.stop_signals import EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED
from distcron_app.scheduler.liveness.health import NodeHealth
from distcron_app.scheduler.runs.assignments import killed_after_timeout, log_failure
from distcron_app.scheduler.runs.outcome_writer import FLUSH_SECONDS
from distcron_app.scheduler.runs.supervisor import RunSupervisor
from distcron_app.scheduler.session import NodeSession
from distcron_app.workers.attempts.error_text import with_statement_hint
from distcron_app.workers.node_side.pool import ProcessPool

# After the drain period, a node has this long to stop its jobs and to record that.
_EXIT_SECONDS = 15.0
# How often a stopping node logs the runs that it waits for, and how many of them it names.
_REPORT_SECONDS = 30.0
_MAX_NAMED = 10
_CAUSE = "the node is stopping"


class Shutdown:
    """The shutdown sequence of one node. ``on_drain`` is called when draining begins."""

    def __init__(
        self,
        session: NodeSession,
        pool: ProcessPool,
        *,
        supervisor: RunSupervisor,
        health: NodeHealth,
        on_drain: Callable[[], None],
    ) -> None:
        self._session = session
        self._clock = session.clock
        self._pool = pool
        self._supervisor = supervisor
        self._health = health
        self._on_drain = on_drain
        self._deadline = self._hand_over_at = self._report_at = math.inf
        # When to give up on outcomes that cannot be written, or on workers that are still loading.
        self._settle_by = math.inf
        # The runs that were asked to stop, so that another node can repeat them.
        self._leaving: set[int] = set()
        self.is_stopping = self.is_retired = self._is_recorded = False
        self._signalled_at: float | None = None

    @property
    def longest_seconds(self) -> float:
        """Return how long after a stop signal the process must have exited."""
        return self._session.config.long_drain_seconds + _EXIT_SECONDS

    @property
    def is_draining(self) -> bool:
        return self.is_stopping or self.is_retired

    @property
    def seconds_left(self) -> float | None:
        """Return the rest of the drain period, or None if the node's jobs have no limit."""
        return None if self._deadline == math.inf else self._deadline - self._clock.monotonic()

    def time_drain(self) -> None:
        """Start the drain period at a stop signal, and cancel the jobs at its end.

        Call it in another thread: the main loop may be waiting for the database all that time.
        """
        self._signalled_at = self._clock.monotonic()
        self._pool.announce_stop_signal()
        self._clock.wait(threading.Event(), self._session.config.long_drain_seconds)
        self._cancel_jobs(self._pool.run_ids)

    def handle_signals(self, count: int) -> int | None:
        """Drain after one stop signal. After two, stop immediately and return the exit code."""
        if count >= 2:
            self.abort(Run.Reason.SHUTDOWN, Run.State.LOST, "killed after a second stop signal")
            return EXIT_INTERRUPTED
        if count and not self.is_stopping:
            self.begin_drain()
        elif count:
            self._requeue(self._supervisor.loading)
        return None

    def begin_drain(self, *, keeps_loading: bool = False) -> None:
        """Stop claiming and requeue the runs that have not started. Running jobs may finish.

        With ``keeps_loading``, a run whose worker is loading may start during the drain period.
        """
        session, config, now = self._session, self._session.config, self._clock.monotonic()
        # A stalled node may be unable to record its runs, and only its restart resumes scheduling.
        seconds = (
            config.short_drain_seconds if self._health.is_stalled else config.long_drain_seconds
        )
        began_at = self._signalled_at or now
        self.is_stopping = True
        self._deadline = min(self._deadline, began_at + seconds)
        self._hand_over_at = self._settle_by = began_at + config.short_drain_seconds
        loading = self._supervisor.loading
        self._report("draining", seconds)
        self._on_drain()
        try:
            self._record_drain(now)
            kept = {run.run_id for run in loading if keeps_loading}
            self._supervisor.requeue(
                [run for run in self._supervisor.waiting if run.run_id not in kept]
            )
        except (DatabaseError, InterfaceError) as error:
            # Other nodes recover the claims when this node's lease expires.
            self._health.database_failed(error)
            self._supervisor.drop_waiting(session.runs.ids)

    def retire(self, *, within_seconds: float | None) -> None:
        """Drain, because another node has taken over.

        A later call or a stop signal can shorten the drain period. Raise DatabaseError, and change
        nothing, if the retirement cannot be recorded.
        """
        session, now = self._session, self._clock.monotonic()
        nodes.retire(session.node_id)
        if within_seconds is not None and now + within_seconds < self._deadline:
            nodes.drain(session.node_id, within_seconds)
            self._deadline = now + within_seconds
        if not self.is_retired:
            self.is_retired = True
            session.log("retired", running=self._pool.in_flight - len(self._supervisor.loading))
            self._on_drain()

    def finish_drain(self) -> int | None:
        """Deregister and return the exit code if the drain is over; otherwise return None."""
        if not self.is_draining:
            return None
        if not self._has_work():
            self._pool.kill(flush=True)
            self._deregister()
            return 0
        now = self._clock.monotonic()
        if now >= self._deadline or (self.is_stopping and not self._keep_waiting(now)):
            return self._interrupt_jobs()
        return None

    def abort(self, reason: str, final_state: str, detail: str) -> bool:
        """Kill the workers, then recover their runs, which only then are known to have stopped.

        Runs that cannot be repeated end in ``final_state``. Return False if that could not be
        written; other nodes then recover the runs.
        """
        runs = self._session.runs
        self._supervisor.handle_events(self._pool.kill(flush=True))
        if self._pool.may_have_left_statement:
            detail = with_statement_hint(detail)
        self._supervisor.record_outcomes(
            [killed_after_timeout(run.claim, detail) for run in runs if run.is_overdue]
        )
        try:
            is_written = self._recover_all(reason, final_state, detail)
        except (DatabaseError, InterfaceError) as error:
            self._health.database_failed(error)
            is_written = False
        self._session.forget(list(runs.ids))
        self._deregister()
        return is_written

    def _record_drain(self, now: float) -> None:
        nodes.drain(self._session.node_id, within_seconds=max(0.0, self._deadline - now))
        self._is_recorded = True

    def _requeue(self, runs: Sequence[ClaimedRun]) -> None:
        try:
            self._supervisor.requeue(runs)
        except (DatabaseError, InterfaceError) as error:
            self._health.database_failed(error)
            self._supervisor.drop_waiting({run.run_id for run in runs})

    def _has_work(self) -> bool:
        return bool(
            self._pool.in_flight
            or self._session.outcomes.pending_count
            or self._supervisor.waiting
            or any(run.is_starting for run in self._session.runs)
        )

    def _keep_waiting(self, now: float) -> bool:
        """Take the steps of a stop that are due; return whether anything is worth waiting for."""
        if not (self._is_recorded or self._health.database_error):
            # The database was away at the signal, so the node still looks active.
            with contextlib.suppress(DatabaseError, InterfaceError):
                self._record_drain(now)
        if now >= self._hand_over_at:
            self._hand_over_at = now + CANCEL_GRACE_SECONDS
            self._hand_over()
        if now >= self._report_at:
            self._report("still_draining", round(self._deadline - now))
        running = set(self._pool.run_ids)
        if running - self._leaving:
            self._settle_by = now + self._session.config.short_drain_seconds
        elif running and not self._session.outcomes.pending_count:
            return False
        return now < self._settle_by

    def _hand_over(self) -> None:
        """Ask the runs that may be repeated to stop, and force those that were asked last time.

        Each run stays this node's until its job has ended, and its outcome then requeues it.
        """
        running = set(self._pool.run_ids)
        self._force(running & self._leaving, spared=running - self._leaving)
        # Without the database, a run could not be requeued, so its job continues.
        with contextlib.suppress(DatabaseError, InterfaceError):
            if new := self._repeatable(running - self._leaving):
                self._leaving |= new
                self._session.log("handing_over", running=len(new), names=self._names(new))
                self._cancel_jobs(new)

    def _force(self, run_ids: set[int], *, spared: set[int]) -> None:
        """Kill the workers of these runs, unless they also have one of the ``spared`` runs."""
        pool = self._pool
        busy = {each.pid for each in map(pool.placement, spared) if each}
        for run_id in run_ids:
            if not (placement := pool.placement(run_id)) or placement.pid in busy:
                continue
            if placement.kind == "thread":
                # Unlike the other kinds, a thread has had no signal that cancels its SQL.
                pool.force_stop(run_id, _CAUSE, reason=Run.Reason.SHUTDOWN)
            else:
                pool.kill_runs({run_id: _CAUSE}, reason=Run.Reason.SHUTDOWN)

    def _repeatable(self, run_ids: set[int]) -> set[int]:
        deliveries = {run.schedule.delivery for run in self._session.runs.claims(run_ids)}
        if deliveries.isdisjoint(Schedule.REPEATING_DELIVERIES):
            return set()
        rows = Run.objects.filter(node=self._session.node_id, state=Run.State.RUNNING)
        rows = rows.filter(delivery__in=Schedule.REPEATING_DELIVERIES).defer("arguments")
        limits = dict(rows.values_list("pk", "schedule__max_recoveries"))
        return run_ids & {
            run.pk
            for run in rows
            if can_recover(run, limits.get(run.pk) or 0, reason=Run.Reason.SHUTDOWN)
        }

    def _report(self, event: str, seconds: float) -> None:
        self._report_at = self._clock.monotonic() + _REPORT_SECONDS
        running = self._pool.run_ids
        self._session.log(event, running=len(running), seconds=seconds, names=self._names(running))

    def _names(self, run_ids: Iterable[int]) -> list[str]:
        runs = self._session.runs.claims(sorted(run_ids)[:_MAX_NAMED])
        return [f"{run.schedule.schedule_key} #{run.run_id}" for run in runs]

    def _interrupt_jobs(self) -> int:
        """Cancel the jobs, wait for a grace period and kill the rest; return the exit code."""
        terminated_before = self._pool.terminated_count
        self._cancel_jobs(self._pool.run_ids)
        self._requeue(self._supervisor.loading)
        deadline = self._clock.monotonic() + CANCEL_GRACE_SECONDS
        while self._pool.in_flight and self._clock.monotonic() < deadline:
            self._supervisor.handle_events(self._pool.poll(FLUSH_SECONDS))
        all_stopped = not self._pool.in_flight and self._pool.terminated_count == terminated_before
        is_written = self.abort(
            Run.Reason.SHUTDOWN, Run.State.LOST, "killed at the end of the drain period"
        )
        return 0 if all_stopped and is_written else EXIT_DRAIN_TIMEOUT

    def _cancel_jobs(self, run_ids: Iterable[int]) -> None:
        causes = dict.fromkeys(run_ids, _CAUSE)
        self._pool.cancel(causes, reason=Run.Reason.SHUTDOWN, within=CANCEL_GRACE_SECONDS)

    def _recover_all(self, reason: str, final_state: str, detail: str) -> bool:
        session = self._session

        def recover(runs: Sequence[ClaimedRun]) -> None:
            session.progress.write(session.runs.tokens, now={run.run_id for run in runs})
            recovered = lifecycle.recover_owned(
                runs, reason=reason, final_state=final_state, detail=detail
            )
            session.outcomes.count_recovered(recovered, final_state)
            for run in session.runs.claims(recovered.failed):
                log_failure(run, reason, detail)

        session.flush(force=True)
        waiting = self._supervisor.waiting
        unaffected = {run.run_id for run in waiting}
        unaffected.update(filter(session.outcomes.is_pending, session.runs.ids))
        killed = [run for run in session.runs.claims() if run.run_id not in unaffected]
        if killed:
            session.log("cut", runs=[run.run_id for run in killed])
        session.blocked.write(waiting, lifecycle.requeue_unstarted)
        return not session.blocked.write(killed, recover) and not session.outcomes.pending_count

    def _deregister(self) -> None:
        session = self._session
        # Write the totals before deregistering, because the next process may take over the node's
        # row and its totals as soon as it has left.
        for write in (
            functools.partial(session.totals.write, force=True),
            functools.partial(nodes.deregister, session.node_id),
        ):
            try:
                write()
            except (DatabaseError, InterfaceError) as error:
                self._health.database_failed(error)
                if is_outage(error):
                    break
        session.outcomes.pinger.flush()
        session.log("left", node=session.node_id, ended=session.outcomes.counts_by_state)
