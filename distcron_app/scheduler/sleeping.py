"""A node that exits while it has nothing to do, for ``runscheduler --sleep``.

It claims and executes like any node. Once its next work is far enough away, it:

1. Sweeps, sends alerts and pings, and prunes, as ``--once`` does before it exits.
2. Looks for its next work again. If a run or a wake-up has come since step 1, it starts over.
3. Records its wake time in its lease, and hands its wake-up pipe to its parent.

Every wake-up is therefore either handled before step 2 or still in the pipe.
"""

from __future__ import annotations

import contextlib
import enum
import math
import os
from collections.abc import Callable
from typing import Any, NamedTuple
from uuid import UUID

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.scheduler import handover
from distcron_app.scheduler.housekeeping.pruner import Pruner
from distcron_app.scheduler.housekeeping.sweeper import SWEEP_SECONDS
from distcron_app.scheduler.liveness.watchdog import Watchdog
from distcron_app.scheduler.loop import Scheduler
from distcron_app.scheduler.wake_time import Wake, next_wake

_POLL_SECONDS = 0.05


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
        self._handover = handover.Handover(self._log)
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
            # Look once for nodes on other hosts that a deploy may be replacing (see ``handover``).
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
            return wake._replace(at=look_at, reason=handover.REASON)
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
