"""Dates in ISO 8601, with an English or Indonesian month name, or as three numbers."""

import re
from datetime import date, datetime, time
from typing import Literal

from django.utils.translation import gettext as _

from distcron_app.parsing.text import clean_value

type DateOrder = Literal["dmy", "mdy"]


def _numbered(*groups: str) -> dict[str, int]:
    return {name: number for number, names in enumerate(groups, 1) for name in names.split()}


MONTH_NAMES = _numbered(
    "january januari jan",
    "february februari pebruari feb",
    "march maret mar",
    "april apr",
    "may mei",
    "june juni jun",
    "july juli jul",
    "august agustus aug agu ags agt agust",
    "september sept sep",
    "october oktober oct okt",
    "november nopember nov nop",
    "december desember dec des",
)
WEEKDAY_NAMES = _numbered(
    "monday mon senin sen",
    "tuesday tues tue selasa sel",
    "wednesday wed rabu rab",
    "thursday thurs thu kamis kam",
    "friday fri jumat jum'at jum",
    "saturday sat sabtu sab",
    "sunday sun minggu min ahad",
)
_FLAGS = re.ASCII | re.IGNORECASE
_WEEKDAY = re.compile(rf"({'|'.join(WEEKDAY_NAMES)})\.?(?:, ?| )", _FLAGS)
_MONTH = rf"(?P<month>{'|'.join(MONTH_NAMES)})\.?"
_DAY = r"(?P<day>\d\d?)(?:st|nd|rd|th|\.)?"
_UNAMBIGUOUS = tuple(
    re.compile(pattern + r"(?!\d)", _FLAGS)
    for pattern in (
        r"(?P<year>\d{4})([-/.])(?P<month>\d\d?)\2(?P<day>\d\d?)",
        r"(?P<year>(?:19|2[01])\d\d)(?P<month>\d\d)(?P<day>\d\d)",
        rf"{_DAY}[-/ ]?{_MONTH},?[-/ ]?(?P<year>\d{{4}})",
        rf"{_DAY}-{_MONTH}-(?P<year>\d\d)",  # Excel's default for a date with a month name
        rf"{_MONTH} {_DAY}(?:, ?| )(?P<year>\d{{4}})",
        rf"(?P<year>\d{{4}})[- ]{_MONTH}[- ]{_DAY}",
    )
)
_ISO_WEEK = re.compile(r"(\d{4})-?W(\d\d)(?:-?(\d))?(?!\d)", _FLAGS)
_YEAR_LAST = re.compile(r"(\d\d?)([-/.])(\d\d?)\2(\d{4}|\d\d)(?!\d)", _FLAGS)
# A time of midnight, which spreadsheets and databases append to a date.
MIDNIGHT = re.compile(r"[ T](?:0?0[:.]00(?:[:.]00(?:\.0+)?)?Z?|12:00(?::00)? AM)", _FLAGS)


class AmbiguousDate(ValueError):
    """A date of three numbers cannot be read without knowing their order."""


def parse_date(value: object, *, order: DateOrder | None = None) -> date:
    """Return a date. Raise ValueError, or AmbiguousDate for ``01/02/2027`` without ``order``.

    >>> parse_date("Selasa, 17 Agustus 2027") == parse_date("17/08/2027")
    True
    """
    if isinstance(value, datetime) and value.time() == time.min:
        return value.date()
    text = clean_value(value)
    found = split_date(text, order=order)
    if found is None or (found[1] and not MIDNIGHT.fullmatch(found[1])):
        raise ValueError(_("%r is not a date. Write 2027-03-12 or 12 March 2027.") % text)
    return found[0]


def split_date(text: str, *, order: DateOrder | None = None) -> tuple[date, str] | None:
    """Split the date off the start of ``text``, and return it with the rest, or None.

    ``text`` must be trimmed and single-spaced. Raise ValueError if the date is ambiguous, does not
    exist or contradicts its weekday.
    """
    weekday = _WEEKDAY.match(text)
    found = _match_date(text[weekday.end() :] if weekday else text, order)
    if found and weekday and found[0].isoweekday() != WEEKDAY_NAMES[weekday[1].lower()]:
        message = _("%(date)s is not a %(weekday)s. Correct the date or remove the weekday.")
        raise ValueError(message % {"date": found[0].isoformat(), "weekday": weekday[1]})
    return found


def implied_order(text: str) -> set[DateOrder]:
    """Return the day/month orders that the dates in a text prove.

    For example, ``17/08/2027`` proves "dmy".
    """
    return {
        "dmy" if int(first) > 12 else "mdy"
        for first, _separator, second, year in _YEAR_LAST.findall(text)
        if len(year) == 4 and (int(first) > 12) != (int(second) > 12)
    }


def _match_date(text: str, order: DateOrder | None) -> tuple[date, str] | None:
    for pattern in _UNAMBIGUOUS:
        if match := pattern.match(text):
            month = MONTH_NAMES.get(match["month"].lower()) or int(match["month"])
            return _build(match[0], match["year"], month, int(match["day"])), text[match.end() :]
    if match := _YEAR_LAST.match(text):
        return _year_last(match, order), text[match.end() :]
    if match := _ISO_WEEK.match(text):
        try:
            return date.fromisoformat(match[0].upper()), text[match.end() :]
        except ValueError:
            raise _nonexistent(match[0]) from None
    return None


def _year_last(match: re.Match[str], order: DateOrder | None) -> date:
    text, first, second, year = match[0], int(match[1]), int(match[3]), match[4]
    if order is None and len(year) == 2:
        message = _("%r has a two-digit year. Write the date as year-month-day: 2027-03-12.")
        raise AmbiguousDate(message % text)
    if order is None and first != second and max(first, second) <= 12:
        raise AmbiguousDate(
            _("%(text)r is ambiguous. Write %(first)s or %(second)s.")
            % {
                "text": text,
                "first": _build(text, year, second, first),
                "second": _build(text, year, first, second),
            }
        )
    if order == "mdy" or (order is None and second > 12):
        return _build(text, year, first, second)
    return _build(text, year, second, first)


def _build(text: str, year: str, month: int, day: int) -> date:
    # Expand a two-digit year as POSIX does: 69 to 99 are in the 1900s, and the rest in the 2000s.
    century = 0 if len(year) == 4 else 1900 if int(year) >= 69 else 2000
    try:
        return date(century + int(year), month, day)
    except ValueError:
        raise _nonexistent(text) from None


def _nonexistent(text: str) -> ValueError:
    return ValueError(_("The date %r does not exist. Check the day and the month.") % text)
