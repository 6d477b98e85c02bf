"""Stop a node: drain or retire it, or kill its workers and record the interrupted runs."""

from __future__ import annotations

import functools
import math
import threading
from collections.abc import Callable, Sequence

from django.db import DatabaseError, InterfaceError

from distcron_app import lifecycle
from distcron_app.conf.constants import CANCEL_GRACE_SECONDS
from distcron_app.database.error_kinds import is_outage
from distcron_app.jobs.execution.error_text import with_statement_hint
from distcron_app.lifecycle import ClaimedRun, nodes
from distcron_app.models import Run
from distcron_app.scheduler.liveness.health import NodeHealth
from distcron_app.scheduler.runs.assignments import killed_after_timeout, log_failure
from distcron_app.scheduler.runs.outcome_writer import FLUSH_SECONDS
from distcron_app.scheduler.runs.supervisor import RunSupervisor
from distcron_app.scheduler.session import NodeSession
from distcron_app.scheduler.workers.node_side.pool import ProcessPool
from distcron_app.stop_signals import EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED

# After the drain period, a node has this long to stop its jobs and to record that. With the default
# drain period, it is gone 5 s before the stop timeout in the deployment files.
_EXIT_SECONDS = 15.0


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
        self._deadline = math.inf
        self.is_stopping = self.is_retired = False
        self._signalled_at: float | None = None

    @property
    def longest_seconds(self) -> float:
        """Return how long after a stop signal the process must have exited."""
        return self._session.config.drain_seconds + _EXIT_SECONDS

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
        self._clock.wait(threading.Event(), self._session.config.drain_seconds)
        self._cancel_jobs()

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
        session, seconds = self._session, self._session.config.drain_seconds
        now = self._clock.monotonic()
        self.is_stopping = True
        self._deadline = min(self._deadline, (self._signalled_at or now) + seconds)
        loading = self._supervisor.loading
        session.log("draining", running=self._pool.in_flight - len(loading), seconds=seconds)
        self._on_drain()
        try:
            nodes.drain(session.node_id, within_seconds=max(0.0, self._deadline - now))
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
        return None if self._clock.monotonic() < self._deadline else self._interrupt_jobs()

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

    def _interrupt_jobs(self) -> int:
        """Cancel the jobs, wait for a grace period and kill the rest; return the exit code."""
        self._cancel_jobs()
        self._requeue(self._supervisor.loading)
        deadline = self._clock.monotonic() + CANCEL_GRACE_SECONDS
        while self._pool.in_flight and self._clock.monotonic() < deadline:
            self._supervisor.handle_events(self._pool.poll(FLUSH_SECONDS))
        all_stopped = not self._pool.in_flight
        is_written = self.abort(
            Run.Reason.SHUTDOWN, Run.State.LOST, "killed at the end of the drain period"
        )
        return 0 if all_stopped and is_written else EXIT_DRAIN_TIMEOUT

    def _cancel_jobs(self) -> None:
        causes = dict.fromkeys(self._pool.run_ids, "the node is stopping")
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
