"""Reads a pasted or CSV list of dates: one day or range per row, with an optional name."""

import csv
import io
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from itertools import pairwise
from typing import NamedTuple

from django.utils.translation import gettext as _

from distcron_app.parsing.dates import (
    MIDNIGHT,
    MONTH_NAMES,
    WEEKDAY_NAMES,
    AmbiguousDate,
    DateOrder,
    implied_order,
    split_date,
)
from distcron_app.parsing.numbers import parse_boolean
from distcron_app.timetable.events import FIRST_YEAR, LAST_YEAR, MAX_DATES, Event, Listing
from distcron_app.timetable.typography import plain_text

MAX_LINE = 2000  # the maximum length of a line, in characters
MAX_CELLS = 200_000
MAX_SIZE = 2_000_000  # the maximum size of the text, in characters
MAX_SKIPPED = 200  # With more lines than this that have no date, the text is not a list of dates.
_MAX_NOTES = 10

_MONTH = rf"\b(?=[a-z]{{3}})(?:{'|'.join(MONTH_NAMES)})\b"
_TO = r"(?:-|\.\.|/|to|until|through|s/d|s\.d\.?|sampai|hingga)"
_RANGE = re.compile(rf" ?{_TO} ?", re.I)
_DAY_RANGE = re.compile(rf"(\d\d?) ?{_TO} ?(\d\d?)( {_MONTH}\.? \d{{4}})", re.I)
_COMMA_IN_DATE = re.compile(
    rf"({_MONTH}\.?(?: \d\d?(?:st|nd|rd|th)?)?), (?=\d{{4}}(?![-/.\d]))", re.I
)
_DAY_LIST = re.compile(rf"^(?:\d\d?,? |dan |and )+\d\d? {_MONTH}", re.I)
_BULLET = re.compile(rf"^(?:[-*\u2022] |'|\d{{1,3}}[.)] (?!{_MONTH}\.? \d{{4}}))", re.I)
_DIGIT = re.compile(r"\d")
_NAME_FIRST = re.compile(r"(.+?)(?::| -) (.+)")
_FULL_DATE = re.compile(
    rf"\d[-/.]\d\d?[-/.]\d|\b\d\d? {_MONTH} \d{{4}}|{_MONTH} \d\d? \d{{4}}", re.I
)
_DATE_LIKE = re.compile(
    rf"\b\d\d?[-/.]\d|\b\d\d?[- ](?:{_MONTH}|[a-z]+[- ]\d{{4}})|{_MONTH} \d\d?\b|\b\d{{5,8}}\b",
    re.I,
)
_SHORT_DATE = re.compile(
    rf" ?(?:(?P<dash>-)|{_TO}|and|dan|&) ?"
    rf"(?:{_MONTH}\.? )?(?P<day>\d\d?)(?:(?:st|nd|rd|th)? {_MONTH}|\b)",
    re.I,
)
# Patterns for the heading of each kind of column. Headings are compared without separators, so
# "HolidayDate" equals "holiday_date".
_HEADINGS = {
    "first": r"(holiday)?(dates?|tanggal|tgl)(libur)?|(start|first|begin)(date|day)?|from|dari"
    r"|(tanggal)?(mulai|awal)",
    "last": r"(end|last)(date|day)?|to|until|sampai|hingga|(tanggal)?(selesai|akhir)",
    "end_time": r"endtime",
    "name": r"(holiday|event)?name|holiday|summary|subject|title|description|event|keterangan"
    r"|nama.*|harilibur",
}
_MARKS = {"x": True, "✓": True, "✔": True, "1.0": True, "0.0": False, "1,0": True, "0,0": False}
_HOLIDAY = (
    r"(public|bank)?holiday|dayoff|offday|off|closed|non(working|business)(day)?|excluded?"
    r"|(hari)?libur|tanggalmerah|tutup"
)
_WORKING_DAY = (
    r"(work|working|business|trading)day|working|open|no[tn]?a?holiday"
    r"|(hari)?kerja|buka|masuk|(bukan|tidak)(hari)?libur"
)
_FLAG_HEADING = re.compile(
    rf"(?P<before>is|apakah)?((?P<holiday>{_HOLIDAY})|{_WORKING_DAY})(?P<after>flag|ind|yn|yesno)?"
)


