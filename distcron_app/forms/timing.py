"""The timing fields of the schedule form."""

import copy
from datetime import datetime, time, tzinfo
from typing import Any, cast

from django import forms
from django.conf import settings
from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.db import models
from django.http import QueryDict
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import utc_now
from distcron_app.errors import TimetableError
from distcron_app.forms.fields import DateTimePicker, PickedDateTimeField
from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.form import EndingRepeatForm
from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.values import SET_BUTTON
from distcron_app.forms.widgets import (
    CountInput,
    DayInput,
    IntervalField,
    SecondsInput,
    TimeOfDayInput,
    ZoneInput,
)
from distcron_app.models import DEFINED_FIELDS, Schedule
from distcron_app.models.zones import zone_or_default
from distcron_app.parsing import fields as parsed
from distcron_app.timetable.crontab import split_typed
from distcron_app.timetable.text.phrases import DAY_END, DAY_START
from distcron_app.timetable.zones import parse_zone, zone

INSTANT_FIELDS = ("interval_anchor", "run_at", "starts_at", "ends_at")
# The fields that determine the scheduled times, which is all that the preview needs.
TIMING_FIELDS = (
    "kind",
    "cron",
    "interval_seconds",
    "interval_anchor",
    "calendar_every",
    "calendar_unit",
    "calendar_date",
    "calendar_time",
    "run_at",
    "timezone",
    "starts_at",
    "ends_at",
    "max_runs",
    "calendar",
    "calendar_action",
    "spread_seconds",
    "spread_by",
    "spread_key",
    "gap",
    "fold",
)
_NUMBER_FIELDS = [f.name for f in Schedule._meta.fields if isinstance(f, models.IntegerField)]
_DURATION_FIELDS = [name for name in _NUMBER_FIELDS if name.endswith("_seconds")]
# The data key for the command of a pasted crontab line, which the preview displays.
CRONTAB_COMMAND = "_command"
# These fields take the model's default if blank, and keep the stored value if omitted.
_DEFAULTED = [
    field.name
    for field in Schedule._meta.fields
    if field.name in {*DEFINED_FIELDS} - {"kind", "timezone", "lock_level"}
    and isinstance(field, models.CharField | models.IntegerField)
    and field.get_default() not in (None, "")
]
_FREE_TEXT = {"name", "notes", "owner", "cron", "retry_on", "give_up_on"}


