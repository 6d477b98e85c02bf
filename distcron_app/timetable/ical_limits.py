"""Bounds the cost of expanding the recurrence rules of an iCalendar file.

dateutil searches until the year 9999 for the next match of a rule and cannot be interrupted.
Each rule is therefore tried first in the last 400-year cycle of the calendar, which has the
same weekdays and leap years, and in which a search without a match ends soon.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import date, datetime, time, timedelta

from dateutil.rrule import rrulestr
from django.utils.translation import gettext as _

from distcron_app.timetable.events import FIRST_YEAR, LAST_YEAR, MAX_DATES
from distcron_app.timetable.ical_source import Block, SourceLine

MAX_RULES = 2000
# The maximum number of BYSETPOS values. dateutil scans every period once per value.
_MAX_POSITIONS = 5
_MAX_RULE_LENGTH = 300
# Rules are tried this much later than they start, so that dateutil's search soon ends at the year
# 9999. It is 7,600 years, or 19 cycles of 400 years, which keeps the weekdays and leap years.
_SHIFT = timedelta(days=146_097) * 19
# The relative cost of searching one day, by frequency.
_DAY_COST = {"YEARLY": 1, "MONTHLY": 2, "WEEKLY": 5, "DAILY": 25}
_MAX_COST = 366 * (MAX_DATES + MAX_RULES)


def check_expansion(events: Iterable[Block], horizon: date) -> None:
    """Raise TimetableError if a rule is invalid or the events expand beyond the limits."""
    budget = _Budget()
    for event in events:
        if "DTSTART" not in event.single:
            event.begin.refuse(_("the event has no DTSTART. Add its first day."))
        start = day_of(event.single["DTSTART"])
        budget.spend(event.begin, dates=1)
        for line in event.repeated:
            if line.name == "EXRULE":
                line.refuse(_("EXRULE is not supported. List the dates in EXDATE."))
            elif line.name == "RRULE":
                budget.spend(line, rules=1)
                _check_rule(line, start, horizon, budget)
            else:
                budget.spend(line, dates=line.value.count(",") + 1)


def day_of(line: SourceLine) -> date:
    """Return the day of a date or date-time property. Raise TimetableError."""
    try:
        day = date.fromisoformat(line.value[:8])
    except ValueError:
        line.refuse(_("not a date. Write 20261225, 20261225T093000 or 20261225T093000Z."))
    if not FIRST_YEAR <= day.year <= LAST_YEAR:
        message = _("the year must be from %(first)d to %(last)d.")
        line.refuse(message % {"first": FIRST_YEAR, "last": LAST_YEAR})
    return day


class _Budget:
    def __init__(self) -> None:
        self.dates = self.rules = self.cost = 0

    def spend(self, line: SourceLine, *, dates: int = 0, rules: int = 0, cost: int = 0) -> None:
        self.dates += dates
        self.rules += rules
        self.cost += cost
        if self.dates > MAX_DATES:
            message = _(
                "the file has more than %(limit)d dates. Split it, or end its rules sooner."
            )
            line.refuse(message % {"limit": MAX_DATES})
        if self.rules > MAX_RULES or self.cost > _MAX_COST:
            line.refuse(_("the file has too many recurrence rules to expand. Split it."))


def _check_rule(line: SourceLine, start: date, horizon: date, budget: _Budget) -> None:
    parts = dict(part.partition("=")[::2] for part in line.value.split(";") if part)
    times = "".join(parts.get(name, "") for name in ("BYHOUR", "BYMINUTE", "BYSECOND"))
    if parts.get("FREQ") in ("HOURLY", "MINUTELY", "SECONDLY") or "," in times:
        line.refuse(_("the event repeats more than once a day. Use FREQ=DAILY or longer."))
    positions = len(parts["BYSETPOS"].split(",")) if "BYSETPOS" in parts else 0
    if positions > _MAX_POSITIONS or len(line.value) > _MAX_RULE_LENGTH:
        line.refuse(_("the recurrence rule is too complex. Split it into several events."))
    day_cost = _DAY_COST.get(parts.get("FREQ", ""), 1) * (1 + positions)
    try:
        found = _search(parts, start, horizon)
    except (ValueError, TypeError, LookupError, OverflowError):
        line.refuse(_("the recurrence rule is not valid. Check it against RFC 5545."))
    if found is None:
        line.refuse(_("the recurrence rule never matches a later date. Correct or remove it."))
    dates, days = found
    budget.spend(line, dates=max(dates - 1, 0), cost=days * day_cost)


def _search(parts: dict[str, str], start: date, horizon: date) -> tuple[int, int] | None:
    """Expand a recurrence rule up to ``horizon``, to measure what that costs.

    Return the number of matches and of days searched, or None if the rule runs out of matches
    before it reaches its COUNT or the horizon.
    """
    count = min(int(parts.get("COUNT", MAX_DATES + 1)), MAX_DATES + 1)
    if count < 1 or not 1 <= int(parts.get("INTERVAL", 1)) <= 1000:
        raise ValueError(parts)
    if "UNTIL" in parts:
        horizon = min(horizon, date.fromisoformat(parts["UNTIL"][:8]))
    endless = ";".join(f"{name}={parts[name]}" for name in parts.keys() - {"COUNT", "UNTIL"})
    first = datetime.combine(start + _SHIFT, time.min)
    for seen, at in enumerate(rrulestr(endless, dtstart=first)):
        if seen >= count or at.date() - _SHIFT > horizon:
            return seen, (at - first).days
    return None
