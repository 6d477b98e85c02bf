"""The choices under "Repeats", and the controls that belong to each.

``schedule.css`` shows the same controls as ``controls_of()``; a browser test compares them.
"""

from collections.abc import Mapping
from typing import Any

from django.utils.translation import gettext_lazy as _

from distcron_app.models import Schedule

# Except for YEARS, these choices are also the values of ``Schedule.CalendarUnit``.
DAYS, WEEKS, MONTHS, YEARS = "days", "weeks", "months", "years"
INTERVAL, ONCE = Schedule.Kind.INTERVAL.value, Schedule.Kind.ONCE.value
CRON, MANUAL = Schedule.Kind.CRON.value, Schedule.Kind.MANUAL.value
KINDS = [
    (INTERVAL, _("Seconds to hours")),
    (DAYS, _("Daily")),
    (WEEKS, _("Weekly")),
    (MONTHS, _("Monthly")),
    (YEARS, _("Yearly")),
    (ONCE, _("Once")),
    (CRON, _("Cron expression")),
    (MANUAL, _("Manual or chained")),
]
# This choice shows the model's ``calendar_*`` fields as they are stored. It is for a schedule that
# the choices above cannot express, and for a project's page that lacks their controls.
CALENDAR = Schedule.Kind.CALENDAR.value
ALL_KINDS = [KINDS[0], (CALENDAR, _("Every few days, weeks or months")), *KINDS[1:]]

ALWAYS, PERIOD = "always", "period"
EACH, FEW = "each", "few"
QUARTERS = {"quarter1": (1, 4, 7, 10), "quarter2": (2, 5, 8, 11), "quarter3": (3, 6, 9, 12)}
ON_DAYS, ON_WEEKDAY, BEFORE_END = "days", "weekday", "before_end"
FIRST_WORKING_DAY, LAST_WORKING_DAY = "first_working", "last_working"

# Maps a "Repeats" choice to the name of its frequency select.
_FREQUENCIES = {
    INTERVAL: "interval_frequency",
    DAYS: "days_frequency",
    WEEKS: "weeks_frequency",
    MONTHS: "months_frequency",
}
# Some selects, such as the frequency, decide which further controls apply. This maps the name of
# each such select to a "Repeats" choice under which it is shown.
CHOICES = {name: kind for kind, name in _FREQUENCIES.items()} | {"plain_on": MONTHS}
_PERIOD = ("period_from", "period_until", "period_weekdays")
_CYCLE = ("calendar_every", "calendar_date")
_BY_KIND = {
    INTERVAL: ("interval_seconds",),
    DAYS: ("plain_at",),
    WEEKS: ("plain_weekdays", "plain_at"),
    MONTHS: ("plain_at",),
    YEARS: ("plain_months", "plain_at"),
    ONCE: ("run_at",),
    CRON: ("cron",),
    CALENDAR: (*_CYCLE, "calendar_unit", "calendar_time"),
}
_BY_DAY_OF_MONTH = {
    ON_DAYS: ("plain_day",),
    ON_WEEKDAY: ("plain_nth", "plain_nth_weekday"),
    BEFORE_END: ("plain_before_end",),
}

# The controls in the order of the form. A tuple is one row.
ROWS = (
    "plain_at",
    "plain_also_at",
    ("interval_seconds", "interval_frequency"),
    "interval_anchor",
    ("period_from", "period_until"),
    "period_weekdays",
    "days_frequency",
    "weeks_frequency",
    "months_frequency",
    _CYCLE,
    ("calendar_unit", "calendar_time"),
    "plain_months",
    "plain_on",
    "plain_day",
    ("plain_nth", "plain_nth_weekday"),
    "plain_before_end",
    "plain_weekdays",
    "run_at",
    "cron",
)
CONTROLS = tuple(name for row in ROWS for name in ((row,) if isinstance(row, str) else row))


def controls_of(values: Mapping[str, Any]) -> list[str]:
    """Return the controls that apply to the selected choices. All others are ignored."""
    kind = values.get("kind", "")
    names = [*_BY_KIND.get(kind, ())]
    if kind in _FREQUENCIES:
        names.append(_FREQUENCIES[kind])
    if kind == INTERVAL:
        names += _PERIOD if frequency_of(values) == PERIOD else ["interval_anchor"]
    elif frequency_of(values) == FEW:
        names += _CYCLE
    elif kind in (MONTHS, YEARS):
        names += ["plain_on", *_BY_DAY_OF_MONTH.get(values.get("plain_on") or ON_DAYS, ())]
    if kind in (DAYS, WEEKS, MONTHS, YEARS):
        names.append("plain_also_at")
    return names


def frequency_of(values: Mapping[str, Any]) -> str:
    """Return the frequency selected for the "Repeats" choice, or "" if it has no such select."""
    return values.get(_FREQUENCIES.get(values.get("kind", ""), "")) or ""


def is_blank(values: Mapping[str, Any]) -> bool:
    """Return whether the selected choice needs input and has none yet."""
    names = _BY_KIND.get(values.get("kind", ""), ())
    return bool(names) and not any(values.get(name) for name in names if name != "calendar_unit")
