"""A node that exits while it has nothing to do, for ``runscheduler --sleep``.

It claims and executes like any node. Once its next work is far enough away, it:

1. Sweeps, sends alerts and pings, and prunes, as ``--once`` does before it exits.
2. Looks for its next work again. If a run or a wake-up has come since step 1, it starts over.
3. Records its wake time in its lease, and hands its wake-up pipe to its parent.

Every wake-up is therefore either handled before step 2 or still in the pipe.

A stranger is a node that shares a queue with this one, but has no wake-up pipe on this host, such
as the container that a deploy is replacing. Changes on the stranger's host wake only the stranger,
and nothing notifies this node when the stranger stops and leaves that work behind. The node
therefore stays awake while such a deploy may be under way.

A change that is not timed reaches a sleeping node as a wake-up. For each kind of timed work, a
function in ``WORK`` returns the earliest time, which may be in the past, or None. It errs on the
early side: a node that stays awake costs memory, but one that oversleeps is late.
"""

import contextlib
import enum
import math
import os
import socket
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Min, QuerySet

from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.locks.wakeup_pipes import read_pipes
from distcron_app.models import Maintenance, Node, Run, Schedule
from distcron_app.notifications import wake_times
from distcron_app.scheduler.housekeeping.pruner import Pruner
from distcron_app.scheduler.housekeeping.replanning import REJECTED
from distcron_app.scheduler.housekeeping.sweeper import SWEEP_SECONDS
from distcron_app.scheduler.liveness.watchdog import Watchdog
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.loop import Scheduler

_POLL_SECONDS = 0.05
_REASON = "unreachable_node"
# The two containers of most deploys overlap for less than this.
OVERLAP = timedelta(minutes=10)
# How long to stay awake after a stranger was last seen, because its web server still finishes
# requests after its node has stopped.
_LAST_REQUESTS = timedelta(minutes=1)
# The node stays awake if its next work is closer than this: the sleep would cost more than it
# saves.
_MIN_SLEEP = timedelta(seconds=45)
# The longest sleep, which limits the delay of a change whose wake-up was lost.
_MAX_SLEEP = timedelta(hours=1)


class Sleep(NamedTuple):
    """The values that the parent process needs to wake a sleeping node.

    It starts the node again after ``seconds``, or when a wake-up arrives on ``pipe``.
    """

    node_id: UUID
    seconds: float
    pipe: int
    pipe_path: str


class _Stage(enum.Enum):
    WORKING = enum.auto()
    SWEEPING = enum.auto()
    NOTIFYING = enum.auto()
    CLEANING = enum.auto()


