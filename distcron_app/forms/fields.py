"""Fields shared by the filter and action forms."""

from __future__ import annotations

import json
from datetime import UTC, datetime, tzinfo
from typing import TYPE_CHECKING, Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils import timezone
from django.utils.text import format_lazy

from distcron_app.database.exact_json import same_value
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidArguments, UnknownJob
from distcron_app.forms.pickers import DateTimePicker, PickedDateTimeField, require_date, time_alone
from distcron_app.jobs import registry
from distcron_app.language import gettext_lazy as _
from distcron_app.models import Schedule
from distcron_app.models.schedule_validation import TaskRefused, check_run_arguments
from distcron_app.parsing.instants import MAX_DATETIME_LENGTH, read_end, read_instant, read_relative
from distcron_app.timetable.text.phrases import DAY_START

if TYPE_CHECKING:
    from django_stubs_ext import StrOrPromise

_ZONE_HELP = _("Time zone: {zone}.")


def choice_errors(choices: list[str]) -> dict[str, Any]:
    message = _("“%(value)s” is not a valid choice. Choose one of: {choices}.")
    return {"invalid_choice": format_lazy(message, choices=", ".join(choices))}


class ZonedDateTimeField(forms.CharField):
    """A date and time, read in the zone given to ``set_zone()`` unless it has an offset.

    With ``is_end``, a date alone means the end of that day. ``has_picker`` selects separate date
    and time inputs instead of one text input.
    """

    def __init__(self, *, is_end: bool = False, has_picker: bool = False, **options: Any) -> None:
        attrs = {"autocomplete": "off", "spellcheck": "false", "placeholder": _("YYYY-MM-DD")}
        widget = DateTimePicker() if has_picker else forms.TextInput(attrs=attrs)
        super().__init__(max_length=MAX_DATETIME_LENGTH, widget=widget, **options)
        self.is_end = is_end
        self.zone: tzinfo = UTC

    def set_zone(self, zone: tzinfo, help_text: StrOrPromise = _ZONE_HELP) -> None:
        """Interpret input in ``zone``, whose name replaces ``{zone}`` in the help text."""
        self.zone = zone
        self.help_text = format_lazy(help_text, zone=str(zone))

    def clean(self, value: Any) -> datetime | None:
        require_date(value)
        text: str = super().clean(value)
        if not text:
            return None
        try:
            return (read_end if self.is_end else read_instant)(text, self.zone)
        except (ValueError, OverflowError) as error:
            raise ValidationError(str(error)) from error


class UntilField(PickedDateTimeField):
    """An optional end time, which must be in the future."""

    widget = DateTimePicker(implied=DAY_START)

    def __init__(self, **options: Any) -> None:
        super().__init__(label=_("Until"), required=False, **options)
        self.set_zone(timezone.get_default_timezone())

    def set_zone(self, zone: tzinfo, help_text: StrOrPromise = _ZONE_HELP) -> None:
        """Interpret input in ``zone``, whose name replaces ``{zone}`` in the help text."""
        self.zone = zone
        self.help_text = format_lazy(help_text, zone=str(zone))

    def clean(self, value: Any) -> datetime | None:
        if of_day := time_alone(value):
            try:
                return read_relative(of_day, self.zone, now=database_now(), direction=1)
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
        except (UnknownJob, TaskRefused):
            return None  # The action will report this error.
        except InvalidArguments as error:
            raise ValidationError(
                [
                    str(message) if name == registry.ALL_ARGUMENTS else f"{name}: {message}"
                    for name, message in error.problems.items()
                ]
            ) from error
        return None if same_value(arguments, self.schedule.arguments) else arguments
