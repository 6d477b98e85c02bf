"""Read the days of an iCalendar file (RFC 5545) with icalendar and recurring-ical-events.

The whole file is rejected if any event cannot be read. Skipping the event would drop a holiday,
which nobody would notice until too late.
"""

import contextlib
import io
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Any, NamedTuple

import icalendar
import recurring_ical_events
from dateutil import tz
from dateutil.rrule import rrulestr
from django.utils.translation import gettext as _
from icalendar.parser import Contentline
from icalendar.timezone.windows_to_olson import WINDOWS_TO_OLSON

from distcron_app.errors import TimetableError
from distcron_app.timetable.events import FIRST_YEAR, LAST_YEAR, MAX_DATES, Listing
from distcron_app.timetable.ical_source import Block, Source, SourceLine, split_source
from distcron_app.timetable.zones import parse_zone, zone, zone_names

UNTIL = date(2049, 12, 31)  # recurrence rules are expanded up to this day
_MAX_DURATION = timedelta(days=3660)
# The maximum number of distinct categories. A file with more probably has free text in that place,
# so its events are not grouped by category.
_MAX_CATEGORIES = 12
_OBSERVANCE = re.compile(r"observances?|perayaan|peringatan", re.IGNORECASE)
_DATES = ("DTSTART", "DTEND", "RECURRENCE-ID", "RDATE", "EXDATE")
_TEXTS = ("SUMMARY", "DESCRIPTION", "CATEGORIES", "UID")
_LIBRARY_ERRORS = (ValueError, TypeError, LookupError, OverflowError, AttributeError)
_MAX_DEFINITIONS, _MAX_RULES, _MAX_LINES = 20, 20, 1000
# Zone rules that start earlier are moved to this year; see _value(). It is a leap year, so that any
# date is valid, and no real zone had changed its offset by then.
_FIRST_RULE_YEAR = "1804"
_PROPERTIES = {"BEGIN", "END", "DTSTART", "RRULE", "RDATE", "TZOFFSETFROM", "TZOFFSETTO"}
# Accept only rules with one change a year, as real zones have. Other rules could take unbounded
# time to evaluate.
_YEARLY = re.compile(
    r"FREQ=YEARLY(?:;(?:BYMONTH=(?:[1-9]|1[0-2])|BYDAY=(?:-1|[1-4])[A-Z]{2}|INTERVAL=1"
    r"|BYHOUR=\d+|BYMINUTE=\d+|WKST=[A-Z]{2}|UNTIL=\w+)){0,7}"
)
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


class _Parsed(NamedTuple):
    begin: SourceLine
    component: Any


def read_ical(text: str, *, timezone: str = "UTC", as_written: bool = False) -> Listing:
    """Return the events of an iCalendar file as ranges of days.

    An event with times covers each day that it touches in ``timezone``. With ``as_written``, its
    own zone or else the file's takes precedence. Raise TimetableError, whose ``position`` is the
    line at fault.
    """
    source, home = split_source(text), zone(timezone)
    _check_expansion(source.events)
    parser = _EventParser(source, home)
    events = [parser.parse(block) for block in source.events]
    has_categories = len({_category(each.component) for each in events}) <= _MAX_CATEGORIES
    listing, left_out = Listing(), len(events)

    def day_of(at: datetime) -> date:
        if as_written and at.tzname() != "UTC":
            return at.date()
        return at.astimezone(parser.zone_of() if as_written else home).date()

    for series in _series(events):
        occurrences = _expand(series, day_of)
        if occurrences:
            left_out -= sum(not _is_cancelled(each.component) for each in series)
        for occurrence, first, last in occurrences:
            category = _category(occurrence)
            if _OBSERVANCE.fullmatch(category):
                listing.optional.add(category)
            elif not has_categories:
                category = ""
            listing.add(first, last, str(occurrence.get("SUMMARY", "")), category)
    if left_out:
        listing.notes.append(
            _("Events left out as cancelled, superseded or without dates: %d.") % left_out
        )
    if any("RRULE" in each.component for each in events):
        listing.notes.append(_("Recurring events are expanded up to %s.") % UNTIL)
    return listing