class _Row(NamedTuple):
    number: int
    cells: list[str]

    @property
    def text(self) -> str:
        return ", ".join(filter(None, self.cells))

    def without(self, column: int) -> _Row:
        """Return the row with one cell emptied. A single-cell row, such as a title, is kept."""
        if len(self.cells) == 1:
            return self
        return _Row(
            self.number, ["" if at == column else cell for at, cell in enumerate(self.cells)]
        )


@dataclass(frozen=True, slots=True)
class _Header:
    """The header row, and the positions of the columns that it names."""

    row: _Row
    first: int
    last: int | None = None
    end_time: int | None = None
    name: int | None = None

    @property
    def timing(self) -> tuple[int | None, ...]:
        return (self.first, self.last, self.end_time)


def read_date_list(text: str, *, order: DateOrder | None = None) -> Listing:
    """Return the listed days. Raise ValueError naming the line at fault.

    Without ``order``, ``01/02/2027`` is read only if other dates in the list prove the order.
    """
    rows = list(_rows(text))
    header = _find_header(rows)
    if order is None:
        order = _proven_order([row for row in rows if not header or row.number > header.row.number])
    rows, working_days = _apply_flags(rows, header)
    header = _find_header(rows)
    listing = Listing(notes=_ignored_columns(header))
    if working_days:
        listing.notes.append(
            _("Days that are not marked as holidays, and are left out: %d.") % working_days
        )
    skipped, count = [], 0
    for row in rows:
        if header and row.cells == header.row.cells:
            continue
        is_title = header is not None and row.number < header.row.number
        events = [] if is_title else _read_row(row, header, order)
        if not events:
            skipped.append(row)
            if len(skipped) > MAX_SKIPPED:
                message = _("More than %d lines have no date. Check that this is a list of dates.")
                raise _at_line(row.number, message % MAX_SKIPPED)
        if (count := count + len(events)) > MAX_DATES:
            raise _too_large()
        for event in events:
            listing.add(*event)
    if header is None:
        listing.notes += _range_notes(rows, skipped, order)
    listing.notes += _exclusive_end_notes(listing.events) + _skipped_notes(skipped)
    return listing


def _rows(text: str) -> Iterator[_Row]:
    text = text.replace("\r\n", "\n").replace("\r", "\n").rstrip()
    if len(text) > MAX_SIZE or text.count("\n") >= MAX_DATES:
        message = _("The file has more than %(size)d characters or %(lines)d lines. Split it.")
        raise ValueError(message % {"size": MAX_SIZE, "lines": MAX_DATES})
    if max(map(text.count, "\t;|,")) > MAX_CELLS:
        raise _too_large()
    lines = text.split("\n")
    for number, line in enumerate(lines, 1):
        if len(line) > MAX_LINE:
            raise _at_line(number, _("the line is longer than %d characters.") % MAX_LINE)
        if _DAY_LIST.match(line.strip()):
            raise _at_line(number, _one_per_line())
    delimiter = max("\t;|,", key=lambda each: sum(each in line for line in lines))
    text = _COMMA_IN_DATE.sub(r"\1 ", text)
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True)
    number = 1
    try:
        for cells in reader:
            if any(_FULL_DATE.search(cell.partition("\n")[2]) for cell in cells if "\n" in cell):
                raise csv.Error
            if any(cells := [plain_text(cell) for cell in cells]):
                yield _Row(number, cells)
            number = reader.line_num + 1
    except csv.Error:
        raise _at_line(number, _("A quotation mark is not closed.")) from None


def _find_header(rows: list[_Row]) -> _Header | None:
    """Return the header if one of the first rows names a date column."""
    for row in rows[:20]:
        columns: dict[str, int] = {}
        for index, cell in enumerate(row.cells):
            for role, pattern in _HEADINGS.items():
                if re.fullmatch(pattern, re.sub(r"[ _]|\b-", "", cell.lower()).strip(".:")):
                    columns.setdefault(role, index)
        if "first" in columns and not _FULL_DATE.search(row.text):
            return _Header(row, **columns)
    return None


