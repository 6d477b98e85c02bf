"""Fields for times and arguments, shared by the schedule, filter and action forms."""

import json
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils import timezone
from django.utils.text import format_lazy

from distcron_app.database.exact_json import same_value
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidArguments, UnknownJob
from distcron_app.jobs import registry
from distcron_app.models import Schedule
from distcron_app.models.schedule_validation import TaskRefused, check_run_arguments
from distcron_app.parsing import fields as parsed
from distcron_app.parsing.instants import MAX_DATETIME_LENGTH, read_end, read_instant, read_until
from distcron_app.text.language import StrOrPromise
from distcron_app.text.language import gettext_lazy as _
from distcron_app.timetable.text.phrases import DAY_END, DAY_START

_ZONE_HELP = _("Time zone: {zone}.")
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

    The browser's ``datetime-local`` input is not used, because it discards a date without a time.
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


def choice_errors(choices: list[str]) -> dict[str, Any]:
    message = _("“%(value)s” is not a valid choice. Choose one of: {choices}.")
    return {"invalid_choice": format_lazy(message, choices=", ".join(choices))}


def optional_choice(
    choices: Sequence[tuple[Any, Any]],
    kind: type[forms.ChoiceField] = forms.ChoiceField,
    **options: Any,
) -> forms.ChoiceField:
    """Return an optional field whose error message lists the valid values."""
    errors = choice_errors([str(value) for value, _label in choices if value])
    return kind(choices=choices, required=False, error_messages=errors, **options)


class _Zoned(forms.Field):
    zone: tzinfo = UTC

    def set_zone(self, zone: tzinfo, help_text: StrOrPromise = _ZONE_HELP) -> None:
        """Interpret input in ``zone``, whose name replaces ``{zone}`` in the help text."""
        self.zone = zone
        self.help_text = format_lazy(help_text, zone=str(zone))


class ZonedDateTimeField(_Zoned, forms.CharField):
    """A date and time, read in the zone given to ``set_zone()`` unless it has an offset.

    With ``is_end``, a date alone means the end of that day. ``has_picker`` selects separate date
    and time inputs instead of one text input.
    """

    def __init__(self, *, is_end: bool = False, has_picker: bool = False, **options: Any) -> None:
        attrs = {"autocomplete": "off", "spellcheck": "false", "placeholder": _("YYYY-MM-DD")}
        widget = DateTimePicker() if has_picker else forms.TextInput(attrs=attrs)
        super().__init__(max_length=MAX_DATETIME_LENGTH, widget=widget, **options)
        self.is_end = is_end

    def clean(self, value: Any) -> datetime | None:
        require_date(value)
        text: str = super().clean(value)
        if not text:
            return None
        try:
            return (read_end if self.is_end else read_instant)(text, self.zone)
        except (ValueError, OverflowError) as error:
            raise ValidationError(str(error)) from error


class UntilField(_Zoned, PickedDateTimeField):
    """An optional end time, which must be in the future."""

    widget = DateTimePicker(implied=DAY_START)

    def __init__(self, **options: Any) -> None:
        super().__init__(label=_("Until"), required=False, **options)
        self.set_zone(timezone.get_default_timezone())

    def clean(self, value: Any) -> datetime | None:
        if of_day := time_alone(value):
            try:
                return read_until(of_day, self.zone, now=database_now())
            except ValueError as error:
                raise ValidationError(str(error)) from error
        with timezone.override(self.zone):
            at: datetime | None = super().clean(value)
        if at is None:
            return None
        if timezone.is_naive(at):
            at = timezone.make_aware(at, self.zone)
        if at <= database_now():
            raise ValidationError(_("Enter a time in the future."))
        return at


class ArgumentsField(forms.CharField):
    """Job arguments as JSON. Cleans to None if they are blank or equal to the schedule's."""

    def __init__(self, **options: Any) -> None:
        widget = forms.Textarea(attrs={"rows": 4, "cols": 60, "spellcheck": "false"})
        super().__init__(label=_("Arguments"), required=False, widget=widget, **options)
        self.schedule = Schedule()
        self.stored: dict[str, Any] = {}

    def set_schedule(self, schedule: Schedule, arguments: dict[str, Any] | None = None) -> None:
        """Show ``arguments`` or the schedule's own, and validate input against its job.

        Secrets are masked, and keep their stored value unless the mask is replaced.
        """
        self.schedule = schedule
        self.stored = schedule.arguments if arguments is None else arguments
        masked = registry.masked_arguments(self.stored, schedule.job)
        self.initial = json.dumps(masked, ensure_ascii=False, indent=2)
        self.help_text = _("A JSON object that replaces the schedule's arguments.")

    def clean(self, value: Any) -> dict[str, Any] | None:
        text: str = super().clean(value)
        if not text.strip():
            return None
        try:
            arguments = registry.get(self.schedule.job).parse(text, self.stored)
            check_run_arguments(self.schedule, arguments)
        except UnknownJob, TaskRefused:
            return None  # The action will report this error.
        except InvalidArguments as error:
            raise ValidationError(
                [
                    str(message) if name == registry.ALL_ARGUMENTS else f"{name}: {message}"
                    for name, message in error.problems.items()
                ]
            ) from error
        return None if same_value(arguments, self.schedule.arguments) else arguments
