"""Convert a schedule's fields to the simplest "Repeats" controls that express them."""

from __future__ import annotations

from datetime import date, datetime, time
from typing import Any

from distcron_app.clock import utc_now
from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.working_days import working_day_of
from distcron_app.models import Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.timetable.repeats import LAST, WEEK, Repeat, read_repeat

_HOUR, _DAY = 60, 1440  # in minutes
_SHORTEST_MONTH, _LONGEST_MONTH = 28, 31
_LAST_WEEK = 4  # The highest "nth weekday" that the controls offer. Not every month has a fifth.


def stored_controls(schedule: Schedule) -> dict[str, Any]:
    """Return the simplest "Repeats" control values that express a stored schedule.

    Return {} if there are none, so that the form shows the model's fields as they are stored.
    """
    if schedule.kind == controls.CALENDAR:
        return _cycle(schedule)
    repeat = read_repeat(schedule.cron) if schedule.kind == controls.CRON else None
    if repeat is None:
        return {}
    return _continuous(repeat, schedule) or repeat_controls(
        repeat, working_day_of(repeat, schedule)
    )


def repeat_controls(repeat: Repeat, working_day: str = "") -> dict[str, Any]:
    """Return the control values for a parsed cron rule, or {} if they cannot express it.

    ``working_day`` is the result of ``working_day_of()``.
    """
    if repeat.until is not None:
        return _period(repeat)
    at = {"plain_at": repeat.at, "plain_also_at": list(repeat.also_at)}
    if repeat.days or repeat.nth is not None:
        days = {"plain_on": working_day} if working_day else _days_of_month(repeat)
        return days and at | days | _months(repeat.months)
    if repeat.months:
        return {}
    if repeat.weekdays in ((), WEEK):
        return at | {"kind": controls.DAYS, "days_frequency": controls.EACH}
    weekly = {"kind": controls.WEEKS, "weeks_frequency": controls.EACH}
    return at | weekly | {"plain_weekdays": list(repeat.weekdays)}


def _period(repeat: Repeat) -> dict[str, Any]:
    if repeat.length == repeat.step > _HOUR and repeat.step % _HOUR:
        # The rule has exactly two times of day. Any two times could be described as an interval, so
        # show them as one only if the gap between them is at most an hour, or a whole number of
        # hours.
        return {}
    return {
        "kind": controls.INTERVAL,
        "interval_frequency": controls.PERIOD,
        "interval_seconds": repeat.step * 60,
        "period_from": repeat.at,
        "period_until": repeat.until,
        "period_weekdays": list(repeat.weekdays),
    }


def _continuous(repeat: Repeat, schedule: Schedule) -> dict[str, Any]:
    """Return interval controls for a cron rule that is the same in every hour, or else {}.

    An example is "*/15 * * * *". A cron rule follows the local clock and an interval does not, so
    any other rule would differ from the interval after a DST change.
    """
    if repeat.length + repeat.step != _DAY or repeat.weekdays != WEEK or _HOUR % repeat.step:
        return {}
    created = schedule.created_at.astimezone(zone_or_default(schedule.timezone))
    return {
        "kind": controls.INTERVAL,
        "interval_frequency": controls.ALWAYS,
        "interval_seconds": repeat.step * 60,
        "interval_anchor": datetime.combine(created.date(), repeat.at),
    }


def _days_of_month(repeat: Repeat) -> dict[str, Any]:
    if min(repeat.days, default=LAST) < LAST:
        offset = {"plain_on": controls.BEFORE_END, "plain_before_end": LAST - repeat.days[0]}
        return offset if len(repeat.days) == 1 else {}
    if repeat.nth is None:
        selected = {"plain_on": controls.ON_DAYS, "plain_day": list(repeat.days)}
        return {} if repeat.nearest else selected
    if repeat.nth > _LAST_WEEK:
        return {}
    weekday = {"plain_nth": repeat.nth, "plain_nth_weekday": repeat.weekdays[0]}
    return {"plain_on": controls.ON_WEEKDAY, **weekday}


def _months(months: tuple[int, ...]) -> dict[str, Any]:
    for frequency, each in {controls.EACH: (), **controls.QUARTERS}.items():
        if months == each:
            return {"kind": controls.MONTHS, "months_frequency": frequency}
    return {"kind": controls.YEARS, "plain_months": list(months)}


def _cycle(schedule: Schedule) -> dict[str, Any]:
    first, unit = schedule.calendar_date, schedule.calendar_unit
    at = schedule.calendar_time or time()
    if first is None or at.second or at.microsecond or unit not in Schedule.CalendarUnit.values:
        return {}
    has_begun = datetime.combine(first, at, zone_or_default(schedule.timezone)) <= utc_now()
    repeat = _as_repeat(schedule.calendar_every or 0, unit, first, at) if has_begun else None
    if repeat is not None:
        return repeat_controls(repeat, working_day_of(repeat, schedule))
    weekly = {"plain_weekdays": [first.isoweekday()]} if unit == controls.WEEKS else {}
    return {"kind": unit, f"{unit}_frequency": controls.FEW, "plain_at": at, **weekly}


def _as_repeat(every: int, unit: str, first: date, at: time) -> Repeat | None:
    """Express "every N days, weeks or months from ``first``" as a cron-like rule, or None.

    There is no such rule if the periods must be counted from ``first``, as for every two weeks.
    """
    if unit != controls.MONTHS:
        weekdays = (first.isoweekday(),) if unit == controls.WEEKS else ()
        return Repeat(at=at, weekdays=weekdays) if every == 1 else None
    if every not in (1, 3, 12) or _SHORTEST_MONTH < first.day < _LONGEST_MONTH:
        return None
    months = () if every == 1 else tuple(range((first.month - 1) % every + 1, 13, every))
    return Repeat(at=at, days=(LAST if first.day == _LONGEST_MONTH else first.day,), months=months)
