"""Times of day and date-times, optionally followed by an offset or a time zone."""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo

from django.utils.translation import gettext as _

from distcron_app.parsing.dates import split_date
from distcron_app.parsing.text import clean_value
from distcron_app.timetable.zones import parse_offset, parse_zone, zone

_FLAGS = re.ASCII | re.IGNORECASE
_TIME = re.compile(
    r"(?P<prefix>t|(?:at|pukul|pkl\.?|jam) )?"
    r"(?P<hour>\d\d|\d(?!\d))"
    r"(?:(?P<separator>[:.]?)(?P<minute>\d\d)"
    r"(?:(?P=separator)(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?)?"
    r"(?: ?(?P<period>[ap]\.?m\.?|pagi|siang|sore|malam)(?![a-z]))?"
    r"(?: ?(?P<zone>[+-]\d[\d:]*|\(?[a-z].*))?",
    _FLAGS,
)
_NAMED_TIMES = {"noon": "12:00", "midnight": "00:00", "tengah hari": "12:00"}
# The hours of the 24-hour clock that each word can describe.
_PERIODS = {
    "am": range(12),
    "pm": range(12, 24),
    "pagi": range(12),
    "siang": range(10, 16),
    "sore": range(14, 20),
    "malam": range(18, 24),
}
# What may separate a date from its time. A bare hyphen counts only if the time has seconds, because
# "-05:00" after a date could be an offset.
_BEFORE_TIME = re.compile(r", ?| - |[ _t@]|[/:](?=\d\d:)|-(?=\d\d:\d\d:)", _FLAGS)
# ISO 8601 times without colons, except those that could be an amount, a year or a month.
_BASIC_TIME = re.compile(
    r"0\d|(?!20(?!00))\d{4}(?:\d\d)?|(?:\d\d){1,3}(?:z|\+[\d:]+|-\d\d:?[03]0)", _FLAGS
)
_WESTERNMOST_OFFSET = timedelta(hours=-12)
_END_OF_DAY = re.compile(r"^24(?=[:.]00(?:[:.]00)?(?![\d:.]))")


def parse_time(value: object) -> time:
    """Return a time of day without a zone. Raise ValueError.

    >>> parse_time("18.30") == parse_time("6:30 pm") == time(18, 30)
    True
    """
    text = clean_value(value)
    found = match_time(text)
    if found is None:
        raise ValueError(_("%r is not a time of day. Write 18:30.") % text)
    if found.tzinfo is not None:
        message = _("%r includes a time zone. Write only the time, and set the zone separately.")
        raise ValueError(message % text)
    return found


def parse_datetime(value: object) -> datetime:
    """Return a date and time, naive unless it names an offset or a zone. Raise ValueError.

    A date alone means midnight at the start of that day.
    """
    if isinstance(value, datetime):
        return value
    text = clean_value(value)
    found = split_date(text)
    parsed = _combine(*found) if found else None
    if parsed is None:
        message = _("%r: not a date or time. Write 2027-03-12T06:00 or 2027-03-12T06:00Z.")
        raise ValueError(message % text)
    return parsed


def parse_instant(value: object, default_zone: tzinfo) -> datetime:
    """Return a date and time in UTC; without an offset it is read in ``default_zone``.

    A time that daylight saving repeats means its first occurrence. Raise ValueError for
    invalid input and for a time that daylight saving skips, except the start of a day.
    """
    parsed = parse_datetime(value)
    instant = to_utc(parsed, default_zone)
    local = instant.astimezone(parsed.tzinfo or default_zone)
    if parsed.time() not in (local.time(), time.min) or local.date() != parsed.date():
        message = _(
            "%(text)r: does not exist in %(zone)s because of DST. Choose another time, or "
            "add an offset: 2027-03-12T06:00Z."
        )
        raise ValueError(message % {"text": str(value), "zone": local.tzinfo})
    return instant


def to_utc(value: datetime, default_zone: tzinfo) -> datetime:
    """Convert to UTC, reading a naive value in ``default_zone``. Raise ValueError on overflow."""
    try:
        return value.replace(tzinfo=value.tzinfo or default_zone).astimezone(UTC)
    except OverflowError:
        raise ValueError(_("%r is out of range. Check the year.") % value.isoformat()) from None


def match_time(text: str, *, after_date: bool = False) -> time | None:
    """Parse ``text`` as a time of day, or return None. Raise ValueError for a bad zone.

    Bare digits that could be a year or an amount are accepted only if ``after_date`` is true.
    """
    match = _TIME.fullmatch(_NAMED_TIMES.get(text.lower(), text))
    if match is None or not (after_date or _is_clearly_a_time(match)):
        return None
    hour = _hour(int(match["hour"]), match["period"])
    minute, second = int(match["minute"] or 0), int(match["second"] or 0)
    if hour is None or minute > 59 or second > 59:
        return None
    microsecond = int((match["fraction"] or "").ljust(6, "0")[:6])
    return time(hour, minute, second, microsecond, _zone(match["zone"]) if match["zone"] else None)


def _is_clearly_a_time(match: re.Match[str]) -> bool:
    if match["separator"] or match["period"] or match["prefix"]:
        return True
    return _BASIC_TIME.fullmatch(match[0]) is not None


def _hour(hour: int, period: str | None) -> int | None:
    if not period:
        return hour if hour < 24 else None
    allowed = _PERIODS[period.lower().replace(".", "")]
    candidates = (hour % 12, hour % 12 + 12) if 1 <= hour <= 12 else (hour,)
    return next((candidate for candidate in candidates if candidate in allowed), None)


def _zone(text: str) -> tzinfo:
    offset = parse_offset(text.strip("()"))
    if offset is None:
        return zone(parse_zone(text.strip("()")))
    # Reject an offset that no zone has. It is probably the end of a time range such as
    # "09:00-17:00", which has the same shape.
    if offset < _WESTERNMOST_OFFSET:
        raise ValueError(_("%r is not a UTC offset. Write one time, not a range.") % text)
    return timezone(offset)


def _combine(day: date, rest: str) -> datetime | None:
    if not rest:
        return datetime.combine(day, time.min)
    separator = _BEFORE_TIME.match(rest)
    if separator is None:
        return None
    text, extra_days = _END_OF_DAY.subn("00", rest[separator.end() :])
    found = match_time(text, after_date=True)
    if found is None or (extra_days and day == date.max):
        return None
    return datetime.combine(day + timedelta(days=extra_days), found)
