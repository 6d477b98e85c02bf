"""Background threads that renew a node's heartbeat and the leases of its runs.

The threads are separate from each other and from the loop, so a hung database does not stop lock
renewals and a hung Redis does not stop heartbeats. The heartbeat stops if the loop has not run for
a whole node lease, because a node with a hung loop must look dead.
"""

import contextlib
import logging
import math
import os
import random
import threading
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import NamedTuple, TypedDict, Unpack
from uuid import UUID

from django.db import DatabaseError, InterfaceError

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.connection import connection
from distcron_app.database.error_kinds import is_lock_timeout
from distcron_app.database.failover import follow_primary
from distcron_app.database.instants import database_now
from distcron_app.database.limits import RESPONSE_SECONDS, response_deadline
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.nodes import NodeStats
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from distcron_app.workers.attempts.memory import resident_mb

logger = logging.getLogger("distcron.keeper")

# The share of its lease after which a node without an acknowledged heartbeat starts no runs.
SELF_FENCE_SHARE = 0.8
RETRY_SECONDS = 0.5
# If heartbeats fail for this share of the lease, that counts as a database outage. Other nodes may
# have been affected too, so this node declares none dead for one lease afterwards. Shorter gaps do
# not count, or a connection that is regularly dropped when idle would prevent dead nodes from ever
# being detected.
OUTAGE_SHARE = 0.5

_STEP_SECONDS = 2.0


class LoopStats(TypedDict, total=False):
    """The figures in a heartbeat that only the node's loop knows."""

    running: int
    tick_lag_ms: int
    claimed_last_hour: int
    alert: str


class CodeState(NamedTuple):
    """Whether the code on disk has changed since the node loaded it.

    ``is_followed`` says that runs load the code on disk instead of the node's, as under
    ``--fresh``.
    """

    has_changed: bool = False
    is_followed: bool = False


