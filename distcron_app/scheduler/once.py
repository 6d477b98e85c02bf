"""A node with a stop condition, for ``runscheduler --once``.

No other node may be running between two triggers, so the order of its work matters:

1. Recover the runs of dead nodes and read the outcomes of sent tasks. Until then, such a run looks
   active, and its schedule's next run would be skipped as an overlap.
2. Claim and execute like any node, until nothing is due or the time limit is reached. Then drain.
3. Report the due work that is left, send alerts and pings, and prune. A continuous node sends and
   prunes on timers that would not fire here.
"""

import logging
import math
import threading
from collections.abc import Callable, Hashable
from datetime import datetime
from typing import Any

from django.db import DatabaseError, InterfaceError
from django.db.models import Count, Max, Min, QuerySet

from distcron_app.conf import Config, current_environment
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.rowlocks import first_unlocked
from distcron_app.jobs import registry
from distcron_app.lifecycle import nodes
from distcron_app.models import Node, Run, Schedule, ScheduleQuerySet
from distcron_app.queries.locks.foreign import held_up
from distcron_app.scheduler.due.queries import RunFilter, ScheduleFilter
from distcron_app.scheduler.housekeeping.pruner import Pruner
from distcron_app.scheduler.housekeeping.sweeper import SWEEP_SECONDS
from distcron_app.scheduler.liveness.watchdog import EXIT_DEPENDENCY_DOWN, Watchdog
from distcron_app.scheduler.loop import Scheduler
from distcron_app.scheduler.runs.outcome_writer import FLUSH_SECONDS

logger = logging.getLogger("distcron.scheduler")

# A node that has executed a run stays for a retry that becomes due within this time, instead of
# leaving it to the next start.
RETRY_WAIT_SECONDS = 5.0
# If no node claims the due work for this long, and for this many polls, it is left to the next
# start. The usual cause is that its lock is held or unavailable, or its broker is down.
_PATIENCE_SECONDS = 2.0
_PATIENCE_POLLS = 3
_POLL_SECONDS = 0.2
_MAX_NAMED = 5
# The limits on the time for alerts and pruning after the drain. The minimum applies even if the
# time limit has passed.
_MIN_FINISH_SECONDS = 10.0
_MAX_FINISH_SECONDS = 120.0
# The time for alerts after a stop signal. It is short because the platform will soon kill the
# process. Unsent alerts wait for the next trigger.
_SIGNAL_FINISH_SECONDS = 3.0
_MAX_RUNS = 100