def _apply_flags(rows: list[_Row], header: _Header | None) -> tuple[list[_Row], int]:
    """Apply a yes/no column that says which days are holidays.

    Return the rows without the other days and without that column, and the number of days that were
    dropped.
    """
    start = header.row.number if header else 0
    dated = [
        row
        for row in rows
        if row.number > start and not _is_comment(row) and _DATE_LIKE.search(row.text)
    ]
    columns: dict[int, dict[int, str]] = {}
    for row in dated:
        for index, cell in enumerate(row.cells):
            columns.setdefault(index, {})[row.number] = cell
    lines = [row.number for row in dated]
    for index, heading in enumerate(header.row.cells if header else ()):
        if flags := _holiday_flags(heading, columns.get(index, {}), lines):
            kept = [row.without(index) for row in rows if flags.get(row.number, True)]
            return kept, len(rows) - len(kept)
    names = columns.get(header.name, {}) if header and header.name is not None else {}
    # A yes/no column of unknown meaning may say that some rows are not holidays. Reject it only
    # if some days have no name. A table that names every day lists only holidays, whatever its
    # other columns say.
    if sum(bool(name.strip("0123456789.")) for name in names.values()) < len(dated):
        for index, cells in columns.items():
            _refuse_unknown_flags(cells, is_first=index == 0)
    return rows, 0


def _is_comment(row: _Row) -> bool:
    """Return whether a row is a comment, as opposed to an error value such as ``#REF!``."""
    return bool(re.match(r"#(?!#+(?:,|$)|[A-Z/]+[!?]?,)", row.text))


def _proven_order(rows: list[_Row]) -> DateOrder | None:
    orders = implied_order(" ".join(row.text for row in rows if not row.text.startswith("#")))
    return orders.pop() if len(orders) == 1 else None


def _read_row(row: _Row, header: _Header | None, order: DateOrder | None) -> list[Event]:
    if _is_comment(row):
        return []
    try:
        events = _by_header(row, header, order) if header else _by_content(row.cells, order)
        if not events and _DATE_LIKE.search(row.text):
            raise _not_a_date(row.text)
        return [_checked(event) for event in events]
    except AmbiguousDate as error:
        hint = _("Or choose the date order.")
        raise _at_line(row.number, f"{error} {hint}") from None
    except ValueError as error:
        raise _at_line(row.number, str(error)) from None


def _by_header(row: _Row, header: _Header, order: DateOrder | None) -> list[Event]:
    cells: dict[int | None, str] = dict(enumerate(row.cells))
    start = _read_cell(cells.get(header.first, ""), order)
    if start is None:
        return []
    end = _read_cell(cells[header.last], order) if cells.get(header.last, "").strip("-") else start
    if end is None:
        raise _not_a_date(cells[header.last])
    last = end.last
    # Outlook ends an all-day event at midnight at the start of the next day, so that day is not
    # part of the event.
    if last > start.first and MIDNIGHT.fullmatch(f" {cells.get(header.end_time, '')}"):
        last -= timedelta(days=1)
    if header.name is None:
        names = [cell for index, cell in cells.items() if index not in header.timing]
        return [Event(start.first, last, _name([start.summary, *names]))]
    return [Event(start.first, last, cells.get(header.name, ""))]


def _by_content(cells: list[str], order: DateOrder | None) -> list[Event]:
    read = [(cell, _read_cell(cell, order)) for cell in cells if cell]
    events = [event for _cell, event in read if event]
    if not events:
        return []
    name = _name([event.summary if event else cell for cell, event in read])
    first, last = events[0].first, events[-1].last
    if len(set(events)) == 1:
        return [Event(first, last, name)]
    if not name and len(events) > 2:
        return events
    if not name:
        message = _("Write '%(first)s to %(last)s' for a range, or put each date on its own line.")
        raise ValueError(message % {"first": first, "last": last})
    is_pair = len(events) == 2 and any(a[1] and b[1] for a, b in pairwise(read))
    if not is_pair or any(event.summary or event.first != event.last for event in events):
        raise ValueError(_one_per_line())
    return [Event(first, last, name)]


