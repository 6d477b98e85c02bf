"""Conversion of model values to form values."""

from collections.abc import Mapping
from datetime import time
from typing import Any
from urllib.parse import urlencode

from django import forms

from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.conversion import repeat_controls
from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.widgets import split_seconds
from distcron_app.timetable.repeats import read_repeat

# The name of buttons that fill in other inputs; see button_value().
SET_BUTTON = "_set"


class SpaceSeparatedChoiceField(forms.MultipleChoiceField):
    """Checkboxes whose selected values are stored as one space-separated string."""

    def prepare_value(self, value: Any) -> Any:
        return value.split() if isinstance(value, str) else value

    def clean(self, value: Any) -> str:
        return " ".join(super().clean(value))

    def has_changed(self, initial: Any, data: Any) -> bool:
        return super().has_changed(self.prepare_value(initial or ""), data)


def button_value(columns: Mapping[str, str], layout: Layout | None = None) -> str:
    """Return the ``value`` of a button that fills the form with the model values ``columns``.

    It is a query string of form inputs, or "" if ``layout`` lacks one of the fields.
    """
    layout = layout or Layout()
    if not all(name in layout for name in columns):
        return ""
    values: dict[str, Any] = dict(columns)
    if columns.get("kind") == controls.INTERVAL:
        values["interval_frequency"] = controls.ALWAYS
    elif columns.get("kind") == controls.CRON and (repeat := read_repeat(columns["cron"])):
        values |= layout.fit(repeat_controls(repeat))
    if "plain_also_at" in values:
        values["plain_also_at"] = [f"{at:%H:%M}" for at in values["plain_also_at"]] or ""
    if "interval_seconds" in values:
        amount, unit = split_seconds(values["interval_seconds"])
        values |= {"interval_seconds": amount, "interval_seconds_unit": unit}
    times = {name: f"{at:%H:%M}" for name, at in values.items() if isinstance(at, time)}
    return urlencode(values | times, doseq=True)
