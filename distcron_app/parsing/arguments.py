"""Job arguments typed as text, in a form or with ``--arg``."""

from collections.abc import Callable
from datetime import tzinfo

from django.utils.duration import duration_iso_string
from django.utils.formats import get_format

from distcron_app.parsing.dates import parse_date
from distcron_app.parsing.datetimes import parse_datetime, parse_instant, parse_time
from distcron_app.parsing.durations import parse_duration
from distcron_app.parsing.numbers import AmbiguousNumber, parse_boolean, parse_integer, parse_number
from distcron_app.text.language import site_language


def parse_argument(kind: str, text: str, default_zone: tzinfo) -> object | None:
    """Convert typed text to the JSON value for a job parameter, or return None if it fails.

    ``kind`` is the name of the parameter's type, such as "int" or "date". Arguments are stored and
    displayed as JSON, so a point is always a decimal point.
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


def ambiguity(kind: str, text: str) -> str:
    """Return an error message if a number that was typed in a form is ambiguous, or "".

    In a language with a decimal comma, the point of ``1.500`` may separate thousands.
    """
    is_number = kind in ("int", "float", "Decimal") or (kind == "json" and "," not in text)
    if is_number or kind == "timedelta":
        parse = parse_number if is_number else parse_duration
        try:
            parse(text, point_is_decimal=get_format("DECIMAL_SEPARATOR", site_language()) == ".")
        except ValueError as error:
            return str(error) if isinstance(error, AmbiguousNumber) else ""
    return ""


def _with_offset(text: str, default_zone: tzinfo) -> str:
    place = parse_datetime(text).tzinfo or default_zone
    return parse_instant(text, default_zone).astimezone(place).isoformat()
