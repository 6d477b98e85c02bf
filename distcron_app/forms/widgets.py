"""Widgets for the admin forms. All of them work without JavaScript."""

import functools
from collections.abc import Callable, Container, Mapping
from datetime import datetime
from typing import Any

from django import forms
from django.utils.functional import Promise
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.text import capfirst, format_lazy
from django.utils.translation import get_language, ngettext
from django.utils.translation import gettext_lazy as _

from distcron_app.clock import utc_now
from distcron_app.errors import TimetableError
from distcron_app.forms.help_texts import MISSING_JOB_HELP
from distcron_app.parsing.durations import parse_seconds
from distcron_app.parsing.fields import SecondsField
from distcron_app.text.language import WEEKDAYS_ABBR
from distcron_app.timetable.text.phrases import describe_zone
from distcron_app.timetable.zones import parse_zone, zone, zone_names

_UNITS = ((1, _("seconds")), (60, _("minutes")), (3600, _("hours")))
# An amount with more digits is not converted to a number here, but left for the field to reject.
_MAX_DIGITS = 12


class ZoneInput(forms.TextInput):
    """A text input that suggests time zones and shows the current time in the selected one."""

    template_name = "admin/distcron/widgets/zone.html"

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        context = super().get_context(name, value, {**(attrs or {}), "list": f"{name}-zones"})
        now = utc_now().replace(second=0, microsecond=0)
        return {**context, "clock": zone_clock_text(value), "zones": _zones(get_language(), now)}


class DayInput(forms.DateInput):
    """The browser's date picker, with a caption because it cannot show a placeholder.

    The caption is visible only on narrow screens, where inline tables have no header.
    """

    input_type = "date"

    def __init__(self, attrs: dict[str, Any] | None = None) -> None:
        super().__init__(attrs=attrs, format="%Y-%m-%d")

    def render(self, *args: Any, **options: Any) -> SafeString:
        html = super().render(*args, **options)
        label = self.attrs.get("placeholder")
        if not label:
            return html
        text = '<span class="distcron-above" aria-hidden="true">{}</span>{}'
        return format_html(text, capfirst(label), html)


class TimeOfDayInput(forms.TimeInput):
    """The browser's time picker, which uses the same format in every language."""

    input_type = "time"

    def __init__(self, attrs: dict[str, Any] | None = None) -> None:
        super().__init__(attrs=attrs, format="%H:%M")


class TimesInput(TimeOfDayInput):
    """Any number of time pickers with one name, followed by a blank one."""

    template_name = "admin/distcron/widgets/times.html"

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        # An initial value from the URL is a comma-separated string.
        values = value.split(",") if isinstance(value, str) else value
        times = [*map(self.format_value, filter(None, values or ())), ""]
        return super().get_context(name, None, attrs) | {"times": times}

    def value_from_datadict(self, data: Any, files: Any, name: str) -> list[str]:
        return list(
            filter(None, forms.SelectMultiple().value_from_datadict(data, files, name) or ())
        )

    def id_for_label(self, id_: str) -> str:
        return ""


class _InvalidAmount(str):
    """The text of an amount that ``SecondsInput`` could not convert to seconds.

    It carries the error (``problem``) for ``IntervalField`` to raise, and the selected ``unit``, so
    that the form can be shown again as it was entered.
    """

    __slots__ = ("problem", "unit")
    problem: str
    unit: int


class IntervalField(SecondsField):
    """The field for ``SecondsInput``.

    If the widget could not convert the amount and unit, report that error instead of reading the
    amount as seconds.
    """

    def to_python(self, value: Any) -> int | None:
        if isinstance(value, _InvalidAmount):
            raise forms.ValidationError(value.problem, code="unreadable")
        return super().to_python(value)


class SecondsInput(forms.TextInput):
    """A number of seconds, entered as an amount and a unit. The unit defaults to seconds."""

    template_name = "admin/distcron/widgets/seconds.html"

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        amount, unit = split_seconds(value)
        context = super().get_context(name, amount, attrs)
        return {**context, "unit_name": f"{name}_unit", "unit": unit, "units": _UNITS}

    def value_from_datadict(self, data: Mapping[str, Any], files: Any, name: str) -> Any:
        amount, unit = data.get(name), data.get(f"{name}_unit")
        if not unit or not str(amount or "").strip():
            return amount
        invalid = _InvalidAmount(amount)
        if not _is_amount(unit):
            invalid.unit, invalid.problem = 60, str(_("Select a unit."))
            return invalid
        try:
            return str(parse_seconds(amount, unit=int(unit)))
        except ValueError as error:
            invalid.unit, invalid.problem = int(unit), str(error)
            return invalid


class CountInput(forms.NumberInput):
    """A number of days, weeks or months. The style sheet shows the unit of the selected choice."""

    template_name = "admin/distcron/widgets/count.html"


