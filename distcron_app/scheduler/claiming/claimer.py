"""Decide when one lane of a node polls for work, and claim as much as its slots allow.

A node has a lane for its event loops, one for tasks, and one for all other work; see ``due.lanes``.

Each run of a ``--fresh`` node needs a new process that loads the project. The node queues the runs
that have to wait for that, its overflow, because they would otherwise count as missed.
"""

import dataclasses
import logging
import math
from collections.abc import Callable, Sequence

from django.db import DatabaseError

from distcron_app.clock import Clock
from distcron_app.database.error_kinds import (
    describe_failure,
    is_contention,
    is_lock_timeout,
    is_rejection,
    is_sqlite_locked,
)
from distcron_app.database.rejections import escaped
from distcron_app.lifecycle import Claimed
from distcron_app.models import Run
from distcron_app.scheduler.claiming.dispatch import Dispatcher, Tick
from distcron_app.scheduler.claiming.slots import Slots
from distcron_app.scheduler.due.types import DueSchedule
from distcron_app.scheduler.runs.outcome_writer import FLUSH_SECONDS
from distcron_app.scheduler.runs.supervisor import RunSupervisor
from distcron_app.scheduler.session import NodeSession

# The share of its time that a node with a busy lane may spend polling an idle one.
IDLE_LANE_SHARE = 0.02
# The poll interval of a node whose slots are full. It must keep polling: if a schedule becomes due
# while this node executes its previous run, only this node applies the overlap policy.
SATURATED_POLL_SECONDS = 0.25
# The share of its time that a node with short jobs may spend polling an empty queue.
QUEUE_SHARE = 0.05
# How long a due schedule is left to nodes that can start its run at once.
_WAIT_SECONDS = 0.5

logger = logging.getLogger("distcron.scheduler")

_MIN_PAUSE_SECONDS, _MAX_PAUSE_SECONDS = 0.5, 60.0
# The share of its time that a node may spend on polls that keep failing.
_FAILING_SHARE = 0.2


class Claimer:
    def __init__(
        self,
        session: NodeSession,
        supervisor: RunSupervisor,
        *,
        slots: Slots,
        dispatcher: Dispatcher,
    ) -> None:
        self.dispatcher = dispatcher
        self.failures = LaneFailures(session.clock)
        self.lag_seconds = 0.0
        self._session = session
        self._clock = session.clock
        self._supervisor = supervisor
        self._slots = slots
        self.workload = slots.workload
        self._poll_seconds = session.config.poll_seconds
        self._saturated_poll_at = self._caught_up_until = self._queue_poll_at = 0.0
        self._is_queue_deferred = False
        self._idle_until = 0.0
        self._idle_poll_seconds = 0.0
        self._ended_at_last_poll = (0, 0)

    def wake(self) -> None:
        self._queue_poll_at = self._idle_until = 0.0
        self.dispatcher.is_idle = False

    def reconcile(self) -> None:
        """Accept the claims that were committed although their response was lost."""
        runs = self.dispatcher.reconcile_claims(
            self._session.node_id, active_here=self._session.runs.ids
        )
        self._supervisor.accept(runs, self._slots)

    def begin_poll(self, until_due: float = math.inf) -> float | None:
        """Return None if the lane should claim now, or else the seconds to wait.

        ``until_due`` is the time until a schedule of any lane is known to become due.
        """
        if until_due < self._idle_poll_seconds and not self.dispatcher.is_due:
            # A schedule is due sooner than a poll of this slow database would return. Wait for it,
            # so that the poll does not delay its run.
            return until_due
        now, slots = self._clock.monotonic(), self._slots
        idle_seconds = self._idle_until - now
        (own, others), (own_before, others_before) = self._ended(), self._ended_at_last_poll
        if idle_seconds > 0 and own == own_before and others > others_before:
            return idle_seconds
        is_full = now < self._saturated_poll_at and slots.is_saturated
        is_caught_up = now < self._caught_up_until and slots.in_flight > 0 and slots.has_short_jobs
        if is_full or is_caught_up:
            return min(FLUSH_SECONDS, self._poll_seconds)
        self._saturated_poll_at, self._is_queue_deferred = now + SATURATED_POLL_SECONDS, False
        return None

    def claim(self) -> tuple[Claimed, Tick]:
        """Claim queued runs, and then the runs of due schedules."""
        session = self._session
        in_burst = self.dispatcher.is_due and self._slots.in_flight
        may_block = session.leases.schedules() or self.dispatcher.has_backlog_at_limit
        if session.outcomes.pending_count and may_block and not in_burst:
            # A run whose job has ended still counts towards its concurrency limit until its outcome
            # is written, so write the outcomes before claiming. Skip this during a burst of
            # schedules that are due together: the remaining ones do not depend on any run.
            session.flush(force=True)
        started_at = self._clock.monotonic()
        ahead = self._claim_ahead_of_backlog()
        queued = self._claim_queued()
        tick = ahead or self._claim_due()
        self.lag_seconds = max(0.0, tick.lag_seconds)
        self._ended_at_last_poll, self._idle_until = self._ended(), 0.0
        if not (queued.runs or tick.claimed.runs):
            now = self._clock.monotonic()
            self._idle_poll_seconds = now - started_at
            pause = self._idle_poll_seconds / IDLE_LANE_SHARE
            self._idle_until = now + min(pause, self.wait_seconds(tick))
        return queued, tick

    def queue_overflow(self) -> Tick | None:
        """While workers load the project, queue the due runs that no node has taken.

        Those runs would otherwise count as missed. Return None if no worker is loading.
        """
        if not self._slots.is_loading:
            return None
        session = self._session
        tick = self.dispatcher.tick(
            session.node_id,
            min(session.config.batch_size, self._slots.prefetch.max_claim_size),
            active_here=session.runs.ids,
            select=_select_overflow,
        )
        if tick.claimed.runs:
            self._supervisor.accept(tick.claimed.runs, self._slots)
            self._supervisor.requeue_waiting(self._slots)
        return tick

    def wait_seconds(self, tick: Tick) -> float:
        """Return the seconds until the next poll, given ``tick``, the result of the last one."""
        if self._slots.can_start:
            return 0.0
        next_queued = self.dispatcher.queued_wait_seconds
        if self._is_queue_deferred:
            next_queued = max(0.0, self._queue_poll_at - self._clock.monotonic())
        return min(tick.wait_seconds, next_queued, self._poll_seconds)

    def _ended(self) -> tuple[int, int]:
        """Return how many runs have ended and made room in this lane, and how many others have."""
        own = self._slots.ended_count - self._slots.succession.passed_count
        return own, sum(each.ended_count for each in self._supervisor.all_slots) - own

    def _claim_queued(self) -> Claimed:
        """Claim queued runs, unless the last poll found none and other work is more pressing.

        An empty queue is not read while a schedule is due, and is read less often while short jobs
        keep the node busy.
        """
        if not self.dispatcher.has_queued:
            if self.dispatcher.is_due:
                return Claimed()
            if self._slots.has_short_jobs and self._clock.monotonic() < self._queue_poll_at:
                self._is_queue_deferred = True
                return Claimed()
        started_at = self._clock.monotonic()
        capacity, reserved = self._slots.capacity()
        queued = self.dispatcher.claim_queued(
            self._session.node_id,
            capacity,
            reserved=reserved,
            shard=self._session.heartbeat.shard,
            active_here=self._session.runs.ids,
        )
        self._slots.prefetch.record_claim(len(queued.runs), self._clock.monotonic() - started_at)
        self._supervisor.accept(queued.runs, self._slots)
        delay = (self._clock.monotonic() - started_at) / QUEUE_SHARE
        # Capped, so that one slow query does not delay queued runs.
        self._queue_poll_at = started_at + min(delay, self._poll_seconds)
        return queued

    def _claim_ahead_of_backlog(self) -> Tick | None:
        """Claim due schedules first if a backlog of queued runs keeps taking every free slot.

        Return None if there is no such backlog, or if no schedule was handled ahead of it.
        """
        turns = self.dispatcher.turns
        if not turns.is_backlog_filling_slots or self._slots.capacity()[0] <= 0:
            return None
        tick = self._claim_due(turns.ahead_of_backlog)
        if tick.claimed == Claimed() and not tick.invalid:
            return None
        # This poll considered only the schedules that go before the backlog. Others may be due too,
        # so poll again at once.
        return dataclasses.replace(tick, wait_seconds=0.0)

    def _claim_due(
        self, select: Callable[[list[DueSchedule]], list[DueSchedule]] | None = None
    ) -> Tick:
        capacity, reserved = self._slots.capacity()
        started_at = self._clock.monotonic()
        tick = self.dispatcher.tick(
            self._session.node_id,
            capacity,
            reserved=reserved,
            shard=self._session.heartbeat.shard,
            active_here=self._session.runs.ids,
            select=select,
        )
        count = len(tick.claimed.runs)
        self._slots.prefetch.record_claim(count, self._clock.monotonic() - started_at)
        if 0 < count < capacity and select is None:
            # All due work is claimed, so pause the polls for a moment if short jobs are running.
            # That lets their outcomes be written in one batch.
            self._caught_up_until = self._clock.monotonic() + FLUSH_SECONDS
        self._supervisor.accept(tick.claimed.runs, self._slots)
        return tick


