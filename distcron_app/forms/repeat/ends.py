"""The choice under "Ends", which decides whether the end date and the run limit apply.

It governs the page's own inputs. A program's value under the model field's name always applies.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django import forms
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from distcron_app.forms.pickers import DateTimePicker
from distcron_app.forms.repeat.form import RepeatForm

_MISSING = {"ends_at": _("Enter a date."), "max_runs": _("Enter a number of runs.")}
END_FIELDS = tuple(_MISSING)
# The fields that each choice sets. It clears the others.
_FIELDS = {"never": (), "date": ("ends_at",), "runs": ("max_runs",), "either": END_FIELDS}


class RunLimitInput(forms.NumberInput):
    """The input ``NAME_count``. A value that is posted as ``NAME`` replaces it."""

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        return super().get_context(f"{name}_count", value, attrs)

    def value_from_datadict(self, data: Mapping[str, Any], files: Any, name: str) -> Any:
        return data.get(name, data.get(f"{name}_count"))

    def value_omitted_from_data(self, data: Mapping[str, Any], files: Any, name: str) -> bool:
        return self.value_from_datadict(data, files, name) is None


class EndingRepeatForm(RepeatForm):
    """Adds "Ends". On a page without it, both fields apply as they are."""

    ends = forms.ChoiceField(
        label=pgettext_lazy("a schedule", "Ends"),
        required=False,
        choices=[
            ("never", pgettext_lazy("a schedule ends", "Never")),
            ("date", _("On a date")),
            ("runs", _("After a number of runs")),
            ("either", _("Date or runs, whichever is first")),
        ],
    )

    def open_controls(self) -> None:
        """Also select the stored end, and offer the choices that change only the page's inputs."""
        super().open_controls()
        current = self.initial["ends"] = self._choice_for(self.initial)
        select: Any = self.fields["ends"]
        select.choices = [
            (choice, label)
            for choice, label in select.choices
            if all(map(self._is_editable, {*_FIELDS[choice]} ^ {*_FIELDS[current]}))
        ]

    def clean(self) -> dict[str, Any]:
        cleaned = super().clean()
        choice = cleaned.get("ends") if "ends" in self.page_layout else None
        for name in filter(self._is_editable, END_FIELDS):
            is_renamed = isinstance(self.fields[name].widget, DateTimePicker | RunLimitInput)
            if not choice or (is_renamed and self.add_prefix(name) in self.data):
                continue
            if name not in _FIELDS[choice]:
                self.errors.pop(name, None)
                cleaned[name] = None
            elif name in cleaned and cleaned[name] is None:
                self.add_error(name, _MISSING[name])
        # In case the page is displayed again.
        entered = cleaned | dict.fromkeys(self.errors, True)
        self.data[self.add_prefix("ends")] = self._choice_for(entered)  # type: ignore[index]
        return cleaned

    def _is_editable(self, name: str) -> bool:
        return name in self.page_layout and name in self.fields and not self.fields[name].disabled

    def _choice_for(self, values: Mapping[str, Any]) -> str:
        known = {name: values.get(name, getattr(self.instance, name)) for name in END_FIELDS}
        names = tuple(name for name, value in known.items() if value not in (None, ""))
        return next(choice for choice, fields in _FIELDS.items() if fields == names)