class _EventParser:
    """Builds events one property at a time, so that an error can name its line."""

    def __init__(self, source: Source, home: tzinfo) -> None:
        self._zones = Zones(source.zones)
        self._default_zone = source.default_zone
        self._home = home

    def parse(self, block: Block) -> _Parsed:
        event: Any = icalendar.Event()
        for line in (*block.single.values(), *block.repeated):
            try:
                self._add(event, line, block.single["DTSTART"])
            except TimetableError:
                raise
            except _LIBRARY_ERRORS:
                line.refuse(_("the value is not valid for %s.") % line.name)
        _check_length(block, event)
        return _Parsed(block.begin, event)

    def _add(self, event: Any, line: SourceLine, start: SourceLine) -> None:
        if line.name in _DATES:
            self._add_dates(event, line, start)
        elif line.name in _TEXTS:
            event[line.name] = icalendar.vText.from_ical(Contentline(line.text).parts()[2])  # type: ignore[no-untyped-call]
        elif line.name == "RRULE":
            rule = icalendar.vRecur.from_ical(line.value.strip(";"))
            if {"COUNT", "UNTIL"} <= rule.keys():
                line.refuse(_("COUNT and UNTIL cannot be combined. Remove one of them."))
            if "UNTIL" in rule and "T" in start.value:
                rule["UNTIL"] = [self._until(rule["UNTIL"][0], start)]
            event.add("RRULE", rule)
        elif line.name == "DURATION":
            event.add("DURATION", icalendar.vDuration.from_ical(line.value))  # type: ignore[no-untyped-call]
        else:
            event.add(line.name, int(line.value) if line.name == "SEQUENCE" else line.value)

    def _add_dates(self, event: Any, line: SourceLine, start: SourceLine) -> None:
        _day_of(line)
        values = [
            self._aligned(icalendar.vDDDTypes.from_ical(text.strip()), line, start)  # type: ignore[no-untyped-call]
            for text in line.value.strip(",").split(",")
        ]
        if line.name in ("RDATE", "EXDATE"):
            event.add(line.name, values)
            return
        (value,) = values
        if not isinstance(value, date):
            raise TypeError(value)
        event.add(line.name, value)
        if line.name == "RECURRENCE-ID" and "THISANDFUTURE" in line.text.upper():
            if abs(_day_of(line) - _day_of(start)) > _MAX_DURATION:
                raise ValueError(value)
            event[line.name].params["RANGE"] = "THISANDFUTURE"

    def _aligned(self, value: Any, line: SourceLine, start: SourceLine) -> Any:
        """Attach the time zone to a time or period. In an all-day event, keep only the date."""
        if isinstance(value, tuple):
            return tuple(self._aligned(part, line, start) for part in value)
        if not isinstance(value, datetime):
            return value
        if "T" not in start.value:
            # Some programs add times to an all-day event. Drop the time, and round the end to the
            # nearest midnight.
            return (value + timedelta(hours=12 if line.name == "DTEND" else 0)).date()
        return value if value.tzinfo else value.replace(tzinfo=self.zone_of(line, start))

    def _until(self, value: date, start: SourceLine) -> datetime:
        """Return UNTIL in UTC; the library would read a day or a local time as UTC."""
        if not isinstance(value, datetime):
            value = datetime.combine(value, datetime.max.time())
        if value.year > LAST_YEAR:
            value = value.replace(year=LAST_YEAR, day=1)
        return value.replace(tzinfo=value.tzinfo or self.zone_of(start)).astimezone(UTC)

    def zone_of(self, *lines: SourceLine) -> tzinfo:
        for line in lines:
            if name := Contentline(line.text).parts()[1].get("TZID"):  # type: ignore[no-untyped-call]
                return self._zones.get(str(name), line)
        if default := self._default_zone:
            return self._zones.get(default.text.partition(":")[2].strip(), default)
        return self._home


def _check_length(block: Block, event: Any) -> None:
    line = block.single.get("DTEND") or block.single.get("DURATION")
    if line is None:
        return
    start, end = event["DTSTART"].dt, event[line.name].dt
    if line.name == "DTEND" and isinstance(start, datetime) != isinstance(end, datetime):
        # DTSTART and DTEND disagree on whether they have a time. If DTSTART is declared as a date
        # but has a time, do not guess the day: 14:00Z is midnight of the next day in Sydney. Reject
        # the event instead.
        if re.search(r";VALUE=DATE[;:]", block.single["DTSTART"].text, re.IGNORECASE):
            block.single["DTSTART"].refuse(_("VALUE=DATE allows no time. Write only the day."))
        line.refuse(_("DTSTART and DTEND must both have a time, or none."))
    length = end - start if line.name == "DTEND" else end
    if length < timedelta(0):
        line.refuse(_("ends before it starts. Change DTEND."))
    if length > _MAX_DURATION:
        line.refuse(_("the event lasts longer than ten years. Check its end."))