class SleepingScheduler(Scheduler):
    """A node that sleeps when idle. ``sleeper_id`` is the node to wake, or None for a new one."""

    _exits_when_idle = True

    def __init__(
        self, *, sleeper_id: UUID | None, on_sleep: Callable[[Sleep], None], **options: Any
    ) -> None:
        super().__init__(**options)
        self._clock, self._config = self._session.clock, self._session.config
        self._sleeper_id = sleeper_id
        self._on_sleep = on_sleep
        self._last_pruner = Pruner(
            clock=self._clock, log=self._log, shard=lambda: nodes.SINGLE_SHARD
        )
        self._handover = Handover(self._log)
        self._has_watched = False
        self._stage = _Stage.WORKING
        self._look_at = -math.inf
        self._wakeups = self._noted_wakeups = self._noted_outcomes = 0
        self._wake: Wake | None = None

    def run(self, watchdog: Watchdog, on_ready: Callable[[], None] = lambda: None) -> int:
        if self._sleeper_id is None:
            nodes.replace_sleepers(self._config)
        elif nodes.was_drained(self._sleeper_id):
            self._log("drain_asked")
            return 0
        try:
            return super().run(watchdog, on_ready)
        finally:
            self._last_pruner.stop()
            self._last_pruner.join()

    def _register(self) -> None:
        node_id = self._sleeper_id
        is_awake = node_id is not None and nodes.wake_up(
            self._config, node_id, parent_id=self._session.parent_id
        )
        self._session.start(continued_id=node_id if is_awake else None)
        self._tasks.expect_leftovers()

    def _open_pipe(self) -> None:
        self._pipe.start(self._session.node_id)
        if self._pipe.error:
            self._log("stays_awake", reason="no_pipe", cause=self._pipe.error)

    def _renew_pipe(self) -> None:
        """Reopen the wake-up pipe, whose name has the node's id, after that id has changed.

        A node gets a new id when it registers again after being declared dead.
        """
        self._pipe.close()
        self._open_pipe()
        self._on_wakeup()  # A wake-up may have been lost while the pipe was closed.

    def _on_wakeup(self) -> None:
        self._wakeups += 1
        super()._on_wakeup()

    def _on_new_task(self) -> None:
        self._wakeups += 1
        super()._on_new_task()

    def _run_once(self) -> float:
        try:
            timeout = super()._run_once()
            if self._pipe.node_id != self._session.node_id:
                self._renew_pipe()
            if self._pipe.descriptor is None or self._shutdown.is_draining:
                return timeout
            # Look once for nodes on other hosts that a deploy may be replacing.
            # Later checks happen only while this node is idle, and it may be busy from the start.
            if not self._has_watched:
                self._handover.watch(self._session.node_id, database_now())
                self._has_watched = True
            is_busy = self._is_busy()
            if self._note_activity() or is_busy:
                self._stage, self._look_at = _Stage.WORKING, -math.inf
            if not is_busy:
                self._prepare_sleep()
        except BaseException:
            self._stage = _Stage.WORKING
            raise
        return timeout if self._stage is _Stage.WORKING else min(timeout, _POLL_SECONDS)

    def _is_busy(self) -> bool:
        if self._restarts and self._restarts.is_waiting:
            return True
        if self._is_paused:
            # A paused node stays awake, as it does in maintenance mode, because the process that
            # resumes it may be unable to wake it.
            return True
        return bool(self._session.runs or self._session.outcomes.pending_count or self._has_backlog)

    def _note_activity(self) -> bool:
        """Return whether a wake-up has come or a run has ended since the last call."""
        before = (self._noted_wakeups, self._noted_outcomes)
        self._noted_wakeups = self._wakeups
        self._noted_outcomes = self._session.outcomes.counts_by_state.total()
        return before != (self._noted_wakeups, self._noted_outcomes)

    def _prepare_sleep(self) -> None:
        """Take the next step towards sleep: sweep, send alerts, clean up, and then fall asleep.

        There is only one step per iteration, so that the loop keeps claiming.
        """
        notifier = self._sweeper.notifier
        if self._stage is _Stage.WORKING:
            self._look_for_work()
        elif self._is_housekeeping():
            return
        elif self._stage is _Stage.SWEEPING:
            notifier.flush()
            self._stage = _Stage.NOTIFYING
        elif not (wake := self._next_wake()).allows_sleep or notifier.problem():
            self._stage = _Stage.WORKING
        elif self._stage is _Stage.NOTIFYING:
            # Clean up only after the alerts are sent, because after a long break the cleanup would
            # delete unsent ones.
            self._last_pruner.start_single_pass()
            self._sweeper.clean_up()
            self._stage = _Stage.CLEANING
        else:
            self._stage = _Stage.WORKING
            self._fall_asleep(wake)

    def _look_for_work(self) -> None:
        now = self._clock.monotonic()
        if now < self._look_at:
            return
        self._look_at = now + SWEEP_SECONDS
        wake = self._next_wake()
        # Also begin the steps before sleep if an alert is due, because they send it. The ordinary
        # loop would not send it until the node had been up for a whole lease.
        if wake.allows_sleep or wake.is_alert_due:
            self._sweeper.request_sweep()
            self._stage = _Stage.SWEEPING

    def _next_wake(self) -> Wake:
        # Check the other nodes before the work, so that next_wake() finds the work that a node
        # which has just stopped has left.
        look_at = self._handover.watch(self._session.node_id, database_now())
        wake = next_wake(self._config)
        if look_at is not None and look_at < wake.at and wake.allows_sleep:
            return wake._replace(at=look_at, reason=_REASON)
        return wake

    def _is_housekeeping(self) -> bool:
        return (
            self._sweeper.is_overdue()
            or self._sweeper.is_busy
            or self._last_pruner.is_busy
            or self._publisher.is_busy
            or self._session.outcomes.pinger.is_busy
        )

    def _fall_asleep(self, wake: Wake) -> None:
        # Write the totals before sleeping, because the next process continues from them.
        self._session.totals.write(force=True)
        if nodes.fall_asleep(self._config, self._session.node_id, until=wake.at):
            self._wake, self._has_left = wake, True

    def _close_pipe(self) -> None:
        self._pipe.stop()
        wake, pipe = self._wake, self._pipe.descriptor
        if wake is None or pipe is None:
            self._pipe.close()
            return
        if self._wakeups != self._noted_wakeups:
            with contextlib.suppress(BlockingIOError):
                # A wake-up arrived after the node had decided to sleep. Write it back to the pipe,
                # so that the parent process starts the node again.
                os.write(pipe, b"1")
        self._log("sleeping", until=wake.at, reason=wake.reason)
        seconds = (wake.at - self._heartbeat.database_time()).total_seconds()
        self._on_sleep(Sleep(self._session.node_id, seconds, pipe, self._pipe.path))


