"""Build timetables from schedule fields, and apply misfire policies to due occurrences."""

import calendar
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from typing import Any, cast

from django.utils.translation import gettext_lazy as _

from distcron_app.clock import EPOCH
from distcron_app.errors import TimetableError
from distcron_app.timetable import zone_walk
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import canonical
from distcron_app.timetable.kinds import (
    FOLDS,
    GAPS,
    MICROSECOND,
    UNITS,
    CalendarInterval,
    Cron,
    Interval,
    Never,
    Once,
    Timetable,
    Union,
    WallTimetable,
    as_utc,
    epoch_seconds,
    parts,
)
from distcron_app.timetable.limits import DEFAULT_CATCHUP_MAX
from distcron_app.timetable.walk import CronRule, DstPolicy
from distcron_app.timetable.zones import check_timezone

KINDS = ("cron", "calendar", "interval", "once", "manual")
MAX_INTERVAL_SECONDS = 31_536_000  # 365 days
MAX_CALENDAR_EVERY = {"days": 3660, "weeks": 520, "months": 120}  # ten years

# The range of days, counted from 1970, in which a cron expression must match a date to be valid. A
# fixed range makes validation independent of the current date. 2000 to 2030 contain every
# combination of date and weekday, including leap days.
_FIRST_OCCURRENCE_FROM = (date(2000, 1, 1) - EPOCH.date()).days
_FIRST_OCCURRENCE_UNTIL = (date(2030, 1, 1) - EPOCH.date()).days
_FIRST_YEAR, _LAST_YEAR = 1970, 2199  # a start outside this range is probably a typo
_ANY_POLICY = DstPolicy(shifts=True, first_pass=True, second_pass=False)
_LABELS = {
    "gap": _("DST skipped times"),
    "fold": _("DST repeated times"),
    "calendar_unit": _("Calendar unit"),
}
RUN_LATEST, RUN_ALL, SKIP = "run_latest", "run_all", "skip"
SHORTEST_CATCHUP = timedelta(minutes=5)
_LONGEST_CATCHUP = timedelta(hours=24)