def _series(events: list[_Parsed]) -> Iterator[list[_Parsed]]:
    """Yield the latest revision of each event together with its changed occurrences.

    Some programs give unrelated events the same UID, and recurring-ical-events would keep only one
    of them. Each of those events is therefore yielded as a separate series.
    """
    by_uid = defaultdict(list)
    for event in events:
        by_uid[event.component.get("UID") or event.begin.number].append(event)
    for group in by_uid.values():
        changes = [each for each in group if "RECURRENCE-ID" in each.component]
        masters = [each for each in group if "RECURRENCE-ID" not in each.component]
        latest = max((each.component.get("SEQUENCE", 0) for each in masters), default=0)
        current = [each for each in masters if each.component.get("SEQUENCE", 0) == latest]
        current.sort(key=lambda each: "RRULE" not in each.component)
        yield [*current[:1], *changes]
        yield from ([each] for each in current[1:])


def _expand(
    series: list[_Parsed], day_of: Callable[[datetime], date]
) -> list[tuple[Any, date, date]]:
    calendar = icalendar.Calendar()
    for event in series:
        calendar.add_component(event.component)
    repeats = any("RRULE" in event.component for event in series)
    end = UNTIL + timedelta(days=1) if repeats else date(LAST_YEAR + 1, 1, 1)
    try:
        found = recurring_ical_events.of(calendar).between(date(FIRST_YEAR, 1, 1), end)
        return [(each, *_days(each, day_of)) for each in found if not _is_cancelled(each)]
    except _LIBRARY_ERRORS as error:
        series[0].begin.refuse(_("the event cannot be expanded (%s).") % str(error)[:100])


def _days(occurrence: Any, day_of: Callable[[datetime], date]) -> tuple[date, date]:
    start, end = occurrence["DTSTART"].dt, occurrence["DTEND"].dt
    if not isinstance(start, datetime):
        return start, max(start, end - timedelta(days=1))
    ends = (start, end - timedelta(microseconds=1))
    first, last = (day_of(at) if at.tzinfo else at.date() for at in ends)
    return first, max(first, last)


def _is_cancelled(event: Any) -> bool:
    return bool(event.get("STATUS") == "CANCELLED")


def _category(event: Any) -> str:
    """Return CATEGORIES, or the first line of DESCRIPTION, where Google Calendar puts the type."""
    description = str(event.get("DESCRIPTION", "")).partition("\n")[0].strip()
    if _OBSERVANCE.fullmatch(description):
        return description
    return str(event.get("CATEGORIES") or description)[:80]


class Zones:
    """Resolves the time zone names of one file.

    icalendar's own lookup is not used, because it would share definitions between files.
    """

    def __init__(self, definitions: list[list[SourceLine]]) -> None:
        self._found: dict[str, tzinfo] = {}
        self._definitions = {
            line.text.partition(":")[2].replace("\\", "").strip('"'): lines
            for lines in definitions[:_MAX_DEFINITIONS]
            for line in lines
            if line.name == "TZID"
        }

    def get(self, name: str, line: SourceLine) -> tzinfo:
        """Return the zone that ``line`` refers to. Raise TimetableError if it is unknown."""
        if name not in self._found:
            try:
                self._found[name] = self._resolve(name)
            except TimetableError as error:
                line.refuse(str(error))
        return self._found[name]

    def _resolve(self, name: str) -> tzinfo:
        # Some programs add a prefix: /mozilla.org/20070129_1/Europe/Berlin.
        endings = ("/".join(name.split("/")[-count:]) for count in (3, 2))
        for candidate in (WINDOWS_TO_OLSON.get(name, name), *endings):
            if candidate in zone_names():
                return zone(candidate)
        return _defined(self._definitions.get(name, [])) or zone(parse_zone(name))


