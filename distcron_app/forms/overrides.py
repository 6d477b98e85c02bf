"""The form for overriding fields of a schedule that is defined in code."""

from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils.text import Truncator
from django.utils.translation import gettext as _

from distcron_app.forms.arguments import format_json, merge_inputs
from distcron_app.forms.base import BaseScheduleForm, PartialModelForm
from distcron_app.forms.help_texts import SHORT_HELP
from distcron_app.forms.timing import first_valid_zone
from distcron_app.models import OVERRIDABLE_FIELDS, Schedule
lazy from distcron_app.lifecycle import audit

# The prefix of the checkbox that resets a field to its value in code, as in "as_in_code_notes".
RESET_PREFIX = "as_in_code_"
_MAX_VALUE_LENGTH = 200  # The maximum length of a value in a checkbox label.


class OverrideForm(BaseScheduleForm, PartialModelForm):
    """Overrides the arguments and notes of a schedule in code, or resets them."""

    as_in_code_arguments = forms.BooleanField(required=False)
    as_in_code_notes = forms.BooleanField(required=False)

    class Meta:
        model = Schedule
        fields = [*OVERRIDABLE_FIELDS]
        help_texts = SHORT_HELP
        widgets = {"notes": forms.Textarea(attrs={"rows": 3, "cols": 60})}

    class Media:
        css = {"all": ["distcron_app/admin/schedule.css"]}

    def __init__(self, data: QueryDict | None = None, *args: Any, **options: Any) -> None:
        if data is not None:
            data = _normalize_data(data, options["instance"])
        super().__init__(data, *args, **options)
        self._code_values = self.instance.code_values
        if "arguments" in self.fields:
            self._prepare_arguments()
            self.fields["arguments"].widget.has_job_choice = False
        self._label_reset_boxes()

    def clean(self) -> dict[str, Any]:
        cleaned = super().clean()
        self.check_job(self.instance.job)
        for name in OVERRIDABLE_FIELDS:
            if cleaned.get(RESET_PREFIX + name):
                # The field is being reset, so discard the submitted value and its errors.
                self.errors.pop(name, None)
                cleaned[name] = self._code_values[name]
        return cleaned

    def full_clean(self) -> None:
        super().full_clean()
        if self.is_bound:
            self.instance.compare_with_code(self._code_values)

    def _filter_model_errors(self, by_field: dict[str, list[ValidationError]]) -> None:
        if "concurrency_key" in by_field:
            # Report the error on the arguments. The concurrency key is valid for the arguments in
            # code, so the override must have broken it.
            by_field.setdefault("arguments", by_field["concurrency_key"])
        super()._filter_model_errors(by_field)

    def _label_reset_boxes(self) -> None:
        values = audit.masked(self._code_values, self.instance.job)
        for name in OVERRIDABLE_FIELDS:
            text = format_json(values[name]) if name == "arguments" else values[name]
            truncated = Truncator(" ".join(text.split())).chars(_MAX_VALUE_LENGTH)
            self.fields[RESET_PREFIX + name].label = _("Reset to the value in code: %s") % (
                truncated or "–"
            )


def _normalize_data(data: QueryDict, schedule: Schedule) -> QueryDict:
    """Return a copy of the POST data, completed for validation as a schedule form.

    ``job`` is set to the schedule's job, which cannot be overridden. The values of the separate
    input for each argument are merged into the ``arguments`` JSON.
    """
    data = data.copy()
    data["job"] = schedule.job
    for name in OVERRIDABLE_FIELDS:
        if RESET_PREFIX + name in data:
            data.setdefault(name, "")
    merge_inputs(data, first_valid_zone(schedule.timezone))
    return data