class OneShotScheduler(Scheduler):
    """A node that exits when nothing is due or its time limit is reached.

    ``time_limit_seconds`` counts from the first claim, so that it cannot prevent recovery.
    """

    _exits_when_idle = True

    def __init__(self, *, time_limit_seconds: float | None = None, **options: Any) -> None:
        super().__init__(**options)
        self._clock, self._config = self._session.clock, self._session.config
        self._time_limit_seconds = time_limit_seconds or math.inf
        self._recover_until = math.inf
        self._recoverable_at = self._clock.monotonic()
        # None until the node begins to claim.
        self._deadline: float | None = None
        self._is_finished = False
        # The database's time when the drain began, or None if no due work was left.
        self._stopped_at: datetime | None = None
        self._is_all_done = False
        self._has_given_up = False
        self._has_executed = False
        self._ended_at_last_sweep = 0
        self._seen_work: set[Hashable] = set()
        self._progress_at = 0.0
        self._polls_without_progress = 0

    def run(self, watchdog: Watchdog, on_ready: Callable[[], None] = lambda: None) -> int:
        code = super().run(watchdog, on_ready)
        if self._has_given_up:
            return EXIT_DEPENDENCY_DOWN
        if watchdog.stop_signals < 2 and not self._health.database_error:
            self._report_work_left(watchdog)
            self._finish(watchdog)
        return code

    def _register(self) -> None:
        self._session.start(continued_id=nodes.continue_stopped(self._config))
        self._tasks.expect_leftovers()
        # A new node declares others dead only after it has been up for one lease; see
        # Sweeper.sweep(). Allow that long, plus two sweeps, for recovery before claiming.
        wait_seconds = self._config.node_lease_seconds + 2 * SWEEP_SECONDS
        self._recover_until = self._clock.monotonic() + wait_seconds

    def _is_ready(self) -> bool:
        if self._deadline is None:
            now = self._clock.monotonic()
            if now < self._recover_until and (
                self._tasks.is_catching_up or self._awaits_recovery()
            ):
                return False
            self._deadline = now + self._time_limit_seconds
        return True

    def _awaits_recovery(self) -> bool:
        """Return whether dead nodes or their runs still have to be recovered.

        If all remaining rows are locked, another node may be recovering them. They then count for
        only ``_PATIENCE_SECONDS``.
        """
        pending = [
            rows for rows in (Node.objects.expired(), Run.objects.orphaned()) if rows.exists()
        ]
        if any(first_unlocked(rows, 1) for rows in pending):
            self._recoverable_at = self._clock.monotonic()
        return bool(pending) and self._clock.monotonic() < self._recoverable_at + _PATIENCE_SECONDS

    def _run_once(self) -> float:
        timeout = super()._run_once()
        if self._deadline is None:
            return _POLL_SECONDS
        if self._shutdown.is_draining:
            return timeout
        if self._session.runs or self._session.outcomes.pending_count:
            self._has_executed = True
            self._record_progress()
            return min(timeout, max(0.0, self._deadline - self._clock.monotonic()))
        if (ended := self._session.outcomes.counts_by_state.total()) > self._ended_at_last_sweep:
            # Sweep after runs have ended, to pause the schedules that have now failed too often and
            # to end finished backfills.
            self._ended_at_last_sweep = ended
            self._sweeper.request_sweep()
            return 0.0
        if self._has_backlog or self._publisher.is_busy:
            self._record_progress()
            return min(timeout, FLUSH_SECONDS)
        self._is_finished = self._is_on_hold or not self._has_work()
        return min(timeout, _POLL_SECONDS)

    def _has_work(self) -> bool:
        # Check upcoming retries before due work, so that a retry that becomes due between the two
        # queries is found by one of them.
        if self._has_executed and has_upcoming_retry(self._config, RETRY_WAIT_SECONDS):
            self._record_progress()
            return True
        work = pending_work(self._config)
        self._is_all_done = work is None
        if work is None:
            return False
        if work not in self._seen_work:
            self._seen_work.add(work)
            self._record_progress()
        self._publisher.wake()
        self._polls_without_progress += 1
        waited = self._clock.monotonic() - self._progress_at
        return waited < _PATIENCE_SECONDS or self._polls_without_progress <= _PATIENCE_POLLS

    def _record_progress(self) -> None:
        self._progress_at, self._polls_without_progress = self._clock.monotonic(), 0

    def _should_drain(self) -> bool:
        # A node with runs stays, so that their outcomes are written when the database is back.
        is_cut_off = bool(self._health.database_error) and not self._heartbeat.may_claim
        self._has_given_up = is_cut_off and not self._session.runs
        if self._deadline is not None and self._clock.monotonic() >= self._deadline:
            self._log("time_limit", seconds=self._time_limit_seconds)
            return True
        return self._is_finished or self._has_given_up or super()._should_drain()

    def _on_drain(self) -> None:
        super()._on_drain()
        if not (self._is_finished and self._is_all_done):
            self._stopped_at = self._heartbeat.database_time()

    def _report_work_left(self, watchdog: Watchdog) -> None:
        """Log a warning about the due runs that are left, which the exit code does not show."""
        if self._stopped_at is None:
            return
        try:
            if not (left := left_behind(self._config, self._stopped_at)):
                return
            named = Schedule.objects.filter(pk__in=sorted(left)[:_MAX_NAMED]).order_by("key")
            keys = list(named.values_list("key", flat=True))
            reason, cause = self._stop_reason(watchdog), ""
            if reason == "blocked":
                cause = self._health.lock_errors or self._publisher.error
                reason = "shared_locks" if not cause and held_up(left) else reason
        except (DatabaseError, InterfaceError) as error:
            logger.warning("cleanup_failed error=%s", error)
        else:
            self._log("work_left", count=len(left), schedules=keys, reason=reason, cause=cause)

    def _stop_reason(self, watchdog: Watchdog) -> str:
        if self._is_paused:
            return "paused"
        if self._is_finished:
            return "maintenance" if self._in_maintenance else "blocked"
        is_late = self._deadline is not None and self._clock.monotonic() >= self._deadline
        return "time_limit" if is_late and not watchdog.stop_signals else "stopped"

    def _finish(self, watchdog: Watchdog) -> None:
        """Do the remaining housekeeping in threads, so that signals and limits are noticed."""
        now, signals, notifier = (
            self._clock.monotonic(),
            watchdog.stop_signals,
            self._sweeper.notifier,
        )
        seconds = min(max((self._deadline or now) - now, _MIN_FINISH_SECONDS), _MAX_FINISH_SECONDS)

        def wait(is_busy: Callable[[], bool], until: float) -> None:
            never = threading.Event()
            while (
                is_busy() and watchdog.stop_signals == signals and self._clock.monotonic() < until
            ):
                watchdog.reset()
                self._clock.wait(never, FLUSH_SECONDS / 5)

        notifier.flush()
        # Alerts go first, because after a long break the cleanup would delete unsent ones.
        wait(lambda: notifier.is_busy, now + (_SIGNAL_FINISH_SECONDS if signals else seconds / 2))
        if watchdog.stop_signals:
            return
        pruner = Pruner(clock=self._clock, log=self._log, shard=lambda: nodes.SINGLE_SHARD)
        try:
            if problem := notifier.problem():
                nodes.report_problem(self._session.node_id, problem)
            # Only the last node to leave prunes, and it covers every shard.
            if not Node.objects.alive().scheduling().filter(wakes_at=None).exists():
                pruner.start_single_pass()
                self._sweeper.clean_up()
        except (DatabaseError, InterfaceError) as error:
            logger.warning("cleanup_failed error=%s", error)
        wait(lambda: self._sweeper.is_busy or pruner.is_busy, now + seconds)
        pruner.stop()
        pruner.join()


