"""Convert between a schedule's fields and the simplest "Repeats" controls that express them.

Without a holiday calendar, working days are Monday to Friday, for which cron has ``1W`` and ``LW``.
With one, the run is on the 1st or the last day, and the calendar moves it to a day that it allows.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import date, datetime, time, timedelta
from typing import Any, NoReturn

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import utc_now
from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.controls import FIRST_WORKING_DAY, LAST_WORKING_DAY
from distcron_app.models import Calendar, Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.repeats import LAST, WEEK, Repeat, read_repeat

_HOUR, _DAY = 60, 1440  # in minutes
_SHORTEST_MONTH, _LONGEST_MONTH = 28, 31
_LAST_WEEK = 4  # The highest "nth weekday" that the controls offer. Not every month has a fifth.
_NO_TIME = gettext_lazy("Enter a time of day.")
_NO_WEEKDAY = gettext_lazy("Select at least one weekday.")
_MISSING = {
    "plain_at": _NO_TIME,
    "period_from": _NO_TIME,
    "period_until": _NO_TIME,
    "plain_weekdays": _NO_WEEKDAY,
    "period_weekdays": _NO_WEEKDAY,
    "plain_day": gettext_lazy("Select at least one day."),
    "plain_months": gettext_lazy("Select at least one month."),
    "plain_before_end": gettext_lazy("Enter a number of days."),
    "calendar_date": gettext_lazy("Enter a date."),
}
# For each working-day choice: the day of the month to store, and the calendar action that moves the
# run off an excluded day.
WORKING_DAYS = {
    FIRST_WORKING_DAY: (1, Schedule.Excluded.NEXT.value),
    LAST_WORKING_DAY: (LAST, Schedule.Excluded.PREVIOUS.value),
}
_WEEKEND = {6, 7}


def stored_controls(schedule: Schedule) -> dict[str, Any]:
    """Return the simplest "Repeats" control values that express a stored schedule.

    Return {} if there are none, so that the form shows the model's fields as they are stored.
    """
    if schedule.kind == controls.CALENDAR:
        return _cycle_controls(schedule)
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
        return _period_controls(repeat)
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


def _period_controls(repeat: Repeat) -> dict[str, Any]:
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


def _cycle_controls(schedule: Schedule) -> dict[str, Any]:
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


def to_columns(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the model values that the "Repeats" controls in ``values`` stand for.

    Controls that are model fields themselves, such as ``run_at``, need no conversion and are
    omitted. Raise ValidationError, keyed by control name, if the combination is incomplete or
    cannot be stored.
    """
    kind, frequency = values["kind"], controls.frequency_of(values)
    if kind in (controls.ONCE, controls.CRON, controls.MANUAL, controls.CALENDAR):
        return {}
    _require(values, controls.controls_of(values))
    if kind == controls.INTERVAL:
        return _period_columns(values) if frequency == controls.PERIOD else {}
    if frequency == controls.FEW:
        return _cycle_columns(values)
    daily = Repeat(at=values["plain_at"], also_at=tuple(values["plain_also_at"]))
    if kind in (controls.MONTHS, controls.YEARS):
        return _monthly(daily, values)
    weekdays = () if kind == controls.DAYS else values["plain_weekdays"]
    return _cron(replace(daily, weekdays=tuple(weekdays)))


def _require(values: Mapping[str, Any], names: list[str]) -> None:
    missing = [name for name in names if name in _MISSING and values.get(name) in (None, [])]
    if missing:
        raise ValidationError({name: _MISSING[name] for name in missing})


def _period_columns(values: Mapping[str, Any]) -> dict[str, Any]:
    minutes, seconds = divmod(values["interval_seconds"] or 0, 60)
    if seconds or not minutes:
        message = _(
            "Enter whole minutes or hours. For an interval in seconds, select “All the time”, "
            "and let the job return early outside these hours."
        )
        _refuse("interval_seconds", message)
    if values["period_from"] == values["period_until"]:
        _refuse("period_until", _("Enter a time that differs from the time of the first run."))
    repeat = Repeat(
        at=values["period_from"],
        until=values["period_until"],
        step=minutes,
        weekdays=tuple(values["period_weekdays"]),
    )
    if repeat.length < minutes:
        _refuse("interval_seconds", _("The interval is longer than the period. Shorten it."))
    if len(repeat.text.splitlines()) > MAX_CRON_LINES:
        message = _(
            "This interval does not fit the period. Use whole hours, or minutes that divide an "
            "hour evenly, such as 15."
        )
        _refuse("interval_seconds", message)
    return _cron(repeat)


