"""Builds and caches timetables from the fields of schedules."""

import functools
from datetime import datetime, time
from typing import Any
from uuid import UUID

from django.utils.translation import gettext_lazy as _

from distcron_app.errors import TimetableError
from distcron_app.models.calendars import exclusions_of, stored_days
from distcron_app.models.schedule_fields import TIMETABLE_FIELDS
from distcron_app.timetable.limits import MAX_CRON_LINES
lazy from distcron_app.timetable import calendars, kinds, rules

# A holiday calendar as a schedule uses it: its id and revision, and the schedule's time zone.
type UsedCalendar = tuple[int, UUID, str]


def timetable_of(
    columns: tuple[Any, ...], calendar: UsedCalendar | None, action: str
) -> kinds.Timetable:
    """Return the cached timetable of a schedule, or raise TimetableError.

    ``columns`` has the values of TIMETABLE_FIELDS, and ``action`` the ``calendar_action``. The
    cache keeps polling from rebuilding known timetables. The error names the invalid field.
    """
    if calendar is None or action == "skip":
        return _base_timetable(columns)
    return _shifted_timetable(columns, calendar, action)


def skipped_days(calendar: UsedCalendar | None, action: str) -> calendars.Exclusions | None:
    """Return the calendar's holidays if ``action`` skips runs on them, or else None.

    ``timetable_of()`` still produces the times on those days, so the caller must skip them.
    """
    return exclusions_of(*calendar) if calendar is not None and action == "skip" else None


def clear_calendar_caches() -> None:
    """Forget everything that was built from a calendar."""
    stored_days.cache_clear()
    exclusions_of.cache_clear()
    _shifted_timetable.cache_clear()


@functools.lru_cache(maxsize=16_384)
def _base_timetable(columns: tuple[Any, ...]) -> kinds.Timetable:
    values = dict(zip(TIMETABLE_FIELDS, columns, strict=True))
    day, time_of_day = values.pop("calendar_date"), values.pop("calendar_time")
    start = None if day is None else datetime.combine(day, time_of_day or time())
    lines = [line for line in values["cron"].splitlines() if line.strip()]
    if values["kind"] != "cron" or len(lines) <= 1:
        return rules.build(**values, calendar_start=start)
    if len(lines) > MAX_CRON_LINES:
        message = _("Enter at most %(most)d cron expressions, one per line (got %(count)d).")
        raise TimetableError("cron", message % {"count": len(lines), "most": MAX_CRON_LINES})
    return rules.union([_build_line(values, number, line) for number, line in enumerate(lines, 1)])


def _build_line(values: dict[str, Any], number: int, line: str) -> kinds.Timetable:
    values = {**values, "cron": line}
    try:
        return rules.build(**values)
    except TimetableError as error:
        if error.field != "cron":
            raise
        message = _("Line %(number)d: %(problem)s")
        params = {"number": number, "problem": error.message}
        raise TimetableError(
            "cron",
            message % params,
            token=error.token,
            cron_only=message % (params | {"problem": error.cron_only}),
        ) from error


@functools.lru_cache(maxsize=1024)
def _shifted_timetable(
    columns: tuple[Any, ...], calendar: UsedCalendar, action: str
) -> kinds.Timetable:
    return calendars.Excluding(
        timetable=_base_timetable(columns), exclusions=exclusions_of(*calendar), action=action
    )
