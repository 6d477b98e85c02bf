"""Django form fields that read their input with the shared parsers."""

from collections.abc import Callable
from datetime import date, datetime, time
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.forms.utils import from_current_timezone
from django.utils import timezone

from distcron_app.parsing.dates import parse_date
from distcron_app.parsing.datetimes import parse_datetime, parse_instant, parse_time, to_utc
from distcron_app.parsing.durations import parse_seconds
from distcron_app.parsing.numbers import parse_integer
from distcron_app.timetable.zones import parse_zone


class IntegerField(forms.IntegerField):
    """A whole number. Django's own field would read ``2.000`` as 2."""

    def to_python(self, value: Any) -> int | None:
        return _parsed(parse_integer, value)


class SecondsField(forms.IntegerField):
    """Whole seconds, typed as a number or as a duration such as ``5m``."""

    widget = forms.TextInput

    def to_python(self, value: Any) -> int | None:
        return _parsed(parse_seconds, value)


class DateField(forms.DateField):
    """A date, read the same way in every language."""

    def to_python(self, value: Any) -> date | None:
        return _parsed(parse_date, value)


class TimeField(forms.TimeField):
    """A time of day."""

    def to_python(self, value: Any) -> time | None:
        return _parsed(parse_time, value)


class DateTimeField(forms.DateTimeField):
    """A date and time; without an offset it is in the current time zone."""

    # The value that is stored in the database, if any. The input shows it without microseconds or
    # offset, so to_python() returns this exact value if the user has left the text unchanged.
    stored: datetime | None = None

    def to_python(self, value: Any) -> datetime | None:
        shown = self.stored and timezone.make_naive(self.stored).replace(microsecond=0)
        if shown and _parsed(parse_datetime, value) == shown:
            return self.stored
        return _parsed(_in_current_zone, value)


class ZoneField(forms.CharField):
    """A time zone, cleaned to its IANA name."""

    def to_python(self, value: Any) -> str:
        return _parsed(parse_zone, value) or ""


def _in_current_zone(value: object) -> datetime:
    parsed, current = parse_datetime(value), timezone.get_current_timezone()
    if parsed.tzinfo is not None:
        return parse_instant(value, current)
    # Call to_utc() only for its error, to refuse a year that would overflow in the database.
    to_utc(parsed, current)
    return from_current_timezone(parsed)


def _parsed[T](parse: Callable[[object], T], value: object) -> T | None:
    if value is None or (isinstance(value, str) and not value.strip()):
        return None
    try:
        return parse(value)
    except ValueError as error:
        raise ValidationError(str(error), code="unreadable") from error
