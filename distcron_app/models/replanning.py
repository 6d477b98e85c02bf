"""Keep or skip the occurrences that are already due when a schedule is saved.

Every ORM write path calls ``settle_due`` while it holds the schedule's row lock. Occurrences
that no node has decided on stay due if the edit does not affect them. Otherwise they are
recorded as skipped, in the same transaction.
"""

from __future__ import annotations

import contextlib
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from django.dispatch import Signal

from distcron_app.errors import TimetableError
from distcron_app.models.schedule_fields import PLANNING_FIELDS
from distcron_app.timetable import EPOCH, SHORTEST_CATCHUP, Span, span

if TYPE_CHECKING:
    from distcron_app.models.schedules import Schedule

TICK = timedelta(microseconds=1)

# Internal, with schedule, span, reason and at. Received by lifecycle, the only writer of runs.
occurrences_dropped = Signal()

# Why a dropped occurrence did not run, by the state of the schedule before the edit.
_SKIP_REASONS = {"active": "edited", "paused": "paused", "invalid": "invalid"}


def changed_fields(before: Schedule, after: Schedule) -> set[str]:
    """Return the PLANNING_FIELDS that differ."""
    return {name for name in PLANNING_FIELDS if getattr(before, name) != getattr(after, name)}


def settle_due(
    before: Schedule, after: Schedule, now: datetime, *, calendar_changed: bool = False
) -> datetime:
    """Record the occurrences that an edit drops, and return the new ``planned_from``."""
    changed = changed_fields(before, after) - {"state"}
    is_same = not changed and not calendar_changed
    is_resumed = before.state == before.State.PAUSED and after.state == after.State.ACTIVE
    may_keep = after.state != after.State.EXHAUSTED and not (
        is_resumed and after.on_resume != after.OnResume.MISFIRE
    )
    due = _undecided(before, now)
    if due is not None:
        if may_keep and (is_same or _occurrences(after, due.first - TICK, now) == due):
            return due.first - TICK
        _drop(before, due, _SKIP_REASONS[before.state], now)
    if changed & {"kind", "run_at"} or before.state == before.State.INVALID:
        record_missed_one_off(after, now)
        return initial_start(after, now)
    return now


def initial_start(schedule: Schedule, now: datetime) -> datetime:
    """Return ``planned_from`` for a new timetable: ``now``, or just before a one-off for "now"."""
    due = _past_one_off(schedule, now)
    # The caller's "now" is always a little older than the database's.
    tolerance = max(SHORTEST_CATCHUP, timedelta(seconds=schedule.misfire_grace_seconds or 0))
    return due.first - TICK if due is not None and now - due.first <= tolerance else now


def record_missed_one_off(schedule: Schedule, now: datetime) -> None:
    """Record a saved one-off as skipped if its time was too far in the past to run."""
    due = _past_one_off(schedule, now)
    if due is not None and initial_start(schedule, now) > due.first:
        _drop(schedule, due, "misfire", now)


def _past_one_off(schedule: Schedule, now: datetime) -> Span | None:
    # A past once() stays in the code, and must not run or alert in each new database.
    if schedule.kind != schedule.Kind.ONCE or schedule.is_in_code:
        return None
    return _occurrences(schedule, EPOCH - TICK, now)


def _undecided(schedule: Schedule, now: datetime) -> Span | None:
    """Return the occurrences up to ``now`` that have no row yet."""
    if schedule.state == schedule.State.EXHAUSTED:
        return None
    first = schedule.next_run_at if schedule.state == schedule.State.ACTIVE else None
    if first is None:
        # planning_start() costs a query, which most rows of a bulk update do not need.
        if _occurrences(schedule, schedule.planned_from or now, now) is None:
            return None
        return _occurrences(schedule, schedule.planning_start(now), now)
    if first > now:
        return None
    # The stored time counts even if the calendar that produced it has just been changed.
    rest = _occurrences(schedule, first, now)
    return Span(first=first, last=rest.last if rest else first, count=rest.count + 1 if rest else 1)


def _occurrences(schedule: Schedule, after: datetime, until: datetime) -> Span | None:
    """Return the occurrences in a range, within the schedule's bounds; None if it is invalid."""
    with contextlib.suppress(TimetableError):
        first = schedule.first_after(after)
        if first is not None and first <= until:
            last = min(until, schedule.ends_at or until)
            return span(schedule.timetable(), after=first - TICK, until=last)
    return None


def _drop(schedule: Schedule, dropped: Span, reason: str, now: datetime) -> None:
    occurrences_dropped.send(type(schedule), schedule=schedule, span=dropped, reason=reason, at=now)
