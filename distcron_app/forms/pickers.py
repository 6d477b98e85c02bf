"""A widget and field with separate date and time inputs.

The browser's ``datetime-local`` input is not used, because it discards a date without a time.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django import forms
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.parsing import fields as parsed
from distcron_app.parsing.instants import read_end, read_instant
from distcron_app.timetable.text.phrases import DAY_END

# Matches the only date and time formats that the browser's pickers accept.
_PARTS = re.compile(r"(\d{4}-\d\d-\d\d)?(?:T(\d\d:\d\d(?::\d\d)?))?", re.ASCII)
_ZERO_SECONDS = re.compile(r"(?<=:\d\d):00$")


class _DateAlone(str):
    """A date whose time input was left blank."""

    __slots__ = ()


class _TimeAlone(str):
    """A time whose date input was left blank."""

    __slots__ = ()


class DateTimePicker(forms.DateTimeInput):
    """A date input and a time input, named ``NAME_date`` and ``NAME_time``.

    A value that is posted as ``NAME`` takes precedence over both. ``implied`` is the time that a
    date alone stands for, such as the start of the day; it is displayed as a blank time input. The
    browser asks for seconds only if the value has them.
    """

    template_name = "admin/distcron/widgets/date_time.html"

    def __init__(self, attrs: dict[str, Any] | None = None, *, implied: str = "") -> None:
        super().__init__(attrs=attrs, format="%Y-%m-%dT%H:%M:%S")
        self.implied = implied

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        """Show the two pickers, or one text input if they cannot hold the value (a UTC offset)."""
        context: dict[str, Any] = super().get_context(name, value, attrs)
        if parts := _PARTS.fullmatch(context["widget"]["value"] or ""):
            day, at = parts.groups("")
            context["widget"] |= {"type": "date", "name": f"{name}_date", "value": day}
            shown = "" if at == self.implied else _ZERO_SECONDS.sub("", at)
            context["time"] = {"name": f"{name}_time", "value": shown, "step": "any"}
        return context

    def value_from_datadict(self, data: Mapping[str, Any], files: Any, name: str) -> Any:
        if name in data:
            return data.get(name)
        day, at = data.get(f"{name}_date"), data.get(f"{name}_time")
        if at:
            return f"{day}T{at}" if day else _TimeAlone(f"T{at}")
        return day and _DateAlone(day)

    def value_omitted_from_data(self, data: Mapping[str, Any], files: Any, name: str) -> bool:
        return self.value_from_datadict(data, files, name) is None


class PickedDateTimeField(parsed.DateTimeField):
    """The field for ``DateTimePicker``. A date alone is the start or the end of its day."""

    def to_python(self, value: Any) -> datetime | None:
        require_date(value)
        if not isinstance(value, _DateAlone):
            return super().to_python(value)
        if self.stored and self.widget.format_value(timezone.make_naive(self.stored)) == (
            f"{value}T{self.widget.implied}"
        ):
            return self.stored
        zone = timezone.get_current_timezone()
        read = read_end if self.widget.implied == DAY_END else read_instant
        try:
            at = read(value, zone).replace(microsecond=0)
        except ValueError as error:
            raise forms.ValidationError(str(error), code="unreadable") from error
        return at.astimezone(zone)


def time_alone(value: object) -> str:
    """Return the time of a ``DateTimePicker`` that has no date, or ""."""
    return value.removeprefix("T") if isinstance(value, _TimeAlone) else ""


def require_date(value: object) -> None:
    """Raise ValidationError if a ``DateTimePicker`` has only a time."""
    if isinstance(value, _TimeAlone):
        raise forms.ValidationError(_("Enter a date, or clear the time."), code="incomplete")
