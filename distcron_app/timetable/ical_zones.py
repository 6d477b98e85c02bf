"""Resolves the time zone names of an iCalendar file: IANA, Windows, or defined in the file."""

from __future__ import annotations

import contextlib
import io
import re
from datetime import tzinfo

from dateutil import tz
from icalendar.timezone.windows_to_olson import WINDOWS_TO_OLSON

from distcron_app.errors import TimetableError
from distcron_app.timetable.ical_source import SourceLine
from distcron_app.timetable.zones import parse_zone, zone, zone_names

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