class TimingForm(EndingRepeatForm):
    """The timing of a schedule. Dates and times are entered in the schedule's time zone."""

    class Meta:
        model = Schedule
        fields: list[str] = [*TIMING_FIELDS]
        widgets = {
            **{name: forms.TextInput(attrs={"size": 10}) for name in _DURATION_FIELDS},
            "cron": forms.Textarea(attrs={"rows": 2, "cols": 40, "spellcheck": "false"}),
            "interval_seconds": SecondsInput(
                attrs={"size": 6, "inputmode": "numeric", "autocomplete": "off"}
            ),
            "calendar_every": CountInput(),
            "calendar_date": DayInput(),
            "calendar_time": TimeOfDayInput(),
            "timezone": ZoneInput(attrs={"size": 30, "autocomplete": "off", "spellcheck": "false"}),
            "interval_anchor": DateTimePicker(),
            "run_at": DateTimePicker(),
            "starts_at": DateTimePicker(implied=DAY_START),
            "ends_at": DateTimePicker(implied=DAY_END),
        }
        field_classes = {
            **dict.fromkeys(_NUMBER_FIELDS, parsed.IntegerField),
            **dict.fromkeys(_DURATION_FIELDS, parsed.SecondsField),
            **dict.fromkeys(INSTANT_FIELDS, PickedDateTimeField),
            "interval_seconds": IntervalField,
            "calendar_date": parsed.DateField,
            "calendar_time": parsed.TimeField,
            "timezone": parsed.ZoneField,
        }
        labels = {
            "interval_seconds": gettext_lazy("Every"),
            "calendar_date": gettext_lazy("Starting on"),
        }
        help_texts = {
            "interval_seconds": "",
            "calendar_date": "",
            "starts_at": gettext_lazy("Leave blank to start now."),
            "cron": gettext_lazy("Minute, hour, day, month and weekday, such as 30 2 * * mon-fri."),
            "max_runs": gettext_lazy("Manual runs do not count."),
            "ends_at": gettext_lazy("A date alone includes that whole day."),
            "calendar": gettext_lazy("Without a calendar, working days are Monday to Friday."),
            "interval_anchor": gettext_lazy("Defaults to the start date if that is set."),
        }

    def __init__(self, data: QueryDict | None = None, *args: Any, **options: Any) -> None:
        if data is not None:
            data = self.complete_data(data, options.get("instance"), self.page_layout)
            data = self.normalize_data(data)
        super().__init__(data, *args, **options)
        # The admin removes a field from the form if it is read-only. Restore the fields that this
        # form declares, because cleaning the other fields needs their values.
        for name, field in self._own_fields().items():
            if name not in self.fields:
                self.fields[name] = copy.deepcopy(field)
        for name in ("kind", "job", "arguments", "timezone"):
            if name not in self.page_layout:
                self.initial[name] = getattr(self.instance, name)
        # Skip the preparation for a view-only form, which has no inputs.
        if any(name in self.page_layout for name in self.fields):
            self._prepare()

    @classmethod
    def complete_data(cls, data: QueryDict, stored: Schedule | None, layout: Layout) -> QueryDict:
        """Return a copy of the POST data that cannot change fields that the page does not show.

        Posted values for such fields are dropped, or replaced by the stored ones.
        """
        data = data.copy()
        for name in controls.CONTROLS:
            if name not in layout:
                data.pop(name, None)
        for name in ("kind", "timezone"):
            if name not in layout:
                data[name] = getattr(stored or Schedule(), name)
        return data

    @classmethod
    def normalize_data(cls, data: QueryDict) -> QueryDict:
        """Return a copy of the POST data, prepared for validation.

        The values of a pressed "fix" button are filled in (see ``button_value()``), and a pasted
        crontab line is split into its cron expression and its command.
        """
        data = data.copy()
        # Parse the button's value with QueryDict, which enforces the project's limit on the number
        # of fields.
        for name, values in QueryDict(data.get(SET_BUTTON, ""), encoding="utf-8").lists():
            data.setlist(name, [value for value in values if value])
        rule, command = split_typed(data.get("cron", ""))
        if command:
            data["cron"], data[CRONTAB_COMMAND] = rule, command
        return data

    @property
    def is_blank(self) -> bool:
        """Return whether the selected schedule type needs input and has none yet."""
        kept = {name: getattr(self.instance, name) for name in TIMING_FIELDS - self.fields.keys()}
        return controls.is_blank({field.name: field.data for field in self} | kept)

    def full_clean(self) -> None:
        with timezone.override(self._zone(self.data.get("timezone"))):
            super().full_clean()
        for name in self._own_fields().keys() & self.errors.keys():
            if name not in self.page_layout:
                for message in self.errors.pop(name):
                    self.add_error(None, f"{self[name].label}: {message}")

    def clean(self) -> dict[str, Any]:
        cleaned = self.cleaned_data
        for name in _DEFAULTED:
            if name in cleaned and cleaned[name] in (None, ""):
                cleaned[name] = self._default(name)
        for name in cleaned.keys() & _FREE_TEXT:
            # Browsers change line breaks, and Django strips spaces. Keep the stored text if nothing
            # else differs, so that this does not count as an edit.
            stored = getattr(self.instance, name)
            if cleaned[name].replace("\r\n", "\n") == stored.replace("\r\n", "\n").strip():
                cleaned[name] = stored
        cleaned = super().clean()
        is_interval = cleaned.get("kind") == Schedule.Kind.INTERVAL
        if is_interval and cleaned.get("starts_at") and self._has_suggested_anchor(cleaned):
            cleaned["interval_anchor"] = cleaned["starts_at"]
        return cleaned

    def _has_suggested_anchor(self, cleaned: dict[str, Any]) -> bool:
        """Return whether the interval start still holds the prefilled midnight."""
        anchor: datetime | None = cleaned.get("interval_anchor")
        if anchor is None or self.instance.interval_anchor is not None:
            return False
        return bool(anchor.replace(tzinfo=None) == self.initial.get("interval_anchor"))

    def _own_fields(self) -> dict[str, forms.Field]:
        return TimingForm.declared_fields

    def _prepare(self) -> None:
        self.open_controls()
        if self.instance.pk:
            for name, field in self.fields.items():
                if name in INSTANT_FIELDS and isinstance(field, parsed.DateTimeField):
                    field.stored = getattr(self.instance, name)
        self._localize_initial()
        for name in self.fields.keys() & set(_DEFAULTED):
            self.fields[name].required = False
        help_text = _("The project's time zone is %s.")
        if "timezone" in self.fields:
            self.fields["timezone"].help_text = help_text % settings.TIME_ZONE

    def _default(self, name: str) -> Any:
        widget = self.fields[name].widget
        if widget.value_omitted_from_data(self.data, self.files, self.add_prefix(name)):
            return getattr(self.instance, name)
        return cast("models.Field[Any, Any]", Schedule._meta.get_field(name)).get_default()

    def _localize_initial(self) -> None:
        tz = self._zone(self.initial.get("timezone"))
        today = utc_now().astimezone(tz).date()
        suggested: dict[str, Any] = {"calendar_date": today, "calendar_every": 2}
        if self.instance.kind != Schedule.Kind.INTERVAL:
            # Prefill today's midnight as the start of the interval, in case the user selects that
            # kind of schedule. An interval such as 15 minutes then runs on the quarter hours.
            suggested["interval_anchor"] = datetime.combine(today, time())
        for name, value in suggested.items():
            self.initial[name] = self.initial.get(name) or value
        for name in INSTANT_FIELDS:
            value = self.initial.get(name)
            if isinstance(value, datetime) and value.tzinfo is not None:
                self.initial[name] = value.astimezone(tz).replace(tzinfo=None)

    def _zone(self, name: Any) -> tzinfo:
        return first_valid_zone(name, self.instance.timezone)

    def _filter_model_errors(self, by_field: dict[str, list[ValidationError]]) -> None:
        # Drop model errors about the old value of a field whose new value was already rejected, and
        # those that were moved to a control which is not on this form.
        super()._filter_model_errors(by_field)
        shown = {*self.fields, NON_FIELD_ERRORS}
        for name in [name for name in by_field if name in self.errors or name not in shown]:
            del by_field[name]


def first_valid_zone(*names: Any) -> tzinfo:
    """Return the first valid time zone among ``names``, or the project's."""
    for name in names:
        try:
            return zone(parse_zone(name))
        except TimetableError:
            continue
    return zone_or_default("")