def pending_work(config: Config) -> Hashable | None:
    """Return a value that changes when any node claims due work, or None if nothing is due."""
    due = _due_schedules(config)
    schedules = due.aggregate(count=Count("pk"), oldest=Min("next_run_at"), last=Max("pk"))
    runs = [row[0] for queued in _due_runs(config) for row in queued[:_MAX_RUNS]]
    return (*schedules.values(), *runs) if schedules["count"] or runs else None


def left_behind(config: Config, due_by: datetime) -> dict[int, int]:
    """Return the schedules that still have unclaimed work that was due by ``due_by``.

    The result maps each schedule's id to the id of a due queued run, or to 0 if only a scheduled
    time is due, which has no run yet. Schedules that a live node is executing are left out, because
    that node starts their next runs.
    """
    due = _due_schedules(config).filter(next_run_at__lte=due_by)
    left = dict.fromkeys(due.values_list("pk", flat=True), 0)
    for queued in _due_runs(config):
        left |= dict(queued.filter(due_at__lte=due_by).values_list("schedule_id", "pk"))
    if not left:
        return {}
    busy = Run.objects.filter(state__in=Run.ACTIVE_STATES, node__in=Node.objects.alive())
    executing = set(busy.values_list("schedule_id", flat=True))
    return {pk: run_id for pk, run_id in left.items() if pk not in executing}


def has_upcoming_retry(config: Config, within_seconds: float) -> bool:
    """Return whether a retry becomes due within the next ``within_seconds``."""
    retries = Run.objects.queued_due(within_seconds).filter(attempt__gt=0, due_at__gt=DatabaseNow())
    return _run_filter(config).runs(retries).exists()


def _due_schedules(config: Config) -> ScheduleQuerySet:
    jobs = tuple(registry.names())
    served = ScheduleFilter(config.queues, (), (), 0.0, jobs, environment=current_environment())
    return served.schedules().order_by()


def _due_runs(config: Config) -> list[QuerySet[Any, Any]]:
    wanted = _run_filter(config)
    return [wanted.runs(Run.objects.queued_due()), wanted.runs(Run.objects.next_of_backfills())]


def _run_filter(config: Config) -> RunFilter:
    jobs = tuple(registry.names())
    return RunFilter(config.queues, (), (), 0.0, None, jobs, environment=current_environment())