class Heartbeat:
    """Keeps one node alive. ``on_change`` is called when it is declared dead or loses a lease."""

    def __init__(
        self,
        *,
        config: Config,
        clock: Clock,
        leases: LeaseRegistry,
        on_change: Callable[[], None],
    ) -> None:
        self._config = config
        self._clock = clock
        self._leases = leases
        self._on_change = on_change
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []
        self._lost: dict[int, str] = {}
        self._acknowledged_at = 0.0
        self._up_since: float | None = None
        self.has_failed = False
        self._loop_seen_at = self._hang_logged_for = self._answered_at = 0.0
        self._loop_waited_at = 0.0
        self._database_clock = DatabaseClock(clock)
        self.fenced = False
        self._stats = LoopStats(running=0, tick_lag_ms=0, claimed_last_hour=0, alert="")
        self._leases_lost = 0
        self.code = CodeState(is_followed=config.worker_start_method == "fresh")
        self._code_changed_at: datetime | None = None
        self.shard = nodes.Shard()
        self.node_id: UUID

    def start(self, node_id: UUID) -> None:
        """Send heartbeats for ``node_id`` from now on. The first call starts the threads."""
        now = self._clock.monotonic()
        with self._lock:
            self.node_id = node_id
            self.fenced = False
            self._acknowledged_at = self._loop_seen_at = now
            if self._up_since is None:
                self._up_since = now
        self._database_clock.measure()
        if not self._threads:
            self._threads = [
                threading.Thread(target=self._heartbeat_loop, name="heartbeat", daemon=True),
                threading.Thread(target=self._renewal_loop, name="leases", daemon=True),
            ]
            for thread in self._threads:
                thread.start()

    def stop(self) -> None:
        """Stop the threads. Blocks until they have ended, at most a few seconds."""
        self._stop.set()
        for thread in self._threads:
            thread.join(timeout=5)

    def update_stats(self, **stats: Unpack[LoopStats]) -> None:
        self._stats.update(stats)

    def mark_loop_alive(self) -> None:
        self._loop_seen_at = self._clock.monotonic()

    def mark_loop_waiting(self) -> None:
        """Record that the loop cannot reach the database. It renews no lease, but is not hung."""
        self._loop_waited_at = self._clock.monotonic()

    @property
    def may_claim(self) -> bool:
        """Return False once a heartbeat is so late that others may soon recover the runs."""
        share = self._config.node_lease_seconds * SELF_FENCE_SHARE
        return not self.fenced and self._clock.monotonic() - self._acknowledged_at < share

    @property
    def database_up_seconds(self) -> float:
        """Return how long the database has been reachable without an outage.

        This is 0 during an outage, and after a suspension of this process until the next heartbeat.
        """
        up_since, now = self._up_since, self._clock.monotonic()
        if up_since is None or self._is_outage(now - self._acknowledged_at):
            return 0.0
        return now - up_since

    @property
    def late_seconds(self) -> float:
        """Return by how much the node's heartbeat is overdue. Those of other nodes may be too."""
        due_at = self._acknowledged_at + self._config.heartbeat_seconds
        return max(0.0, self._clock.monotonic() - due_at)

    def _is_outage(self, gap_seconds: float) -> bool:
        """Return whether a heartbeat gap is long enough to have affected other nodes too."""
        share = OUTAGE_SHARE if self.has_failed else 1.0
        return gap_seconds >= share * self._config.node_lease_seconds

    @property
    def clock_offset_ms(self) -> int:
        """Return how far the host's clock is behind the database's, in milliseconds."""
        return round((self.database_time() - self._clock.now()).total_seconds() * 1000)

    def database_time(self) -> datetime:
        """Return an estimate of the database's time, aware UTC, without a query."""
        return self._database_clock.now()

    def acknowledged_at(self) -> float:
        """Return the monotonic time at which the last successful heartbeat was sent."""
        return self._acknowledged_at

    def check_clock(self, read: Callable[[], datetime]) -> list[float]:
        """Measure the database's clock, and return its jumps in seconds since the last call.

        A jump forwards ends every lease at once, so it counts as an outage: other nodes get a full
        lease to renew theirs. Raise DatabaseError.
        """
        self._database_clock.measure(read)
        steps = self._database_clock.take_steps()
        if any(seconds > 0 for seconds in steps):
            self._up_since = self._clock.monotonic()
        return steps

    def add_lost(self, causes: Mapping[int, str]) -> None:
        """Record that these runs have lost their lease. Safe from any thread."""
        if causes:
            with self._lock:
                self._lost.update(causes)
                self._leases_lost += len(causes)
            self._on_change()

    def take_lost(self) -> dict[int, str]:
        """Return runs whose lease was lost since the last call, with the cause."""
        with self._lock:
            lost, self._lost = self._lost, {}
        return lost

    def _heartbeat_loop(self) -> None:
        # Keep the response deadline short enough to reconnect before the lease expires.
        seconds = min(RESPONSE_SECONDS, max(2.0, self._config.node_lease_seconds / 3))
        with response_deadline(seconds):
            while not self._stop.is_set():
                ok = self._log_errors(self._send_heartbeat)
                delay = self._config.heartbeat_seconds if ok else RETRY_SECONDS
                self._clock.wait(self._stop, delay * random.uniform(0.9, 1.0))  # noqa: S311
        connection.close()

    def _renewal_loop(self) -> None:
        while not self._stop.is_set():
            self._log_errors(self._renew)
            self._clock.wait(self._stop, self._config.lock_ttl_seconds / 3)
        connection.close()

    def _log_errors(self, action: Callable[[], bool]) -> bool:
        """Call ``action`` and log any exception, because the node depends on these threads."""
        try:
            return action()
        except Exception:
            logger.exception("keeper_failed action=%s", action.__name__)
            return False

    def _send_heartbeat(self) -> bool:
        sent_at = self._clock.monotonic()
        if sent_at - self._loop_seen_at > self._config.node_lease_seconds:
            # A database that has stopped replying keeps the loop until the response deadline.
            silent_seconds = sent_at - max(self._loop_seen_at, self._loop_waited_at)
            is_hung = silent_seconds > max(self._config.node_lease_seconds, RESPONSE_SECONDS + 5)
            if is_hung and self._hang_logged_for != self._loop_seen_at:
                self._hang_logged_for = self._loop_seen_at
                logger.error("loop_hangs seconds=%.1f", sent_at - self._loop_seen_at)
            return False
        node_id, code = self.node_id, self.code
        changed_at = self._code_changed_at or self.database_time()
        self._code_changed_at = changed_at if code.has_changed else None
        try:
            follow_primary()
            alive = nodes.heartbeat(
                self._config,
                node_id,
                NodeStats(
                    clock_offset_ms=self.clock_offset_ms,
                    memory_mb=round(resident_mb(os.getpid()) or 0),
                    leases_lost=self._leases_lost,
                    code_changed_at=self._code_changed_at,
                    follows_code=code.is_followed,
                    **self._stats,
                ),
            )
            self.shard = nodes.current_shard(node_id)
            # Sweeps normally measure the clock. Do it here only if a busy loop has delayed them.
            if self._database_clock.age_seconds > self._config.heartbeat_seconds:
                self._database_clock.measure()
        except (DatabaseError, InterfaceError) as error:
            logger.warning("heartbeat_failed error=%s", error)
            if is_lock_timeout(error):
                self._abandon_locked_row(node_id)
            connection.close()
            self.has_failed = True
            return False
        with self._lock:
            # Measure between replies. An attempt to connect can hang for a whole outage, but a
            # constant latency is no outage.
            last_at = max(self._answered_at, self._acknowledged_at)
            self._answered_at = self._clock.monotonic()
            if self._is_outage(self._answered_at - last_at):
                # A suspension of this process also counts as an outage. Other nodes may have been
                # suspended with it, and need time to send their heartbeats.
                self._up_since = self._answered_at
            self.has_failed = False
            if alive:
                self._acknowledged_at = sent_at
            elif node_id == self.node_id:
                self.fenced = True
        if not alive:
            self._on_change()
        return True

    def _abandon_locked_row(self, node_id: UUID) -> None:
        """Have the node register under a new id if another transaction keeps its row locked.

        The lock blocks every heartbeat, so the node could otherwise not claim until it is released.
        """
        with contextlib.suppress(DatabaseError, InterfaceError):
            if not self.may_claim and nodes.is_locked(node_id):
                with self._lock:
                    self.fenced = self.fenced or node_id == self.node_id
                self._on_change()

    def _renew(self) -> bool:
        self.add_lost(self._leases.renew())
        return True


