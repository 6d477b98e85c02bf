"""The first and the last working day of a month.

Without a holiday calendar, working days are Monday to Friday, for which cron has ``1W`` and ``LW``.
With one, the run is on the 1st or the last day, and the calendar moves it to a day that it allows.
"""

from __future__ import annotations

from datetime import date, datetime, time

from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.forms.repeat.controls import FIRST_WORKING_DAY, LAST_WORKING_DAY
from distcron_app.models import Calendar, Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.timetable.repeats import LAST, Repeat

# For each working-day choice: the day of the month to store, and the calendar action that moves the
# run off an excluded day.
WORKING_DAYS = {
    FIRST_WORKING_DAY: (1, Schedule.Excluded.NEXT.value),
    LAST_WORKING_DAY: (LAST, Schedule.Excluded.PREVIOUS.value),
}
_WEEKEND = {6, 7}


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
