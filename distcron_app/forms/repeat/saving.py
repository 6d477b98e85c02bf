"""Convert the "Repeats" controls to a schedule's fields."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import date, timedelta
from typing import Any, NoReturn

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.working_days import WORKING_DAYS, calendar_problem
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.repeats import LAST, Repeat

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
        return _period(values) if frequency == controls.PERIOD else {}
    if frequency == controls.FEW:
        return _cycle(values)
    daily = Repeat(at=values["plain_at"], also_at=tuple(values["plain_also_at"]))
    if kind in (controls.MONTHS, controls.YEARS):
        return _monthly(daily, values)
    weekdays = () if kind == controls.DAYS else values["plain_weekdays"]
    return _cron(replace(daily, weekdays=tuple(weekdays)))


def _require(values: Mapping[str, Any], names: list[str]) -> None:
    missing = [name for name in names if name in _MISSING and values.get(name) in (None, [])]
    if missing:
        raise ValidationError({name: _MISSING[name] for name in missing})


def _period(values: Mapping[str, Any]) -> dict[str, Any]:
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


def _cycle(values: Mapping[str, Any]) -> dict[str, Any]:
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
