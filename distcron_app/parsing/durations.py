"""Durations such as ``90``, ``1h30m``, ``1,5 jam``, ``01:30:00`` and ``PT90M``."""

import re
from datetime import timedelta
from decimal import Decimal

from django.utils import dateparse
from django.utils.translation import get_language
from django.utils.translation import gettext as _

from distcron_app.parsing.numbers import parse_number
from distcron_app.parsing.text import clean_value

_UNITS = {
    name: Decimal(seconds)
    for seconds, names in (
        ("0.001", "ms millisecond milliseconds milidetik"),
        ("1", "s sec secs second seconds dtk detik"),
        ("60", "m min mins minute minutes mnt menit"),
        ("3600", "h hr hrs hour hours j jam"),
        ("86400", "d day days hari"),
        ("604800", "w wk week weeks minggu pekan"),
    )
    for name in names.split()
}
_VARIABLE_UNITS = frozenset({"mo", "month", "months", "bulan", "y", "year", "years", "tahun"})
_PREFIX = re.compile(r"^(?:\+ ?|(?:every|setiap|tiap) )")
_PART = re.compile(r"([0-9.,]*[0-9]) ?([a-z]+)(?:,? (?:and |dan )?)?")
_NUMBER = re.compile(r"[0-9.,_' ]+(?:e[+-]?[0-9]+)?")
_CLOCK = re.compile(r"([0-9]+):([0-5][0-9])(?::([0-5][0-9]))?")
_ISO = re.compile(r"pt?[0-9][0-9.,tdhmsw]*")
_MAX_YEARS = 1000


def parse_duration(value: object, *, unit: int = 1, point_is_decimal: bool = False) -> timedelta:
    """Return a duration of zero or more. Raise ValueError.

    A bare number counts in ``unit`` seconds. See ``parse_number`` for ``point_is_decimal``.

    >>> parse_duration("1 jam 30 menit") == parse_duration("1.5", unit=3600)
    True
    """
    if isinstance(value, timedelta):
        value, unit = value.total_seconds(), 1
    text = _PREFIX.sub("", clean_value(value).lower())
    if text.startswith("-"):
        raise ValueError(_("%r is negative. Write a duration without a minus sign.") % text)
    point_is_decimal = point_is_decimal or not isinstance(value, str)
    if _NUMBER.fullmatch(text):
        seconds = parse_number(text, point_is_decimal=point_is_decimal) * unit
    elif clock := _CLOCK.fullmatch(text):
        seconds = _clock_seconds(clock)
    elif _ISO.fullmatch(text):
        seconds = _iso_seconds(text)
    else:
        seconds = _sum_parts(text, point_is_decimal=point_is_decimal)
    if seconds > _MAX_YEARS * 365 * _UNITS["d"]:
        message = _("%(text)r is longer than %(years)d years.")
        raise ValueError(message % {"text": text, "years": _MAX_YEARS})
    return timedelta(microseconds=round(seconds * 1_000_000))


def parse_seconds(value: object, *, unit: int = 1) -> int:
    """Return a duration in whole seconds. Raise ValueError; a fraction is never rounded."""
    seconds, rest = divmod(parse_duration(value, unit=unit), timedelta(seconds=1))
    if rest:
        raise ValueError(_("%r is not a whole number of seconds.") % str(value).strip())
    return seconds


def has_duration_unit(text: str) -> bool:
    """Return whether cleaned text starts like a duration, as opposed to a date or a time."""
    text = text.lower().lstrip("+- ")
    part = _PART.match(text)
    return bool(_ISO.fullmatch(text) or (part and part[2] in _UNITS.keys() | _VARIABLE_UNITS))


def _clock_seconds(clock: re.Match[str]) -> Decimal:
    first, second = int(clock[1]), int(clock[2])
    if clock[3] is None:
        raise _ambiguous(clock[0], f"{first}h{second}m", f"{first}m{second}s")
    return Decimal(first * 3600 + second * 60 + int(clock[3]))


def _iso_seconds(text: str) -> Decimal:
    try:
        duration = dateparse.parse_duration(text.upper())
    except OverflowError, ValueError:
        duration = None
    if duration is None:
        raise _invalid(text)
    return Decimal(str(duration.total_seconds()))


def _sum_parts(text: str, *, point_is_decimal: bool) -> Decimal:
    parts = _PART.findall(text)
    if not parts or _PART.sub("", text):
        raise _invalid(text)
    total = Decimal(0)
    previous = Decimal("Infinity")
    for amount, name in parts:
        if name in _VARIABLE_UNITS:
            message = _("%r has no fixed length. Write it in days, such as 30d.")
            raise ValueError(message % text)
        # In Indonesian, "hr" is also short for "hari" (day).
        if name == "hr" and (get_language() or "").startswith("id"):
            raise _ambiguous(text, f"{amount} hari", f"{amount} jam")
        # Require the units to go from large to small. In "5m 30d", for example, the writer cannot
        # have meant minutes and days.
        if name not in _UNITS or _UNITS[name] >= previous:
            raise _invalid(text)
        previous = _UNITS[name]
        total += parse_number(amount, point_is_decimal=point_is_decimal) * previous
    return total


def _ambiguous(text: str, first: str, second: str) -> ValueError:
    message = _("%(text)r is ambiguous. Write %(first)s or %(second)s.")
    return ValueError(message % {"text": text, "first": first, "second": second})


def _invalid(text: str) -> ValueError:
    return ValueError(_("%r is not a duration. Write 90s, 15m, 1h30m or 2 days.") % text)
