"""Job arguments typed as text, in a form or with ``--arg``."""

from __future__ import annotations

from collections.abc import Callable
from datetime import tzinfo

from django.utils.duration import duration_iso_string

from distcron_app.parsing.dates import parse_date
from distcron_app.parsing.datetimes import parse_datetime, parse_instant, parse_time
from distcron_app.parsing.durations import parse_duration
from distcron_app.parsing.numbers import parse_boolean, parse_integer, parse_number


def parse_argument(kind: str, text: str, default_zone: tzinfo) -> object | None:
    """Return the JSON value for a parameter of ``kind``, or None if no parser reads the text.

    Arguments are stored and displayed as JSON, so a point is always a decimal point.
    """
    parsers: dict[str, Callable[[], object]] = {
        "bool": lambda: parse_boolean(text),
        "int": lambda: parse_integer(text),
        "float": lambda: float(parse_number(text, point_is_decimal=True)),
        "Decimal": lambda: str(parse_number(text, point_is_decimal=True)),
        "date": lambda: parse_date(text).isoformat(),
        "datetime": lambda: _with_offset(text, default_zone),
        "time": lambda: parse_time(text).isoformat(),
        "timedelta": lambda: duration_iso_string(parse_duration(text, point_is_decimal=True)),
    }
    try:
        return parsers[kind]() if kind in parsers else None
    except ValueError:
        return None


def _with_offset(text: str, default_zone: tzinfo) -> str:
    place = parse_datetime(text).tzinfo or default_zone
    return parse_instant(text, default_zone).astimezone(place).isoformat()
