"""Follow the database's clock, notice when it is stepped, and repair the schedules afterwards."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from datetime import datetime, timedelta

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.database.rowlocks import lock_available
from distcron_app.lifecycle import nodes
from distcron_app.models import Schedule

_STEP_SECONDS = 2.0
_REPAIR_SECONDS = 30.0
_REPAIR_BATCH = 100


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


class ClockRepair:
    """Repairs schedules, runs and node leases that a clock step has left in the future.

    The search reads every schedule, so it runs only at startup, after a step, and for as long as
    future rows remain. It is repeated in that case because editing or resuming such a schedule
    would plan it after those rows again.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._search_at = -math.inf
        self._pending: list[int] = []

    def clock_stepped(self) -> None:
        """Make the next ``repair()`` search again."""
        self._search_at, self._pending = -math.inf, []

    def repair(self) -> tuple[str, ...]:
        """Repair a batch of schedules, after a search if one is due.

        Return the keys of the schedules whose next run time was moved back.
        """
        if not self._pending and self._clock.monotonic() >= self._search_at:
            self._search()
        if not self._pending:
            return ()
        batch, self._pending = self._pending[:_REPAIR_BATCH], self._pending[_REPAIR_BATCH:]
        with atomic():
            rows = lock_available(Schedule.objects.filter(pk__in=batch).order_by("pk"))
            return tuple(schedule.key for schedule in rows if lifecycle.rewind(schedule))

    def _search(self) -> None:
        # Set the next search time first, so that a failing search is not repeated in every sweep.
        self._search_at = self._clock.monotonic() + _REPAIR_SECONDS
        ahead = lifecycle.schedules_ahead(database_now())
        self._pending = list(ahead.order_by().values_list("pk", flat=True))
        nodes.rewind_leases(lifecycle.CLOCK_TOLERANCE)
        lifecycle.rewind_open_runs()
        if not self._pending:
            self._search_at = math.inf