class Handover:
    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._seen_at: datetime | None = None

    def watch(self, node_id: UUID, now: datetime) -> datetime | None:
        """Look for nodes on other hosts; return when to check again, or None if never.

        A result of ``now`` keeps this node awake. An older node with the same queues that has
        stopped is marked as dead. After ``OVERLAP``, the sleeps grow longer, so that a permanent
        stranger eventually costs nothing.
        """
        others = {node.pk: node for node in Node.objects.leased().scheduling().defer("jobs")}
        own = others.pop(node_id, None)
        if own is None:
            # This node has no valid lease. It must stay awake to renew the lease or register again.
            return now
        times = []
        for stranger in _strangers(own, list(others.values())):
            known_for = now - max(own.started_at, stranger.started_at)
            if known_for < OVERLAP:
                self._meet(own, stranger, now)
            times.append(now + known_for / 2)
        if self._seen_at is not None and now < self._seen_at + _LAST_REQUESTS:
            return now
        return min(times, default=None)

    def _meet(self, own: Node, stranger: Node, now: datetime) -> None:
        if self._seen_at is None:
            self._log("stays_awake", reason=_REASON, cause=str(stranger))
        self._seen_at = now
        is_predecessor = stranger.started_at <= own.started_at and stranger.queues == own.queues
        if is_predecessor and stranger.state == Node.State.LEFT:
            nodes.presume_dead(stranger.pk)


def _strangers(own: Node, others: list[Node]) -> list[Node]:
    pipes = read_pipes()
    strangers = []
    for node in others:
        may_have_unnamed = pipes.has_unnamed and node.host == socket.gethostname()
        is_local = node.pk in pipes.held | pipes.abandoned or may_have_unnamed
        shares_queue = not own.queues or any(map(node.serves, own.queues))
        if shares_queue and not is_local:
            strangers.append(node)
    return strangers


class Wake(NamedTuple):
    """When a node is needed, and for which kind of work. Times are the database's."""

    at: datetime
    reason: str
    now: datetime

    @property
    def allows_sleep(self) -> bool:
        return self.at - self.now >= _MIN_SLEEP

    @property
    def is_alert_due(self) -> bool:
        return self.at <= self.now and self.reason in wake_times.WORK


def next_wake(config: Config) -> Wake:
    """Return the earliest work, or the first found that is too near for a sleep."""
    now = database_now()
    if Maintenance.objects.on().exists():
        # Stay awake during maintenance. A deploy script may end it, and change schedules, without
        # being able to wake the node.
        return Wake(now, "maintenance", now)
    wake = Wake(now + _MAX_SLEEP, "hourly", now)
    for reason, find in WORK.items():
        at = find(config, now)
        if at is not None and at < wake.at:
            wake = Wake(at, reason, now)
            if not wake.allows_sleep:
                break
    return wake


def _schedules(_config: Config, now: datetime) -> datetime | None:
    """Return the earliest next run time, or now if a schedule still has to be planned.

    Schedules in the queues and with the jobs of other nodes count too, because this node has to
    raise the alert if they become overdue.
    """
    schedules = Schedule.objects.here()
    if schedules.unplanned().exists():
        return now
    return _earliest(schedules.filter(state=Schedule.State.ACTIVE), "next_run_at")


def _active_runs(_config: Config, now: datetime) -> datetime | None:
    """Return now while any run is active.

    A run on another node, in Celery or in a task backend can end or be lost at any time.
    """
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES)
    return now if active.here().own().exists() else None


def _queued_runs(_config: Config, _now: datetime) -> datetime | None:
    """Return the first due time of retries, backfills, and manual, chained and delayed runs."""
    queued = Run.objects.here().filter(state=Run.State.QUEUED)
    # Runs that a pause holds back count if they have a start deadline, which still applies.
    with_deadline = queued.filter(schedule__start_deadline_seconds__isnull=False)
    times = [_earliest(runs, "due_at") for runs in (queued.not_held(), with_deadline)]
    return min(filter(None, times), default=None)


def _pauses(_config: Config, _now: datetime) -> datetime | None:
    return _earliest(Schedule.objects.here().timed_pauses(), "paused_until")


def _rejected_schedules(_config: Config, now: datetime) -> datetime | None:
    """Return now while a schedule is invalid because the database rejected a write for it.

    A node retries such a schedule only after it has seen it in that state for a minute, so it must
    stay awake.
    """
    invalid = Schedule.objects.here().filter(state=Schedule.State.INVALID)
    return now if invalid.filter(state_reason__startswith=REJECTED % "").exists() else None


def _dead_nodes(_config: Config, now: datetime) -> datetime | None:
    """Return now if a node's lease has expired, so that this node recovers its runs.

    Nodes that are alive now but may stop later are watched by ``Handover``.
    """
    return now if Node.objects.expired().exists() else None


def _earliest(rows: QuerySet[Any], field: str) -> datetime | None:
    at: datetime | None = rows.aggregate(at=Min(field))["at"]
    return at


# The cheapest and most likely checks come first, because next_wake() can stop early.
WORK: dict[str, Callable[[Config, datetime], datetime | None]] = {
    "schedule": _schedules,
    "active_run": _active_runs,
    "queued_run": _queued_runs,
    "pause": _pauses,
    "rejected_schedule": _rejected_schedules,
    "dead_node": _dead_nodes,
    **wake_times.WORK,
}