def _read_cell(cell: str, order: DateOrder | None) -> Event | None:
    """Return the day or range in a cell, with the text before or after it as its name."""
    if not _DIGIT.search(cell):
        return None
    text, name = _BULLET.sub("", cell), ""
    if days := _DAY_RANGE.match(text):
        text = days.expand(r"\1\3 to \2\3") + text[days.end() :]
    found = split_date(text, order=order)
    if found is None and (named := _NAME_FIRST.fullmatch(text)) and not _DATE_LIKE.search(named[1]):
        name, found = named[1], split_date(named[2], order=order)
    if found is None:
        return None
    first, rest = found
    last = first
    if (to := _RANGE.match(rest)) and (end := split_date(rest[to.end() :], order=order)):
        last, rest = end
    rest = "" if MIDNIGHT.fullmatch(rest) else rest
    # Reject the cell if an unfinished range or a time of day follows the date. That text would
    # otherwise become the holiday's name.
    if re.match(rf"\w| \d\d?[:.]\d\d| ?{_TO} ?\d+(?:$|[-/.])|[-/.]\d", rest):
        raise _not_a_date(cell)
    if _starts_with_another_day(rest, last):
        message = _("%r has a second, incomplete date. Write each date with its month and year.")
        raise ValueError(message % cell[:60])
    return Event(first, last, f"{name} {rest}".strip(" -:,;|"))


def _starts_with_another_day(text: str, day: date) -> bool:
    """Return whether the text after ``day`` goes on like "to 26 Dec" rather than with a name."""
    match = _SHORT_DATE.match(text)
    if match is None or not match["dash"]:
        return match is not None
    # A dash can also introduce a name that starts with a number, such as "1 Syawal" or "17
    # Agustus". Count it as a range only if the number could be another day.
    if re.search(_MONTH, match[0], re.I):
        return int(match["day"]) != day.day
    return day.day < int(match["day"]) <= 31


def _name(cells: list[str]) -> str:
    """Join the cells into a name, leaving out empty cells, row numbers and weekdays."""
    kept = (
        cell
        for cell in cells
        if cell.strip("0123456789.") and _BULLET.sub("", cell).lower() not in WEEKDAY_NAMES
    )
    name = ", ".join(kept)
    if _FULL_DATE.search(name):
        raise ValueError(_one_per_line())
    return name


def _checked(event: Event) -> Event:
    if event.last < event.first:
        message = _("Range %(first)s to %(last)s: the start must not be after the end.")
        raise ValueError(message % {"first": event.first, "last": event.last})
    if event.first < date(FIRST_YEAR, 1, 1) or event.last.year > LAST_YEAR:
        message = _("the year must be from %(first)d to %(last)d.")
        raise ValueError(message % {"first": FIRST_YEAR, "last": LAST_YEAR})
    return event


def _ignored_columns(header: _Header | None) -> list[str]:
    if header is None or header.name is None:
        return []
    used = (*header.timing, header.name)
    names = [cell for index, cell in enumerate(header.row.cells) if cell and index not in used]
    return [_("Columns that are not imported: %s.") % ", ".join(names)] if names else []


def _range_notes(rows: list[_Row], skipped: list[_Row], order: DateOrder | None) -> list[str]:
    """Return a note if two columns with unknown headings were read as a date range."""
    numbers, heading = {row.number for row in skipped}, None
    for row in rows:
        if row.number in numbers:
            heading = row if sum(map(bool, row.cells)) > 1 else heading
        elif heading:
            cells = zip(heading.cells, row.cells, strict=False)
            days = {day: name for name, cell in cells if (day := _read_cell(cell, order))}
            if len(days) == 2:
                message = _(
                    "The columns “%(first)s” and “%(last)s” were read as the first and last day of "
                    "each holiday. If that is wrong, name the holiday's column “date”."
                )
                return [message % dict(zip(("first", "last"), days.values(), strict=True))]
    return []


