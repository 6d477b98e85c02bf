"""Read the days of an iCalendar file (RFC 5545) with icalendar and recurring-ical-events.

The whole file is rejected if any event cannot be read. Skipping the event would drop a holiday,
which nobody would notice until too late.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Any, NamedTuple

import icalendar
import recurring_ical_events
from django.utils.translation import gettext as _
from icalendar.parser import Contentline

from distcron_app.errors import TimetableError
from distcron_app.timetable.events import FIRST_YEAR, LAST_YEAR, Listing
from distcron_app.timetable.ical_limits import check_expansion, day_of
from distcron_app.timetable.ical_source import Block, Source, SourceLine, split_source
from distcron_app.timetable.ical_zones import Zones
from distcron_app.timetable.zones import zone

UNTIL = date(2049, 12, 31)  # recurrence rules are expanded up to this day
_MAX_DURATION = timedelta(days=3660)
# The maximum number of distinct categories. A file with more probably has free text in that place,
# so its events are not grouped by category.
_MAX_CATEGORIES = 12
_OBSERVANCE = re.compile(r"observances?|perayaan|peringatan", re.IGNORECASE)
_DATES = ("DTSTART", "DTEND", "RECURRENCE-ID", "RDATE", "EXDATE")
_TEXTS = ("SUMMARY", "DESCRIPTION", "CATEGORIES", "UID")
_LIBRARY_ERRORS = (ValueError, TypeError, LookupError, OverflowError, AttributeError)


class _Parsed(NamedTuple):
    begin: SourceLine
    component: Any


def read_ical(text: str, *, timezone: str = "UTC", until: date = UNTIL) -> Listing:
    """Return the events of an iCalendar file as ranges of days.

    An event with times covers each day that it touches in ``timezone``. Raise TimetableError, whose
    ``position`` is the line at fault.
    """
    source, home = split_source(text), zone(timezone)
    check_expansion(source.events, until)
    parser = _EventParser(source, home)
    events = [parser.parse(block) for block in source.events]
    has_categories = len({_category(each.component) for each in events}) <= _MAX_CATEGORIES
    listing, left_out = Listing(), len(events)
    for series in _series(events):
        occurrences = _expand(series, home, until)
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
        listing.notes.append(_("Recurring events are expanded up to %s.") % until)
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
        day_of(line)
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
            if abs(day_of(line) - day_of(start)) > _MAX_DURATION:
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
        return value if value.tzinfo else value.replace(tzinfo=self._zone_of(line, start))

    def _until(self, value: date, start: SourceLine) -> datetime:
        """Return UNTIL in UTC; the library would read a day or a local time as UTC."""
        if not isinstance(value, datetime):
            value = datetime.combine(value, datetime.max.time())
        if value.year > LAST_YEAR:
            value = value.replace(year=LAST_YEAR, day=1)
        return value.replace(tzinfo=value.tzinfo or self._zone_of(start)).astimezone(UTC)

    def _zone_of(self, *lines: SourceLine) -> tzinfo:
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


def _expand(series: list[_Parsed], home: tzinfo, until: date) -> list[tuple[Any, date, date]]:
    calendar = icalendar.Calendar()
    for event in series:
        calendar.add_component(event.component)
    repeats = any("RRULE" in event.component for event in series)
    end = until + timedelta(days=1) if repeats else date(LAST_YEAR + 1, 1, 1)
    try:
        found = recurring_ical_events.of(calendar).between(date(FIRST_YEAR, 1, 1), end)
        return [(each, *_days(each, home)) for each in found if not _is_cancelled(each)]
    except _LIBRARY_ERRORS as error:
        series[0].begin.refuse(_("the event cannot be expanded (%s).") % str(error)[:100])


def _days(occurrence: Any, home: tzinfo) -> tuple[date, date]:
    start, end = occurrence["DTSTART"].dt, occurrence["DTEND"].dt
    if not isinstance(start, datetime):
        return start, max(start, end - timedelta(days=1))
    first, last = (
        (at.astimezone(home) if at.tzinfo else at).date()
        for at in (start, end - timedelta(microseconds=1))
    )
    return first, max(first, last)


def _is_cancelled(event: Any) -> bool:
    return bool(event.get("STATUS") == "CANCELLED")


def _category(event: Any) -> str:
    """Return CATEGORIES, or the first line of DESCRIPTION, where Google Calendar puts the type."""
    description = str(event.get("DESCRIPTION", "")).partition("\n")[0].strip()
    if _OBSERVANCE.fullmatch(description):
        return description
    return str(event.get("CATEGORIES") or description)[:80]
