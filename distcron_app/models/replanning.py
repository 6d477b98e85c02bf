"""Keep or skip the scheduled runs that are already due when a schedule is saved.

Every ORM write path calls ``settle_due`` while it holds the schedule's row lock. A due time for
which no node has created a run yet stays due if the edit does not affect it. Otherwise it is
"dropped": recorded as skipped, in the same transaction.
"""

import contextlib
import copy
import functools
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from django.db import models, router
from django.dispatch import Signal

from distcron_app.clock import EPOCH
from distcron_app.conf import get_config
from distcron_app.errors import TimetableError
from distcron_app.models.schedule_fields import PLANNING_FIELDS
lazy from distcron_app.models.schedules import Schedule
lazy from distcron_app.timetable import rules

TICK = timedelta(microseconds=1)

# An internal signal, sent with a list of Dropped. The lifecycle package receives it and records the
# skipped runs, because only that package writes runs.
occurrences_dropped = Signal()

# Maps the schedule's state before the edit to the reason that is recorded on the skipped run.
_SKIP_REASONS = {"active": "edited", "paused": "paused", "invalid": "invalid"}

# Aliases, because the annotation of a field would complete its lazy import.
type _Schedule = Schedule
type _Span = rules.Span


class Dropped(NamedTuple):
    """Consecutive scheduled times that will not run, and are recorded as one skipped run."""

    schedule: _Schedule
    span: _Span
    reason: str
    at: datetime


class History:
    """Tells which scheduled times of up to 500 schedules already have a run.

    The latest times are read in one query on first use. Times that are passed to ``drop()`` count
    as having a run immediately, although their skipped runs are only stored by ``write()``.
    """

    def __init__(self, schedules: Sequence[Schedule]) -> None:
        self._schedules = schedules
        self._dropped: dict[int, dict[datetime, Dropped]] = {}

    def newest(self, schedule: Schedule) -> datetime | None:
        """Return the latest scheduled time that has a run."""
        times = [self._newest.get(schedule.pk), *self._dropped.get(schedule.pk, ())]
        return max(filter(None, times), default=None)

    def has_run(self, schedule: Schedule, at: datetime) -> bool:
        """Return whether the scheduled time has a run."""
        newest = self._newest.get(schedule.pk)
        if at == newest or at in self._dropped.get(schedule.pk, ()):
            return True
        # A separate query is needed only if the schedule was moved back before its newest run.
        return newest is not None and at < newest and schedule.runs.filter(scheduled_at=at).exists()

    def drop(self, schedule: Schedule, span: rules.Span, reason: str, at: datetime) -> None:
        """Remember that the times in ``span`` will not run. ``write()`` records the skip."""
        # A one-off may be moved back to a time that already has a run. Do not record that time
        # twice.
        if not self.has_run(schedule, span.first):
            dropped = Dropped(schedule, span, reason, at)
            self._dropped.setdefault(schedule.pk, {})[span.first] = dropped

    def write(self) -> None:
        """Record the dropped occurrences as skipped runs. Call this once, after the last use."""
        if dropped := [each for times in self._dropped.values() for each in times.values()]:
            occurrences_dropped.send(type(dropped[0].schedule), dropped=dropped)

    @functools.cached_property
    def _newest(self) -> dict[int, datetime | None]:
        stored = [each for each in self._schedules if each.pk is not None]
        model: Any = type(stored[0])
        runs = model.runs.rel.related_model.objects.filter(schedule=models.OuterRef("pk"))
        newest = runs.last_scheduled("scheduled_at")
        rows: Any = models.QuerySet(model, using=router.db_for_write(model, instance=stored[0]))
        rows = rows.filter(pk__in=[each.pk for each in stored]).order_by()
        return dict(rows.values_list("pk", newest))


def changed_fields(before: Schedule, after: Schedule) -> set[str]:
    """Return the PLANNING_FIELDS that differ."""
    return {name for name in PLANNING_FIELDS if getattr(before, name) != getattr(after, name)}


def settle_due(
    before: Schedule,
    after: Schedule,
    now: datetime,
    history: History,
    *,
    calendar_changed: bool = False,
) -> datetime:
    """Decide whether the times that were due before an edit still run; return ``planned_from``.

    ``before`` and ``after`` are the schedule before and after the edit. Due times that will not run
    are added to ``history`` as skipped. The next run is computed from the returned time.
    """
    if end := before.pause_ended_at(now):
        before = _resumed_at(end, before, after.on_resume, now, history)
    changed = changed_fields(before, after) - {"state"}
    is_same = not changed and not calendar_changed
    is_resumed = before.state == before.State.PAUSED and after.state == after.State.ACTIVE
    may_keep = after.state != after.State.EXHAUSTED and not (
        is_resumed and after.on_resume != after.OnResume.MISFIRE
    )
    due = _undecided(before, now, history)
    if due is not None:
        if may_keep and (is_same or occurrences(after, due.first - TICK, now) == due):
            return due.first - TICK
        history.drop(before, due, _SKIP_REASONS[before.state], now)
    if changed & {"kind", "run_at"} or before.state == before.State.INVALID:
        _drop_missed_one_off(after, now, history)
        return initial_start(after, now)
    return now


