"""The "Ends" select, which decides whether ``ends_at`` and ``max_runs`` apply."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping
from typing import Any

from django import forms
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from distcron_app.forms.repeat.form import RepeatForm

_MISSING = {"ends_at": _("Enter a date."), "max_runs": _("Enter a number of runs.")}
END_FIELDS = tuple(_MISSING)
# The fields that each choice sets. The remaining end fields are cleared.
_FIELDS = {"never": (), "date": ("ends_at",), "runs": ("max_runs",), "either": END_FIELDS}


class RunLimitInput(forms.NumberInput):
    """The input for ``max_runs``, which a page posts as ``NAME_count``.

    During an upgrade, a web process of 0.9.0 may receive the page, and it needs that name.
    """

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        return super().get_context(f"{name}_count", value, attrs)

    def value_from_datadict(self, data: Mapping[str, Any], files: Any, name: str) -> Any:
        return data.get(name, data.get(f"{name}_count"))

    def value_omitted_from_data(self, data: Mapping[str, Any], files: Any, name: str) -> bool:
        return self.value_from_datadict(data, files, name) is None


class EndingRepeatForm(RepeatForm):
    """A form that adds the "Ends" choice. If a page omits it, both end fields always apply."""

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
        """Set the initial "Repeats" controls, and prepare the "Ends" select.

        Its choices and initial value depend on which end fields are editable. They are callables,
        because a subclass may still change those fields after this call.
        """
        super().open_controls()
        select: Any = self.fields["ends"]
        select.choices = functools.partial(self._possible_ends, list(select.choices))
        self.initial["ends"] = self._initial_end

    def full_clean(self) -> None:
        """Blank the end fields that the "Ends" choice does not use, then validate.

        Blanking them first lets a subclass's validation see the final values.
        """
        if not self.is_bound or "ends" not in self.fields:
            super().full_clean()
            return
        select: Any = self["ends"]
        if select.field.valid_value(select.value()):
            for name in self._governed_fields() - {*_FIELDS.get(select.value(), END_FIELDS)}:
                self._clear_inputs(name)
        super().full_clean()
        # Update the select to match the remaining values, in case the page is displayed again.
        shown = _choice_for(name for name in END_FIELDS if self._is_entered_or_invalid(name))
        self.data[select.html_name] = shown  # type: ignore[index]

    def clean(self) -> dict[str, Any]:
        cleaned = super().clean()
        for name in self._governed_fields() & {*_FIELDS.get(cleaned.get("ends", ""), ())}:
            if name in cleaned and cleaned[name] is None:
                self.add_error(name, _MISSING[name])
        return cleaned

    def _initial_end(self) -> str:
        return _choice_for(filter(self._opens_selected, END_FIELDS))

    def _opens_selected(self, name: str) -> bool:
        if name not in self.fields:
            return getattr(self.instance, name) is not None
        field = self.fields[name]
        return field.required or self.get_initial_for_field(field, name) not in (None, "")

    def _possible_ends(self, choices: list[tuple[str, Any]]) -> list[tuple[str, Any]]:
        """Return the "Ends" choices that the user can select on this page.

        A choice is left out if it would set or clear a field that is required or not editable.
        """
        editable = filter(self._is_editable, END_FIELDS)
        optional = {name for name in editable if not self.fields[name].required}
        current = {*_FIELDS[self._initial_end()]}
        return [each for each in choices if {*_FIELDS[each[0]]} ^ current <= optional]

    def _governed_fields(self) -> set[str]:
        """Return the end fields that the "Ends" select controls on this page."""
        return set(filter(self._is_editable, END_FIELDS)) if "ends" in self.page_layout else set()

    def _clear_inputs(self, name: str) -> None:
        """Blank a field's inputs. A project's widget may have several, such as ``NAME_0``."""
        own = self.add_prefix(name)
        others = tuple(self.add_prefix(each) for each in self.fields if each.startswith(f"{name}_"))
        for key in list(self.data):
            if key == own or (key.startswith(f"{own}_") and not key.startswith(others)):
                self.data[key] = ""  # type: ignore[index]

    def _is_entered_or_invalid(self, name: str) -> bool:
        if not self._is_editable(name):
            return self._opens_selected(name)
        posted = self[name].data
        return name in self.errors or any(posted if isinstance(posted, list) else [posted])

    def _is_editable(self, name: str) -> bool:
        if name not in self.page_layout or name not in self.fields:
            return False
        return not (self.fields[name].disabled or self.fields[name].widget.is_hidden)


def _choice_for(names: Iterable[str]) -> str:
    selected = tuple(names)
    return next(choice for choice, fields in _FIELDS.items() if fields == selected)