def _exclusive_end_notes(events: list[Event]) -> list[str]:
    """Warn of a list that seems to end each holiday on the day after it, as iCalendar does."""
    lengths = [(event.last - event.first).days + 1 for event in events]
    if len(lengths) < 2 or 1 in lengths or lengths.count(2) * 2 <= len(lengths):
        return []
    message = _(
        "Most of these holidays last two days, because each end date is imported as a holiday "
        "too. If it is the first day after the holiday, move each end date back by one day, or "
        "import the iCalendar file instead."
    )
    return [message]


def _skipped_notes(rows: list[_Row]) -> list[str]:
    message = _("Line %(number)d was skipped: %(text)s")
    notes = [message % {"number": row.number, "text": row.text[:80]} for row in rows[:_MAX_NOTES]]
    if len(rows) > _MAX_NOTES:
        notes.append(_("… and %(count)d more") % {"count": len(rows) - _MAX_NOTES})
    return notes


def _at_line(number: int, problem: str) -> ValueError:
    return ValueError(_("Line %(number)d: %(problem)s") % {"number": number, "problem": problem})


def _not_a_date(text: str) -> ValueError:
    if serial := re.search(r"(?:^|, )([3-6]\d{4})(?:$|, )", text):
        message = _("%s looks like a spreadsheet serial number. Format the column as a date.")
        return ValueError(message % serial[1])
    return ValueError(_("%r is not a date. Write 2027-03-12 or 12 March 2027.") % text[:60])


def _one_per_line() -> str:
    return _("The line has several dates. Put each date or range on its own line.")


def _too_large() -> ValueError:
    message = _("The list has more than %(dates)d dates or %(cells)d cells. Split it.")
    return ValueError(message % {"dates": MAX_DATES, "cells": MAX_CELLS})


def _holiday_flags(
    heading: str, cells: Mapping[int, str], lines: Sequence[int]
) -> dict[int, bool] | None:
    """Return whether each line is a holiday, or None if this is not a yes/no column.

    ``cells`` maps line numbers to the column's text, and omits those of ``lines`` that are too
    short to have the column. Raise ValueError for a value that is neither yes nor no.
    """
    match = _FLAG_HEADING.fullmatch(re.sub(r"[\W_]", "", heading.lower()))
    if match is None:
        return None
    cells = {number: cells.get(number, "") for number in lines}
    flags = {number: _flag(text) for number, text in cells.items()}
    # A plain heading such as "Holiday" without any yes/no value is a column of names.
    if not (match["before"] or match["after"]) and set(flags.values()) <= {None}:
        return None
    is_holiday = bool(match["holiday"])
    # If the column only marks the holidays, an empty cell means no.
    may_be_empty = is_holiday and set(flags.values()) == {True, None}
    for number, text in cells.items():
        if flags[number] is None and (text or not may_be_empty):
            message = _("%(value)r in the column %(column)r is neither yes nor no.")
            raise _at_line(number, message % {"value": text[:60], "column": heading})
    return {number: bool(flag) == is_holiday for number, flag in flags.items()}


def _refuse_unknown_flags(cells: Mapping[int, str], *, is_first: bool) -> None:
    """Raise ValueError for a yes/no column of unknown meaning that says no for some lines.

    Those lines may not be holidays, and must not be imported unnoticed. ``is_first`` says whether
    this is the table's first column, which may just number the rows.
    """
    if is_first and list(cells.values()) == [str(index) for index in range(len(cells))]:
        return  # the column only numbers the rows: 0, 1, ...
    flags = {number: _flag(text) for number, text in cells.items() if text}
    if None not in flags.values() and False in flags.values():
        raise _at_line(
            next(number for number, flag in flags.items() if not flag),
            _(
                "A column has yes/no values whose meaning is unknown. Name it is_holiday or "
                "is_working_day in a header row, or remove it."
            ),
        )


def _flag(text: str) -> bool | None:
    try:
        return _MARKS[text.lower()] if text.lower() in _MARKS else parse_boolean(text)
    except ValueError:
        return None