@dataclass(frozen=True, slots=True, kw_only=True)
class Span:
    """A range of consecutive occurrences."""

    first: datetime
    last: datetime
    count: int

    @property
    def details(self) -> dict[str, Any] | None:
        """Return the details of the one skipped run that stands for the range, if it needs any."""
        ends = {"first_at": self.first.isoformat(), "last_at": self.last.isoformat()}
        return ends | {"count": self.count} if self.count > 1 else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The decision for a schedule's due occurrences.

    ``run`` is the occurrence to run now, if any, and ``then`` those to catch up after it, oldest
    first. ``next`` is the new ``next_run_at``, or None if the schedule is exhausted.
    """

    run: datetime | None
    then: tuple[datetime, ...] = ()
    coalesced: Span | None = None
    misfired: Span | None = None
    next: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockChange:
    """The effect of a DST change on one occurrence. ``wall`` is the naive local time.

    If ``kind`` is "gap", that time did not exist and the run was shifted. If it is "fold", the time
    occurs twice and ``fold`` says which is used, "first" or "second".
    """

    kind: str
    wall: datetime
    fold: str = "first"


def build(
    *,
    kind: str,
    cron: str = "",
    timezone: str = "UTC",
    interval_seconds: int | None = None,
    interval_anchor: datetime | None = None,
    run_at: datetime | None = None,
    calendar_every: int | None = None,
    calendar_unit: str = "",
    calendar_start: datetime | None = None,
    gap: str = "shift",
    fold: str = "first",
    spread_key: str = "",
) -> Timetable:
    """Validate a schedule's fields and return its timetable. Fields of other kinds are ignored.

    Raise TimetableError with the invalid parameter in ``field``. ``interval_anchor`` defaults to
    the epoch. ``calendar_start`` is naive local time. ``gap`` and ``fold`` apply to the cron and
    calendar kinds. ``spread_key`` seeds the replacement suggested for Jenkins' H.
    """
    check_timezone(timezone)
    if kind == "interval":
        anchor = EPOCH if interval_anchor is None else interval_anchor
        return Interval(
            seconds=_checked_seconds(interval_seconds),
            anchor=_checked_instant("interval_anchor", anchor),
        )
    if kind == "manual":
        return Never()
    if kind == "once":
        return Once(at=_checked_instant("run_at", run_at))
    if kind not in KINDS:
        message = _("Schedule type %(kind)r: unknown value. Choose one of %(kinds)s.")
        raise TimetableError("kind", message % {"kind": str(kind)[:40], "kinds": ", ".join(KINDS)})
    gap, fold = _checked_choice("gap", gap, GAPS), _checked_choice("fold", fold, FOLDS)
    if kind == "cron":
        expression = _check_occurs(canonical(cron, spread_key=spread_key))
        return Cron(expression=expression, timezone=timezone, gap=gap, fold=fold)
    unit = _checked_choice("calendar_unit", calendar_unit, UNITS)
    every, start = _checked_every(calendar_every, unit), _checked_start(calendar_start)
    return CalendarInterval(
        every=every, unit=unit, start=start, timezone=timezone, gap=gap, fold=fold
    )


def union(rules: Iterable[Timetable]) -> Timetable:
    """Combine the distinct cron rules of a schedule. A single rule is returned unchanged."""
    distinct = cast("tuple[Cron, ...]", tuple(dict.fromkeys(rules)))
    return distinct[0] if len(distinct) == 1 else Union(distinct)


def runs_left(max_runs: int | None, runs_so_far: int) -> int | None:
    """Return how many more runs the limit allows, or None if there is no limit."""
    return None if max_runs is None else max(0, max_runs - runs_so_far)


def first_after(
    timetable: Timetable,
    after: datetime,
    *,
    starts_at: datetime | None = None,
    ends_at: datetime | None = None,
    max_runs: int | None = None,
    runs_so_far: int = 0,
) -> datetime | None:
    """Return the first occurrence after ``after`` within [starts_at, ends_at].

    Return None if there is none, or if ``runs_so_far`` has reached ``max_runs``.
    """
    if runs_left(max_runs, runs_so_far) == 0:
        return None
    if starts_at is not None and as_utc(starts_at) > as_utc(after):
        after = as_utc(starts_at) - MICROSECOND
    occurrence = timetable.next_after(after)
    if occurrence is None or (ends_at is not None and occurrence > as_utc(ends_at)):
        return None
    return occurrence


def latest(timetable: Timetable, *, after: datetime, until: datetime) -> datetime | None:
    """Return the latest occurrence in (after, until], or None."""
    until = as_utc(until)
    newest = until if timetable.matches(until) else timetable.previous_before(until)
    return newest if newest is not None and newest > as_utc(after) else None


def plan(
    timetable: Timetable,
    *,
    due_from: datetime,
    now: datetime,
    misfire_grace: timedelta,
    misfire: str = RUN_LATEST,
    catchup_window: timedelta | None = None,
    catchup_max: int = DEFAULT_CATCHUP_MAX,
    ends_at: datetime | None = None,
) -> Plan:
    """Decide which of the occurrences from ``due_from`` to ``now`` run.

    1. If the oldest is at most ``misfire_grace`` late, it runs and later ones stay due.
    2. Otherwise, those beyond both that and ``catchup_window`` are misfires. Of the rest,
       "run_latest" coalesces all into the latest, "run_all" runs the latest ``catchup_max`` in
       order, and "skip" drops all that are beyond the grace period.
    3. ``next`` is the first undecided occurrence, or None after ``ends_at``. It comes from the
       timetable, so late runs cause no drift.

    ``catchup_window`` defaults to the timetable's period, clamped to between 5 minutes and 24
    hours. The cost grows with the months of downtime, not the number of occurrences.
    """
    due_from, now = as_utc(due_from), as_utc(now)
    until = now if ends_at is None else min(now, as_utc(ends_at))
    if due_from > until:
        return Plan(run=None, next=due_from if ends_at is None or due_from <= ends_at else None)
    if now - due_from <= misfire_grace:
        return Plan(run=due_from, next=first_after(timetable, due_from, ends_at=ends_at))
    if catchup_window is None:
        period = timetable.period_after(due_from) or _LONGEST_CATCHUP
        catchup_window = min(max(period, SHORTEST_CATCHUP), _LONGEST_CATCHUP)
    before = due_from - MICROSECOND
    # A time within the grace period is never a misfire, even if the catch-up window is shorter.
    allowed = misfire_grace if misfire == SKIP else max(misfire_grace, catchup_window)
    cutoff = max(before, min(now - allowed - MICROSECOND, until))
    if misfire == SKIP:
        # Occurrences within the grace period stay due and run on the next poll.
        return Plan(
            run=None,
            misfired=span(timetable, after=before, until=cutoff),
            next=first_after(timetable, cutoff, ends_at=ends_at),
        )
    runs: list[datetime] = []
    most, rest_until = catchup_max if misfire == RUN_ALL else 1, until
    while len(runs) < most and (at := latest(timetable, after=cutoff, until=rest_until)):
        runs.append(at)
        rest_until = at - MICROSECOND
    if misfire == RUN_ALL and runs:
        cutoff = rest_until  # The times beyond ``catchup_max`` are misfires too.
    return Plan(
        run=runs.pop() if runs else None,
        then=tuple(reversed(runs)),
        coalesced=span(timetable, after=cutoff, until=rest_until) if rest_until < until else None,
        misfired=span(timetable, after=before, until=cutoff),
        next=first_after(timetable, until, ends_at=ends_at),
    )


def clock_change(timetable: Timetable, at: datetime) -> ClockChange | None:
    """Return how a DST change affects the occurrence ``at``, or None.

    Only fixed cron expressions and calendar intervals are affected. For a union, the first affected
    rule is used.
    """
    for rule in parts(timetable):
        if isinstance(rule, WallTimetable) and rule.matches(at):
            place = rule.rule, rule.timezone, epoch_seconds(at)
            if (moved := zone_walk.moved_wall(*place)) is not None:
                return ClockChange(kind="gap", wall=_naive(moved))
            if (repeated := zone_walk.repeated_wall(*place)) is not None:
                fold = "first" if rule.rule.policy.first_pass else "second"
                return ClockChange(kind="fold", wall=_naive(repeated), fold=fold)
    return None


def _naive(wall: int) -> datetime:
    return EPOCH.replace(tzinfo=None) + timedelta(seconds=wall)


def _checked_choice(field: str, value: str, allowed: Sequence[str]) -> str:
    if value in allowed:
        return value
    message = _("%(field)s %(value)r: unknown value. Choose one of %(allowed)s.")
    params = {"field": _LABELS[field], "value": str(value)[:40], "allowed": ", ".join(allowed)}
    raise TimetableError(field, message % params)


def _checked_every(every: int | None, unit: str) -> int:
    largest = MAX_CALENDAR_EVERY[unit]
    if isinstance(every, int) and not isinstance(every, bool) and 1 <= every <= largest:
        return every
    message = _("Every %(every)r %(unit)s: must be a whole number from 1 to %(largest)d.")
    params = {"every": str(every)[:40], "unit": unit, "largest": largest}
    raise TimetableError("calendar_every", message % params)


def _checked_start(start: datetime | None) -> datetime:
    if start is None:
        raise TimetableError(
            "calendar_start", _("The start is missing. Enter a local date and time.")
        )
    if not isinstance(start, datetime) or start.tzinfo is not None:
        message = _("Start %(start)r: must be a local date and time without a time zone.")
    elif start.second or start.microsecond:
        message = _("Start %(start)r: must be a whole minute. Remove the seconds.")
    elif not _FIRST_YEAR <= start.year <= _LAST_YEAR:
        message = _("Start %(start)r: year must be from %(first)d to %(last)d.")
    else:
        return start
    params = {"start": str(start)[:40], "first": _FIRST_YEAR, "last": _LAST_YEAR}
    raise TimetableError("calendar_start", message % params)


def _checked_seconds(seconds: int | None) -> int:
    if (
        isinstance(seconds, int)
        and not isinstance(seconds, bool)
        and 1 <= seconds <= MAX_INTERVAL_SECONDS
    ):
        return seconds
    message = _("Interval %(seconds)r: must be a whole number of seconds from 1 to %(largest)d.")
    params = {"seconds": str(seconds)[:40], "largest": MAX_INTERVAL_SECONDS}
    raise TimetableError("interval_seconds", message % params)


def _checked_instant(field: str, at: datetime | None) -> datetime:
    if at is None:
        raise TimetableError(field, _("The time is missing. Enter a date, time and time zone."))
    try:
        return as_utc(at)
    except ValueError, AttributeError, OverflowError:
        message = _("Time %(at)r: must be an aware datetime. Enter a date, time and time zone.")
        raise TimetableError(field, message % {"at": str(at)[:40]}) from None


def _check_occurs(expression: str) -> str:
    """Return the expression, or raise TimetableError if it matches no date within 30 years."""
    first = CronRule(fields(expression), _ANY_POLICY).next_day(_FIRST_OCCURRENCE_FROM)
    if first is not None and first < _FIRST_OCCURRENCE_UNTIL:
        return expression
    expanded = fields(expression)
    day = min(expanded.days, default=0)
    if all(day > calendar.monthrange(2000, month)[1] for month in expanded.months):
        message = _(
            "Cron expression %(rule)r never runs: none of its months has a day %(day)d. "
            "Choose another day, or L for the last day of the month."
        )
    else:
        message = _(
            "Cron expression %(rule)r never runs: no date matches its day, month and "
            "weekday. Choose another day or month."
        )
    raise TimetableError("cron", message % {"rule": expression, "day": day})


def span(timetable: Timetable, *, after: datetime, until: datetime) -> Span | None:
    """Return the span of the occurrences in (after, until], or None if there are none.

    The cost grows with the months covered, not the number of occurrences.
    """
    first = first_after(timetable, after, ends_at=until)
    last = latest(timetable, after=after, until=until)
    if first is None or last is None:
        return None
    return Span(first=first, last=last, count=timetable.count(after, until))
