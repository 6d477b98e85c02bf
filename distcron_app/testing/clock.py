"""Control the time that distcron sees.

distcron compares times in SQL, where libraries such as freezegun have no effect. Its statements
are therefore rewritten, so that tests run the same queries as a node.
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

from django.db.models import QuerySet
from django.utils import timezone

from distcron_app.clock import Clock
from distcron_app.database.connection import connection
from distcron_app.database.instants import NOW_SQL, database_now
from distcron_app.models import Schedule, ScheduleQuerySet
from distcron_app.models.replanning import TICK
from distcron_app.models.schedule_fields import PLAN_FIELDS

# By vendor: the SQL that reads the server's clock, and the literal that replaces it.
_CLOCK_SQL = {
    "postgresql": (r"(?i)\b(?:statement|clock)_timestamp\(\)", "'{}+00'::timestamptz"),
    "mysql": (r"\bUTC_TIMESTAMP\(6\)", "TIMESTAMP '{}'"),
    "sqlite": (r"'now'", "'{}'"),
}


class FrozenClock:
    """distcron's time in a ``frozen_clock()`` block. ``now`` is aware UTC."""

    def __init__(self, at: datetime) -> None:
        self.now = resolve_time(at)

    def move_to(self, at: datetime | timedelta) -> None:
        """Move forward to a time or by a duration, without running anything."""
        target = resolve_time(at)
        if target < self.now:
            raise ValueError(f"The clock cannot move back from {self.now} to {target}.")
        self.now = target

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any
    ) -> Any:
        """Execute a statement, replacing the server's clock with ``now`` in distcron's SQL."""
        if isinstance(sql, str) and ("distcron_" in sql or sql in NOW_SQL.values()):
            pattern, literal = _CLOCK_SQL[context["connection"].vendor]
            sql = re.sub(pattern, literal.format(f"{self.now:%Y-%m-%d %H:%M:%S.%f}"), sql)
        return execute(sql, params, many, context)


@contextlib.contextmanager
def frozen_clock(start: datetime) -> Iterator[FrozenClock]:
    """Stop distcron's clock at ``start``, and plan the existing schedules from that time.

    ``run_due()`` and ``run_until()`` move this clock forward. ``timezone.now()`` is not affected.
    """
    if _active_clock() is not None:
        raise RuntimeError("The clock is already frozen. Use its move_to() method.")
    with _freeze(start) as clock:
        _plan_from(Schedule.objects.all(), clock.now)
        yield clock


@contextlib.contextmanager
def clock_at(at: datetime | timedelta) -> Iterator[FrozenClock]:
    """Move the frozen clock to ``at`` or, if there is none, freeze one for the block."""
    if clock := _active_clock():
        clock.move_to(at)
        yield clock
        return
    with _freeze(resolve_time(at)) as clock:
        # A schedule that the test has just created was planned from the real time, which may be
        # later than the frozen time. Replan such schedules, so that a test with a fixed date keeps
        # working after that date.
        _plan_from(Schedule.objects.filter(planned_from__gt=clock.now), clock.now)
        yield clock


def resolve_time(at: datetime | timedelta) -> datetime:
    """Return an aware time. A duration counts from now, and a naive time is in TIME_ZONE."""
    if not isinstance(at, datetime | timedelta):
        raise TypeError(f"Expected a datetime or a timedelta, got {at!r}.")
    if isinstance(at, timedelta):
        at = database_now() + at
    elif timezone.is_naive(at):
        at = timezone.make_aware(at, timezone.get_default_timezone())
    # SQLite's clock has only millisecond precision. Round up to a whole millisecond, so that a run
    # at exactly this time counts as due.
    return at.astimezone(UTC) + timedelta(microseconds=-at.microsecond % 1000)


@contextlib.contextmanager
def _freeze(at: datetime) -> Iterator[FrozenClock]:
    clock = FrozenClock(at)
    with connection.execute_wrapper(clock), mock.patch.object(Clock, "now", lambda _: clock.now):
        yield clock


def _active_clock() -> FrozenClock | None:
    return next(
        (each for each in connection.execute_wrappers if isinstance(each, FrozenClock)), None
    )


def _plan_from(schedules: ScheduleQuerySet, start: datetime) -> None:
    for schedule in schedules:
        schedule.reactivate()
        schedule.replan(start - TICK)
        plan = {name: getattr(schedule, name) for name in PLAN_FIELDS}
        # Use a plain queryset, so that this does not count as an edit. The version stays the same,
        # and no skipped run is recorded for a time that was due.
        QuerySet(Schedule).filter(pk=schedule.pk).update(**plan)
