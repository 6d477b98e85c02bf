"""The form fields under "Repeats", and the "Ends" select for ``ends_at`` and ``max_runs``."""

import functools
from collections.abc import Iterable, Mapping
from datetime import datetime, time
from typing import Any, cast

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from distcron_app.forms.base import PartialModelForm
from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.conversion import stored_controls, to_columns
from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.widgets import GridSelectMultiple, KindSelect, TimeOfDayInput, TimesInput
from distcron_app.forms.widgets import PillSelectMultiple as Pills
from distcron_app.models import Schedule
from distcron_app.models.schedule_fields import TIMETABLE_FIELDS
from distcron_app.parsing import fields as parsed
from distcron_app.text.language import MONTHS_3, WEEKDAYS, WEEKDAYS_ABBR, StrOrPromise
from distcron_app.timetable.grammar import MAX_BEFORE_LAST
from distcron_app.timetable.repeats import LAST, MAX_TIMES, have_same_times

_ON, _FREQUENCY = pgettext_lazy("days of a schedule", "On"), _("Frequency")
_WEEKDAYS = [(number + 1, name) for number, name in WEEKDAYS_ABBR.items()]
# The controls that are also model fields.
_COLUMNS = [name for name in controls.CONTROLS if name in TIMETABLE_FIELDS]
_WORKING_DAY_FIELDS = ("calendar", "calendar_action", "timezone")
_MISSING = {"ends_at": _("Enter a date."), "max_runs": _("Enter a number of runs.")}
END_FIELDS = tuple(_MISSING)
# The fields that each choice sets. The remaining end fields are cleared.
_FIELDS = {"never": (), "date": ("ends_at",), "runs": ("max_runs",), "either": END_FIELDS}


class _Days(forms.TypedMultipleChoiceField):
    """Numbered checkboxes. A blank value, as a select would post it, selects none."""

    def __init__(
        self,
        label: StrOrPromise,
        choices: Iterable[tuple[int, StrOrPromise]],
        widget: type[Pills] = Pills,
        **options: Any,
    ) -> None:
        options |= {"required": False, "coerce": int, "widget": widget(label=label)}
        super().__init__(label=label, choices=list(choices), **options)

    def to_python(self, value: Any) -> list[str]:
        return list(dict.fromkeys(filter(None, super().to_python(value) or ())))


class _MoreTimes(forms.Field):
    """The times of day after the first."""

    widget = TimesInput

    def to_python(self, value: Any) -> list[time]:
        times = sorted({*map(_time("").clean, value or ())} - {None})
        if len(times) >= MAX_TIMES:
            raise ValidationError(_("Enter at most %d times of day in total.") % MAX_TIMES)
        return times

    def has_changed(self, initial: Any, data: Any) -> bool:
        return not self.disabled and [*map(TimesInput().format_value, initial or ())] != data


def _time(label: StrOrPromise, **options: Any) -> forms.Field:
    widget = TimeOfDayInput(attrs={"size": 8})
    options |= {"required": False, "validators": [_refuse_seconds]}
    return parsed.TimeField(label=label, widget=widget, **options)


def _select(
    label: StrOrPromise, choices: Mapping[Any, StrOrPromise], **options: Any
) -> forms.Field:
    """Return a select. If it is omitted from the data, its first choice applies."""
    first = next(iter(choices))
    options |= {"required": False, "initial": first, "empty_value": first, "coerce": type(first)}
    return forms.TypedChoiceField(label=label, choices=list(choices.items()), **options)


def _refuse_seconds(at: time) -> None:
    if at.second or at.microsecond:
        raise ValidationError(_("Enter a time without seconds."))