def _defined(lines: list[SourceLine]) -> tzinfo | None:
    rules = [line.value for line in lines if line.name == "RRULE"]
    if len(lines) > _MAX_LINES or len(rules) > _MAX_RULES or not all(map(_YEARLY.fullmatch, rules)):
        return None
    kept = [f"{line.name}:{_value(line)}" for line in lines if line.name in _PROPERTIES]
    found: tzinfo | None = None
    with contextlib.suppress(ValueError, OverflowError):
        found = tz.tzical(io.StringIO("\n".join([*kept[:1], "TZID:file", *kept[1:]]))).get()
    return found


def _value(line: SourceLine) -> str:
    """Return the line's value, moving a very early DTSTART forward to _FIRST_RULE_YEAR.

    This saves time: dateutil walks through every year of every rule for each time that it converts.
    """
    if line.name == "DTSTART" and "0001" <= line.value[:4] < _FIRST_RULE_YEAR:
        return _FIRST_RULE_YEAR + line.value[4:]
    return line.value


def _check_expansion(events: Iterable[Block]) -> None:
    """Raise TimetableError if a rule is invalid or the events expand beyond the limits.

    dateutil searches until the year 9999 for the next match of a rule and cannot be interrupted.
    Each rule is therefore tried first in the last 400-year cycle of the calendar, which has the
    same weekdays and leap years, and in which a search without a match ends soon.
    """
    budget = _Budget()
    for event in events:
        if "DTSTART" not in event.single:
            event.begin.refuse(_("the event has no DTSTART. Add its first day."))
        start = _day_of(event.single["DTSTART"])
        budget.spend(event.begin, dates=1)
        for line in event.repeated:
            if line.name == "EXRULE":
                line.refuse(_("EXRULE is not supported. List the dates in EXDATE."))
            elif line.name == "RRULE":
                budget.spend(line, rules=1)
                _check_rule(line, start, budget)
            else:
                budget.spend(line, dates=line.value.count(",") + 1)


def _day_of(line: SourceLine) -> date:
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


def _check_rule(line: SourceLine, start: date, budget: _Budget) -> None:
    parts = dict(part.partition("=")[::2] for part in line.value.split(";") if part)
    times = "".join(parts.get(name, "") for name in ("BYHOUR", "BYMINUTE", "BYSECOND"))
    if parts.get("FREQ") in ("HOURLY", "MINUTELY", "SECONDLY") or "," in times:
        line.refuse(_("the event repeats more than once a day. Use FREQ=DAILY or longer."))
    positions = len(parts["BYSETPOS"].split(",")) if "BYSETPOS" in parts else 0
    if positions > _MAX_POSITIONS or len(line.value) > _MAX_RULE_LENGTH:
        line.refuse(_("the recurrence rule is too complex. Split it into several events."))
    day_cost = _DAY_COST.get(parts.get("FREQ", ""), 1) * (1 + positions)
    try:
        found = _search(parts, start)
    except ValueError, TypeError, LookupError, OverflowError:
        line.refuse(_("the recurrence rule is not valid. Check it against RFC 5545."))
    if found is None:
        line.refuse(_("the recurrence rule never matches a later date. Correct or remove it."))
    dates, days = found
    budget.spend(line, dates=max(dates - 1, 0), cost=days * day_cost)


def _search(parts: dict[str, str], start: date) -> tuple[int, int] | None:
    """Expand a recurrence rule up to its end or ``UNTIL``, to measure what that costs.

    Return the number of matches and of days searched, or None if the rule runs out of matches
    before it reaches its COUNT or that day.
    """
    count = min(int(parts.get("COUNT", MAX_DATES + 1)), MAX_DATES + 1)
    if count < 1 or not 1 <= int(parts.get("INTERVAL", 1)) <= 1000:
        raise ValueError(parts)
    horizon = min(UNTIL, date.fromisoformat(parts["UNTIL"][:8])) if "UNTIL" in parts else UNTIL
    endless = ";".join(f"{name}={parts[name]}" for name in parts.keys() - {"COUNT", "UNTIL"})
    first = datetime.combine(start + _SHIFT, time.min)
    for seen, at in enumerate(rrulestr(endless, dtstart=first)):
        if seen >= count or at.date() - _SHIFT > horizon:
            return seen, (at - first).days
    return None