def _resumed_at(
    end: datetime, paused: Schedule, on_resume: str, now: datetime, history: History
) -> Schedule:
    """Return a copy of the paused schedule, as if a node had resumed it exactly at ``end``.

    Unless ``on_resume`` applies the misfire policy, the times missed in the pause are added to
    ``history`` as skipped.
    """
    resumed = copy.copy(paused)
    resumed.state, resumed.next_run_at = paused.State.ACTIVE, None
    if on_resume != paused.OnResume.MISFIRE:
        if missed := _undecided(paused, end, history):
            history.drop(paused, missed, _SKIP_REASONS[paused.state], now)
        resumed.planned_from = max(end, paused.planned_from or end)
    return resumed


def initial_start(schedule: Schedule, now: datetime) -> datetime:
    """Return ``planned_from`` for a schedule that is new or whose timing was changed.

    This is ``now``, unless a one-off's time has only just passed. Planning then starts just before
    that time, so that the one-off still runs.
    """
    due = _past_one_off(schedule, now)
    # A one-off that was created for "now" is already slightly in the past by the database's clock.
    # Allow a tolerance, so that it still runs.
    tolerance = max(rules.SHORTEST_CATCHUP, timedelta(seconds=schedule.misfire_grace_seconds or 0))
    return due.first - TICK if due is not None and now - due.first <= tolerance else now


def one_off_days(keep_days: int | None) -> int:
    """Return how many days a finished one-off is kept; 0 means forever.

    The schedule's ``keep_days`` can extend the project's setting, but cannot shorten it.
    """
    days = get_config().keep_one_off_days
    return days if keep_days is None else days and keep_days and max(days, keep_days)


def may_have_expired(schedule: Schedule, now: datetime) -> bool:
    """Return whether a new one-off is so old that it may have run and been deleted since."""
    if schedule.kind != schedule.Kind.ONCE or schedule.run_at is None:
        return False
    days = one_off_days(schedule.keep_days)
    return bool(days and schedule.run_at < now - timedelta(days=days))


def record_missed_one_offs(schedules: Sequence[Schedule], now: datetime) -> None:
    """Record new one-offs as skipped if their time was too far in the past to run."""
    history = History(schedules)
    for schedule in schedules:
        if not may_have_expired(schedule, now):
            _drop_missed_one_off(schedule, now, history)
    history.write()


def _drop_missed_one_off(schedule: Schedule, now: datetime, history: History) -> None:
    due = _past_one_off(schedule, now)
    if due is not None and initial_start(schedule, now) > due.first:
        history.drop(schedule, due, "misfire", now)


def _past_one_off(schedule: Schedule, now: datetime) -> rules.Span | None:
    # Ignore one-offs that are defined in code. A past once() stays in the code, and must not run or
    # alert in each new database.
    if schedule.kind != schedule.Kind.ONCE or schedule.is_in_code:
        return None
    return occurrences(schedule, EPOCH - TICK, now)


def _undecided(schedule: Schedule, now: datetime, history: History) -> rules.Span | None:
    """Return the scheduled times up to ``now`` for which no run has been created yet."""
    if schedule.state == schedule.State.EXHAUSTED:
        return None
    first = schedule.next_run_at if schedule.state == schedule.State.ACTIVE else None
    if first is None:
        # Return early if nothing can be due, because planning_start() costs a query.
        if occurrences(schedule, schedule.planned_from or now, now) is None:
            return None
        return occurrences(schedule, schedule.planning_start(now, history), now)
    if first > now:
        return None
    # The span starts with the stored next_run_at, which is due even if a holiday calendar that has
    # just changed would no longer produce it. Only the later times are computed.
    rest = occurrences(schedule, first, now)
    return rules.Span(
        first=first, last=rest.last if rest else first, count=rest.count + 1 if rest else 1
    )


def occurrences(schedule: Schedule, after: datetime, until: datetime) -> rules.Span | None:
    """Return the span of scheduled times after ``after`` and up to ``until``.

    The schedule's start and end apply. Return None if there are none, or if its timing is invalid.
    """
    with contextlib.suppress(TimetableError):
        first = schedule.first_after(after)
        if first is not None and first <= until:
            last = min(until, schedule.ends_at or until)
            return rules.span(schedule.timetable(), after=first - TICK, until=last)
    return None
