"""Splits an iCalendar file into events, within limits, before ``icalendar`` parses them.

The library has no limits and reports no line numbers. This pass supplies both, and leaves out
the properties that a holiday calendar does not need, so that a fault in them does no harm.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple, NoReturn

from django.utils.translation import gettext as _

from distcron_app.errors import TimetableError

MAX_FILE = 5_000_000  # the maximum size of a file, in characters
MAX_LINES = 200_000
MAX_EVENTS = 10_000
MAX_DEPTH = 10
_MAX_LINE = 50_000  # the maximum unfolded length of a property that is read
# The maximum number of characters before a property's value. These parameters are parsed again for
# every date that the property lists.
_MAX_PARAMETERS = 300
_MAX_TEXT = 1000  # longer names and descriptions are cut

_NAME = re.compile(r"([A-Za-z0-9_-]+)[;:]")
_TEXTS = frozenset({"SUMMARY", "DESCRIPTION", "CATEGORIES"})
_REPEATABLE = frozenset({"RRULE", "RDATE", "EXDATE", "EXRULE"})
_SINGLE = frozenset({"DTSTART", "DTEND", "DURATION", "RECURRENCE-ID", "UID", "SEQUENCE", "STATUS"})


class SourceLine(NamedTuple):
    """One logical line of the file, with its continuation lines joined.

    ``number`` is the line number at which it starts.
    """

    number: int
    name: str
    text: str

    @property
    def value(self) -> str:
        """Return the text after the last colon: the value of a date, a rule or a keyword."""
        return self.text.rpartition(":")[2].strip().upper()

    def refuse(self, problem: str) -> NoReturn:
        """Raise TimetableError naming this line."""
        shown = self.text[:60]
        message = _("Calendar file line %(number)d %(text)r: %(problem)s")
        params = {"number": self.number, "text": shown, "problem": problem}
        raise TimetableError("ical", message % params, token=shown, position=self.number)


@dataclass(slots=True)
class Block:
    """The lines of one VEVENT that a holiday calendar needs."""

    begin: SourceLine
    single: dict[str, SourceLine] = field(default_factory=dict)
    repeated: list[SourceLine] = field(default_factory=list)

    def add(self, line: SourceLine) -> None:
        """Keep the line if it is relevant and has a value."""
        if line.name in _TEXTS:
            self.single.setdefault(line.name, line._replace(text=line.text[:_MAX_TEXT]))
        elif not line.value or not (line.name in _SINGLE or line.name in _REPEATABLE):
            return
        elif len(line.text) > _MAX_LINE:
            line.refuse(_("the line is longer than %d characters.") % _MAX_LINE)
        elif line.text.rfind(":") > _MAX_PARAMETERS and line.name != "UID":
            line.refuse(_("the value is not valid for %s.") % line.name)
        elif line.name in _REPEATABLE:
            self.repeated.append(line)
        elif self.single.setdefault(line.name, line).text != line.text and line.name[:2] == "DT":
            line.refuse(_("the event already has this property. Remove one of them."))


@dataclass(slots=True)
class Source:
    """The events of a file, the lines of each VTIMEZONE, and the X-WR-TIMEZONE line."""

    events: list[Block] = field(default_factory=list)
    zones: list[list[SourceLine]] = field(default_factory=list)
    default_zone: SourceLine | None = None


def split_source(text: str) -> Source:
    """Return the parts of a file. Raise TimetableError if it is malformed or beyond a limit."""
    source = Source()
    path: list[str] = []
    line = None
    for line in _lines(text):
        if not path and (line.name, line.value) != ("BEGIN", "VCALENDAR"):
            line.refuse(_("the file must begin with BEGIN:VCALENDAR. Choose an iCalendar file."))
        if line.name == "BEGIN":
            _begin(source, path, line)
        if "VTIMEZONE" in path:
            source.zones[-1].append(line)
        elif path[-1] == "VEVENT":
            source.events[-1].add(line)
        elif line.name == "X-WR-TIMEZONE" and line.value:
            source.default_zone = line
        if line.name == "END" and path.pop() != line.value:
            line.refuse(_("END has no matching BEGIN. Export the file again."))
    if line is None or path:
        message = _("Calendar file: ends before END:VCALENDAR. Export it again.")
        raise TimetableError("ical", message)
    return source


def _begin(source: Source, path: list[str], line: SourceLine) -> None:
    if line.value in path:
        line.refuse(_("the previous component has no END line. Export the file again."))
    path.append(line.value)
    if len(path) > MAX_DEPTH:
        line.refuse(_("components are nested more than %d levels deep.") % MAX_DEPTH)
    if line.value == "VTIMEZONE":
        source.zones.append([])
    elif line.value == "VEVENT":
        source.events.append(Block(line))
        if len(source.events) > MAX_EVENTS:
            line.refuse(_("the file has more than %d events. Split it.") % MAX_EVENTS)


def check_size(length: int, line_count: int) -> None:
    """Raise TimetableError if a file has too many characters or lines."""
    if length > MAX_FILE or line_count > MAX_LINES:
        message = _("The file has more than %(size)d characters or %(lines)d lines. Split it.")
        raise TimetableError("ical", message % {"size": MAX_FILE, "lines": MAX_LINES})


def _lines(text: str) -> Iterator[SourceLine]:
    check_size(len(text), max(text.count("\n"), text.count("\r")))
    folded: list[tuple[int, list[str]]] = []
    for number, part in enumerate(re.split(r"\r?\n|\r", text.replace("\ufeff", "")), start=1):
        if part[:1] in (" ", "\t") and folded:
            folded[-1][1].append(part[1:])
        elif part.strip():
            folded.append((number, [part]))
    for number, parts in folded:
        whole = "".join(parts).strip()
        name = _NAME.match(whole)
        line = SourceLine(number, name[1].upper() if name else "", whole)
        if name is None or ":" not in whole:
            line.refuse(_("not a line of an iCalendar file. Write NAME:value."))
        yield line