def _select_overflow(due: Sequence[DueSchedule]) -> list[DueSchedule]:
    """Return the schedules that no node has taken, and whose previous run is not still queued.

    Overlap policies do not count queued runs, so without the second condition the queue of an
    overloaded node would grow without limit.
    """
    late = [row for row in due if row.late_seconds >= _WAIT_SECONDS]
    if not late:
        return []
    queued = Run.objects.filter(
        schedule__in=[row.pk for row in late],
        state=Run.State.QUEUED,
        trigger=Run.Trigger.TIMETABLE,
        attempt=0,
    )
    behind = set(queued.order_by().values_list("schedule", flat=True))
    return [row for row in late if row.pk not in behind]


class LaneFailures:
    """Pauses a lane whose poll has failed, so that the node's other lanes keep their pace.

    ``cause`` is the error of the lane's last poll, or "". The node shows it as an alert.
    """

    def __init__(self, clock: Clock) -> None:
        self.cause = ""
        self._clock = clock
        # 0 unless the lane has been paused since it last succeeded.
        self._resume_at = 0.0

    @property
    def pause_seconds(self) -> float:
        return max(0.0, self._resume_at - self._clock.monotonic())

    def record(self, error: DatabaseError, started_at: float) -> None:
        """Pause the lane. If it fails again, pause it for longer the more time its poll took."""
        now = self._clock.monotonic()
        pause = (now - started_at) / _FAILING_SHARE if self._resume_at else 0.0
        self._resume_at = now + min(max(pause, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)
        before, self.cause = self.cause, escaped(describe_failure(error))
        if self.cause != before:
            logger.error("poll_failed cause=%s", self.cause)

    def end_pause(self) -> None:
        self._resume_at = 0.0

    def clear(self) -> None:
        self.cause, self._resume_at = "", 0.0


def affects_every_lane(error: DatabaseError) -> bool:
    """Return False if the error may be due to one statement, such as its timeout."""
    if is_lock_timeout(error) or is_sqlite_locked(error):
        return True
    return not (is_contention(error) or is_rejection(error))