class _Choices(forms.widgets.ChoiceWidget):
    """A group of radio buttons or checkboxes.

    ``label`` names the group for screen readers, and ``help_texts`` describes individual values.
    """

    template_name = "admin/distcron/widgets/choices.html"
    style = "dc-pills"

    def __init__(
        self, *, label: str | Promise, help_texts: Mapping[str, str | Promise] | None = None
    ) -> None:
        super().__init__()
        self.label = label
        self.help_texts = help_texts or {}

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        context = super().get_context(name, value, attrs)
        return {**context, "label": self.label, "style": self.style}

    def create_option(self, name: str, value: Any, *args: Any, **options: Any) -> dict[str, Any]:
        option = super().create_option(name, value, *args, **options)
        return {**option, "help_text": self.help_texts.get(str(value), "")}


class PillSelect(_Choices, forms.RadioSelect):
    """Radio buttons in a row."""


class KindSelect(PillSelect):
    """Radio buttons in a row. Those in ``unlisted`` appear only if they are selected."""

    def __init__(self, *, label: str | Promise, unlisted: Container[str]) -> None:
        super().__init__(label=label)
        self.unlisted = unlisted

    def optgroups(self, *args: Any, **options: Any) -> list[Any]:
        return [
            (name, [option], index)
            for name, (option,), index in super().optgroups(*args, **options)
            if option["selected"] or option["value"] not in self.unlisted
        ]


class PillSelectMultiple(_Choices, forms.CheckboxSelectMultiple):
    """Checkboxes in a row."""


class GridSelectMultiple(PillSelectMultiple):
    """Checkboxes in columns of equal width."""

    style = "dc-pills dc-grid"


class WeekdaysInput(PillSelectMultiple):
    """Weekday checkboxes for a field that stores comma-separated numbers, with Monday as 1."""

    def __init__(self, *, label: str | Promise) -> None:
        super().__init__(label=label)
        self.choices = [(number + 1, name) for number, name in WEEKDAYS_ABBR.items()]

    def format_value(self, value: Any) -> list[str]:
        return [part.strip() for part in str(value or "").split(",")]

    def value_from_datadict(self, data: Any, files: Any, name: str) -> str:
        return ",".join(data.getlist(name))


class ExplainedSelect(PillSelect):
    """Radio buttons with a help text for each choice."""

    style = "dc-explained"


class ArgumentsInput(forms.Textarea):
    """The inputs for the selected job's arguments, with their JSON in a collapsed section."""

    template_name = "admin/distcron/widgets/arguments.html"
    # A function that returns the ArgumentsPanel. Each form sets it.
    panel: Callable[[], Any]
    # Whether the form has a job picker. If so, the widget adds a button that loads the selected
    # job's inputs when JavaScript is off.
    has_job_choice = True

    def __init__(self) -> None:
        super().__init__(attrs={"rows": 4, "cols": 60, "spellcheck": "false"})

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        context = super().get_context(name, value, attrs)
        return {**context, "panel": self.panel(), "has_job_choice": self.has_job_choice}


class JobSelect(forms.Select):
    """The job picker. It shows how many schedules use each job, queried when it is rendered."""

    def __init__(self, uses: Callable[[], Mapping[str, int]]) -> None:
        no_match = format_lazy("{} {}", _("No job matches."), MISSING_JOB_HELP)
        super().__init__(attrs={"data-dc-search": _("Type to search"), "data-dc-empty": no_match})
        self.uses = uses
        self._counts: Mapping[str, int] = {}

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        self._counts = self.uses()
        return super().get_context(name, value, attrs)

    def create_option(
        self, name: str, value: Any, label: Any, *args: Any, **options: Any
    ) -> dict[str, Any]:
        count = self._counts.get(str(value), 0)
        if count:
            message = ngettext(
                "%(job)s (used by %(count)d schedule)",
                "%(job)s (used by %(count)d schedules)",
                count,
            )
            label = message % {"job": label, "count": count}
        return super().create_option(name, value, label, *args, **options)


def split_seconds(value: Any) -> tuple[str, int]:
    """Split seconds into an amount and the largest unit that divides them: 7200 is ("2", 3600).

    A blank or non-numeric value is returned as text, with minutes (60) as its unit.
    """
    if isinstance(value, _InvalidAmount):
        return value, value.unit
    if not _is_amount(value):
        return ("" if value is None else str(value)), 60
    seconds = int(value)
    unit = max(unit for unit, _label in _UNITS if seconds % unit == 0) if seconds else 1
    return str(seconds // unit), unit


def zone_clock_text(name: Any) -> str:
    """Return the current time and UTC offset in the named zone, or "" if it is invalid."""
    try:
        return describe_zone(zone(parse_zone(name)), utc_now())
    except TimetableError:
        return ""


def _is_amount(value: Any) -> bool:
    text = str(value)
    return text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS


@functools.lru_cache(maxsize=4)
def _zones(language: str | None, now: datetime) -> list[tuple[str, str]]:
    """Return all time zones with their current times, cached per minute and language."""
    return [(name, describe_zone(zone(name), now)) for name in sorted(zone_names())]