class RepeatForm(PartialModelForm):
    """The "Repeats" choice (daily, weekly and so on) and the inputs, or controls, of each.

    ``clean()`` converts them to the model's fields. Controls that do not belong to the selected
    choice are not validated, and change nothing.
    """

    # The fields that the page shows. The admin sets this on the form class that it builds for each
    # request.
    page_layout = Layout()

    kind = forms.ChoiceField(
        label=_("Repeats"),
        choices=controls.ALL_KINDS,
        initial=controls.DAYS,
        widget=KindSelect(label=_("Repeats"), unlisted={controls.CALENDAR}),
    )
    interval_frequency = _select(
        pgettext_lazy("an interval runs", "When"),
        {controls.ALWAYS: _("All the time"), controls.PERIOD: _("At certain hours or days")},
    )
    period_from = _time(pgettext_lazy("time of day", "From"), initial=time(9))
    period_until = _time(
        pgettext_lazy("time of day", "Up to and including"),
        initial=time(17),
        help_text=_("An earlier time is on the next day."),
    )
    period_weekdays = _Days(_ON, _WEEKDAYS, initial=[1, 2, 3, 4, 5])
    days_frequency = _select(
        _FREQUENCY,
        {controls.EACH: _("Every day"), controls.FEW: _("Every few days")},
        help_text=_("For certain days of the week, select “Weekly”."),
    )
    weeks_frequency = _select(
        _FREQUENCY, {controls.EACH: _("Every week"), controls.FEW: _("Every 2 or more weeks")}
    )
    months_frequency = _select(
        _FREQUENCY,
        {
            controls.EACH: _("Every month"),
            "quarter1": _("Every quarter: Jan, Apr, Jul, Oct"),
            "quarter2": _("Every quarter: Feb, May, Aug, Nov"),
            "quarter3": _("Every quarter: Mar, Jun, Sep, Dec"),
            controls.FEW: _("Every few months from a date"),
        },
    )
    plain_months = _Days(_("Months"), MONTHS_3.items(), GridSelectMultiple)
    plain_on = _select(
        _ON,
        {
            controls.ON_DAYS: _("Selected days of the month"),
            controls.ON_WEEKDAY: _("A weekday, such as the second Tuesday"),
            controls.FIRST_WORKING_DAY: _("The first working day"),
            controls.LAST_WORKING_DAY: _("The last working day"),
            controls.BEFORE_END: _("Days before the end of the month"),
        },
    )
    plain_day = _Days(
        _("Days of the month"),
        [*((day, str(day)) for day in range(1, 32)), (LAST, _("last day"))],
        GridSelectMultiple,
    )
    plain_nth = _select(
        pgettext_lazy("first to last weekday of a month", "Which"),
        {
            1: pgettext_lazy("weekday of a month", "First"),
            2: pgettext_lazy("weekday of a month", "Second"),
            3: pgettext_lazy("weekday of a month", "Third"),
            4: pgettext_lazy("weekday of a month", "Fourth"),
            LAST: pgettext_lazy("weekday of a month", "Last"),
        },
    )
    plain_nth_weekday = _select(_("Weekday"), {day + 1: name for day, name in WEEKDAYS.items()})
    plain_weekdays = _Days(_ON, _WEEKDAYS)
    plain_before_end = parsed.IntegerField(
        label=_("Days before the end"),
        required=False,
        min_value=1,
        max_value=MAX_BEFORE_LAST,
        help_text=_("Counted back from the last day: 3 is the 28th in a month of 31 days."),
    )
    plain_at = _time(_("At"))
    plain_also_at = _MoreTimes(label=_("Also at"), required=False, initial=[])

    def open_controls(self) -> None:
        """Set the initial "Repeats" choice and controls from the stored schedule.

        Also limit the choices to those for which the page has the necessary fields.
        """
        layout, kind = self.page_layout, cast("forms.ChoiceField", self.fields["kind"])
        if self.instance.pk:
            opened = layout.fit(stored_controls(self.instance))
            if opened and kind.valid_value(opened["kind"]):
                self.initial.update(opened)
        kinds = dict(controls.ALL_KINDS)
        listed = [each for each in kinds if layout.lists(each)]
        if isinstance(kind.widget, KindSelect):
            kind.widget.unlisted = kinds.keys() - listed
        if kind.initial == controls.DAYS and controls.DAYS not in listed:
            preferred = (each for each in (controls.CRON, *listed) if each in listed)
            kind.initial = next(preferred, self.instance.kind)
        for name in self.fields.keys() & controls.CHOICES:
            select: Any = self.fields[name]
            first, *others = select.choices
            choice = {"kind": controls.CHOICES[name]}
            select.choices = [first, *(x for x in others if layout.can_save(choice | {name: x[0]}))]

    def clean(self) -> dict[str, Any]:
        cleaned: dict[str, Any] = super().clean() or self.cleaned_data
        names = controls.controls_of(cleaned)
        for name in self.fields.keys() & set(controls.CONTROLS) - set(names):
            self.errors.pop(name, None)
            if name in _COLUMNS:
                cleaned[name] = getattr(self.instance, name)
        if "kind" in cleaned:
            columns = self._columns(cleaned, names)
            cleaned |= {name: value for name, value in columns.items() if name in self.fields}
            if "cron" in columns and not self.errors.keys() & set(names):
                # Fill in the cron input, in case the page is shown again and the user switches to
                # it.
                self.data["cron"] = columns["cron"]  # type: ignore[index]
        return cleaned

    def _columns(self, cleaned: dict[str, Any], names: list[str]) -> dict[str, Any]:
        """Return the model values to store. If a control has an error, keep the stored values."""
        stored = {name: getattr(self.instance, name) for name in ("kind", *_COLUMNS)}
        if self.errors.keys() & set(names):
            return {} if cleaned["kind"] in Schedule.Kind.values else stored
        if self._is_untouched(cleaned, names):
            return stored
        try:
            columns = self._to_columns(cleaned)
        except ValidationError as error:
            for name, errors in error.error_dict.items():
                self.add_error(name, errors)
            return stored
        if "cron" in columns and have_same_times(self.instance.cron, columns["cron"]):
            columns["cron"] = self.instance.cron
        return columns

    def _to_columns(self, cleaned: dict[str, Any]) -> dict[str, Any]:
        """Convert the controls to model values.

        Raise ValidationError if that would change a model field that this form does not have.
        """
        missing = {*TIMETABLE_FIELDS, *_WORKING_DAY_FIELDS} - self.fields.keys()
        kept = {name: getattr(self.instance, name) for name in missing}
        if cleaned["kind"] == self.instance.kind or self.page_layout.can_save(cleaned):
            columns = to_columns(kept | cleaned)
            if all(columns[name] == kept[name] for name in missing & columns.keys()):
                return columns
        message = _("This choice needs a field that is not on this page. Select another.")
        raise ValidationError({"kind": message})

    def _is_untouched(self, cleaned: dict[str, Any], names: list[str]) -> bool:
        """Return whether the user left the "Repeats" choice and its controls as they were shown.

        The stored timing is then kept exactly. This applies only if the choice differs from the
        stored ``kind``, as when a cron expression is shown as "Daily".
        """
        if not self.instance.pk or cleaned["kind"] == self.instance.kind:
            return False
        others = _WORKING_DAY_FIELDS if "plain_on" in names else ()
        return all(
            _comparable(cleaned.get(name)) == _comparable(self[name].initial)
            for name in self.fields.keys() & {"kind", *names, *others}
        )

    def _filter_model_errors(self, by_field: dict[str, list[ValidationError]]) -> None:
        """Move the model's errors from hidden timing fields to a field that the user can see.

        For example, "Monthly" is stored as a cron expression, but its form hides the ``cron``
        input.
        """
        super()._filter_model_errors(by_field)
        names = controls.controls_of(self.data)
        hidden = [name for name in by_field if name in _COLUMNS and name not in names]
        errors = [error for name in hidden for error in by_field.pop(name)]
        if not errors or self.errors.keys() & {"kind", "calendar", *names}:
            return
        if days := {"plain_day", "plain_before_end"}.intersection(names):
            by_field[days.pop()] = [ValidationError(_("The selected months have no such day."))]
        else:
            by_field["kind"] = errors


def _comparable(value: Any) -> Any:
    """Normalize a cleaned or an initial form value, so that the two can be compared."""
    if isinstance(value, datetime):
        return value.replace(tzinfo=None)
    return sorted(value) if isinstance(value, list) else getattr(value, "pk", value)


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