def _cycle_columns(values: Mapping[str, Any]) -> dict[str, Any]:
    if values.get("plain_also_at"):
        message = _("This frequency has one time of day. For more times, add a schedule for each.")
        _refuse("plain_also_at", message)
    first: date = values["calendar_date"]
    if values["kind"] == controls.WEEKS:
        weekday, *others = values["plain_weekdays"]
        if others:
            message = _("Select one weekday. For more days, add a schedule for each.")
            _refuse("plain_weekdays", message)
        days = (weekday - first.isoweekday()) % 7
        first += timedelta(days=min(days, (date.max - first).days))
    return {
        "kind": controls.CALENDAR,
        "calendar_unit": values["kind"],
        "calendar_date": first,
        "calendar_time": values["plain_at"],
    }


def _monthly(daily: Repeat, values: Mapping[str, Any]) -> dict[str, Any]:
    choice = values["plain_on"]
    if values["kind"] == controls.YEARS:
        months = tuple(values["plain_months"])
    else:
        months = controls.QUARTERS.get(controls.frequency_of(values), ())
    if choice == controls.ON_WEEKDAY:
        weekdays = (values["plain_nth_weekday"],)
        return _cron(replace(daily, months=months, weekdays=weekdays, nth=values["plain_nth"]))
    if choice == controls.BEFORE_END:
        return _cron(replace(daily, months=months, days=(LAST - values["plain_before_end"],)))
    if choice not in WORKING_DAYS:
        return _cron(replace(daily, months=months, days=tuple(values["plain_day"])))
    (day, action), calendar = WORKING_DAYS[choice], values.get("calendar")
    if calendar is None:
        return _cron(replace(daily, months=months, days=(day,), nearest=True))
    if problem := calendar_problem(
        calendar, values.get("timezone", calendar.timezone), daily.at, *daily.also_at
    ):
        _refuse("calendar", problem)
    return _cron(replace(daily, months=months, days=(day,))) | {"calendar_action": action}


def _cron(repeat: Repeat) -> dict[str, Any]:
    return {"kind": controls.CRON, "cron": repeat.text}


def _refuse(name: str, message: str) -> NoReturn:
    raise ValidationError({name: message})


def calendar_problem(calendar: Calendar, timezone: str, *clocks: time) -> str:
    """Return why the calendar cannot determine working days for a schedule, or "".

    There are two possible problems. The calendar has no weekly days off, so a run could fall on a
    weekend. Or one of the schedule's times of day (``clocks``, in ``timezone``) falls on another
    date in the calendar's time zone.
    """
    if not _days_off(calendar):
        message = _(
            "The calendar “%(name)s” excludes no weekdays, so a run could fall on a weekend. "
            "Select the weekly days off in the calendar."
        )
        return message % {"name": calendar.name}
    # January and July cover both offsets of a zone with DST.
    days = (date(utc_now().year, month, 15) for month in (1, 7))
    times = (datetime.combine(day, at, zone_or_default(timezone)) for day in days for at in clocks)
    return max(calendar.date_warning(each, timezone) for each in times)


def working_day_of(repeat: Repeat, schedule: Schedule) -> str:
    """Return the working-day choice (first or last) that matches the schedule, or "".

    ``repeat`` is the schedule's parsed cron rule.
    """
    for choice, (day, action) in WORKING_DAYS.items():
        if repeat.days != (day,):
            continue
        calendar = schedule.calendar
        if calendar is None:
            return choice if repeat.nearest else ""
        if (
            schedule.calendar_action == action
            and not calendar_problem(calendar, schedule.timezone, repeat.at, *repeat.also_at)
            and (not repeat.nearest or _days_off(calendar) >= _WEEKEND)
        ):
            return choice
    return ""


def _days_off(calendar: Calendar) -> frozenset[int]:
    try:
        return calendar.weekday_numbers()
    except ValueError:  # The weekdays were stored without validation, and are invalid.
        return frozenset()
