"""Parse the times given to filters and actions: absolute, relative, or the end of a range."""

from datetime import UTC, datetime, time, timedelta, tzinfo

from django.utils.translation import gettext as _

from distcron_app.parsing.dates import split_date
from distcron_app.parsing.datetimes import match_time, parse_datetime, parse_instant
from distcron_app.parsing.durations import has_duration_unit, parse_duration
from distcron_app.parsing.text import MAX_VALUE_LENGTH, clean_value

FIRST_YEAR, LAST_YEAR = 1970, 2199  # any other year is a typing error
MAX_DATETIME_LENGTH = MAX_VALUE_LENGTH
_JUST_PASSED = timedelta(minutes=15)


def read_datetime(text: str) -> datetime:
    """Return a date and time in a plausible year, naive without an offset. Raise ValueError."""
    when = parse_datetime(text)
    if not FIRST_YEAR <= when.year <= LAST_YEAR:
        message = _("%(text)r: year must be from %(first)d to %(last)d.")
        raise ValueError(message % {"text": text, "first": FIRST_YEAR, "last": LAST_YEAR})
    return when


def read_instant(text: str, default_zone: tzinfo) -> datetime:
    """Parse a date and time into UTC. Raise ValueError, also for an implausible year."""
    read_datetime(text)
    return parse_instant(text, default_zone)


def read_end(text: str, default_zone: tzinfo) -> datetime:
    """Return the inclusive end of a range; a date alone includes that whole day."""
    day = read_datetime(text).date()
    if split_date(clean_value(text)) != (day, ""):
        return parse_instant(text, default_zone)
    midnight = datetime.combine(day + timedelta(days=1), time.min, default_zone)
    return midnight.astimezone(UTC) - timedelta(microseconds=1)


def end_before_day(value: object, zone: tzinfo) -> datetime | None:
    """Return the microsecond before a day starts, if ``value`` is a date without a time.

    Return None for any other valid time or duration. This is for the end of a pause, which is
    inclusive: a pause that ended at midnight would skip that day's first run.
    """
    text = clean_value(value)
    found = None if _is_dotted_time(text) else split_date(text)
    if found is None or found[1]:
        return None
    return parse_instant(text, zone) - timedelta(microseconds=1)


def read_relative(
    text: str, default_zone: tzinfo, *, now: datetime, direction: int
) -> datetime | None:
    """Return the time that a duration or a time of day means, or None if the text has a date.

    ``direction`` is 1 to look ahead of ``now`` and -1 to look back. Raise ValueError.
    """
    text = clean_value(text)
    if has_duration_unit(text):
        return now + direction * parse_duration(text)
    if not _is_dotted_time(text) and split_date(text):
        return None
    of_day = match_time(text)
    if of_day is None:
        message = _("%r: not a date or time. Write 2h, 18:00 or 2027-03-12T06:00.")
        raise ValueError(message % text)
    place = of_day.tzinfo or default_zone
    today = now.astimezone(place).date()
    at = datetime.combine(today, of_day, place).astimezone(UTC)
    if (at > now) == (direction > 0):
        return at
    return datetime.combine(today + timedelta(days=direction), of_day, place).astimezone(UTC)


def read_until(text: str, default_zone: tzinfo, *, now: datetime) -> datetime | None:
    """Return an end like ``read_relative()``. Refuse a time of day that has only just passed.

    Whoever typed it probably meant today, and not a pause of nearly 24 hours.
    """
    at = read_relative(text, default_zone, now=now, direction=1)
    last = read_relative(text, default_zone, now=now, direction=-1)
    if last and now - last < _JUST_PASSED and not has_duration_unit(clean_value(text)):
        raise ValueError(
            _("%r has just passed. Enter a later time, or add tomorrow's date.") % text
        )
    return at


def _is_dotted_time(text: str) -> bool:
    # "18.30.00" has the shape of a date, but is a time. Require ".00" at the end, because text such
    # as "01.03.27" could be either.
    return text.count(".") == 2 and text.endswith(".00") and len(text) <= 8