class DatabaseClock:
    """The database's time, extrapolated with the monotonic clock. Safe from any thread."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        # The database's time at monotonic zero, and the uncertainty of that measurement.
        self._origin = clock.now() - timedelta(seconds=clock.monotonic())
        self._error_seconds = math.inf
        self._measured_at = -math.inf
        self._steps: list[float] = []

    def now(self) -> datetime:
        """Return the database's time, aware UTC, without a query."""
        return self._origin + timedelta(seconds=self._clock.monotonic())

    @property
    def age_seconds(self) -> float:
        """The time since the last measurement."""
        return self._clock.monotonic() - self._measured_at

    def measure(self, read: Callable[[], datetime] = database_now) -> None:
        """Read the database's clock. Raise DatabaseError."""
        sent_at = self._clock.monotonic()
        database_time = read()
        self._measured_at = sent_at
        error = (self._clock.monotonic() - sent_at) / 2
        origin = database_time - timedelta(seconds=sent_at + error)
        with self._lock:
            step = (origin - self._origin).total_seconds()
            if abs(step) > _STEP_SECONDS + error + self._error_seconds:
                self._steps.append(step)
            # The database read its clock at some point during the query, so a slow reply is
            # imprecise. Move the estimate only as far as needed to bring it within this
            # measurement's margin of error.
            margin = timedelta(seconds=error)
            self._origin = min(max(self._origin, origin - margin), origin + margin)
            self._error_seconds = error + min(abs(step), error)

    def take_steps(self) -> list[float]:
        """Return the clock's jumps since the last call, in seconds.

        A negative value means that the clock went backwards.
        """
        with self._lock:
            steps, self._steps = self._steps, []
        return steps
