"""Format and parse dates and times for the command line."""

from datetime import UTC, datetime, tzinfo

from django.utils.translation import gettext as _

from distcron_app.models.zones import zone_or_default
from distcron_app.parsing.datetimes import parse_datetime, to_utc
from distcron_app.parsing.instants import read_relative, read_until
from distcron_app.text.formatting import format_approximate
from distcron_app.timetable.text.phrases import format_day

_MINUTE, _HOUR, _DAY = 60, 3_600, 86_400


def local(at: datetime, zone_name: str) -> datetime:
    """Convert ``at`` to the named time zone; see ``zone_for_times()`` for the fallbacks."""
    return at.astimezone(zone_for_times(zone_name))


def format_datetime(at: datetime, zone_name: str) -> str:
    """Format a time in full, e.g. ``Sat 13 Mar 2027 02:30 EST``."""
    local_at = local(at, zone_name)
    return f"{format_day(local_at.date(), 'D d M Y')} {_clock_time(local_at)}"


def format_short_datetime(at: datetime, zone_name: str, now: datetime) -> str:
    """Format a time, omitting today's date and the current year."""
    local_at, local_now = local(at, zone_name), local(now, zone_name)
    if local_at.date() == local_now.date():
        return _clock_time(local_at)
    pattern = "D d M" if local_at.year == local_now.year else "D d M Y"
    return f"{format_day(local_at.date(), pattern)} {_clock_time(local_at)}"


def format_log_time(at: datetime, zone_name: str) -> str:
    """Format a time at a fixed width, e.g. ``13 Mar 02:30:05 WIB``."""
    local_at = local(at, zone_name)
    return f"{format_day(local_at.date(), 'd M')} {local_at:%H:%M:%S %Z}"


def format_utc_time(at: datetime, zone_name: str) -> str:
    """Format a time in UTC, with the weekday if the local date differs.

    Return "" if the named zone is UTC itself.
    """
    local_at, utc = local(at, zone_name), at.astimezone(UTC)
    if local_at.tzname() == "UTC":
        return ""
    if local_at.date() == utc.date():
        return _clock_time(utc)
    return f"{format_day(utc.date(), 'D')} {_clock_time(utc)}"


def format_age(at: datetime, now: datetime) -> str:
    """Format an age in its largest unit, e.g. ``4 h ago``."""
    seconds = (now - at).total_seconds()
    largest = next((unit for unit in (_DAY, _HOUR, _MINUTE) if seconds >= unit), 1)
    return _("%s ago") % format_approximate(seconds // largest * largest)


def format_countdown(seconds: float) -> str:
    """Format a duration as a countdown.

    >>> format_countdown(9), format_countdown(3_725)
    ('0:09', '1:02:05')
    """
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes}:{rest:02}"
    return f"{minutes // 60}:{minutes % 60:02}:{rest:02}"


def parse_from(text: str, zone_name: str) -> datetime:
    """Parse a date or datetime, in the given time zone unless it has an offset.

    A date means the start of that day. Raise ValueError for invalid text.
    """
    return to_utc(parse_datetime(text), zone_for_times(zone_name))


def parse_until(text: str, zone_name: str, now: datetime) -> datetime:
    """Parse ``+2h``, ``18:00`` (the next one) or a datetime. Raise ValueError if invalid."""
    parsed = read_until(text, zone_for_times(zone_name), now=now)
    return parsed or parse_from(text, zone_name)


def parse_since(text: str, zone_name: str, now: datetime) -> datetime:
    """Parse ``1h``, ``08:00`` (the latest one) or a datetime. Raise ValueError if invalid."""
    parsed = read_relative(text, zone_for_times(zone_name), now=now, direction=-1)
    return parsed or parse_from(text, zone_name)


def _clock_time(local_at: datetime) -> str:
    pattern = "%H:%M:%S" if local_at.second else "%H:%M"
    return f"{local_at.strftime(pattern)} {local_at.tzname()}"


def zone_for_times(name: str) -> tzinfo:
    """Return the named zone, the project's if it is unknown, or UTC if the name is empty."""
    return zone_or_default(name) if name else UTC
