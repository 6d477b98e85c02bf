"""The choices under "Repeats" that a page can offer, given the inputs that it has.

A project's admin may list any of the fields.
"""

import dataclasses
from collections.abc import Mapping
from typing import Any

from distcron_app.forms.repeat import controls

_CRON_CHOICES = (controls.DAYS, controls.WEEKS, controls.MONTHS, controls.YEARS)
_OPTIONAL = {
    controls.INTERVAL: ("interval_anchor",),
    controls.CALENDAR: ("calendar_unit", "calendar_time"),
}
# A control with one of these values has no effect, so the page does not need to have it.
_NEUTRAL: tuple[Any, ...] = (None, [], controls.ALWAYS, controls.EACH, controls.ON_DAYS)


@dataclasses.dataclass(frozen=True, slots=True)
class Layout:
    """The set of fields that a schedule page shows, which a project's admin may restrict.

    ``inputs`` has their names, or is None if the page has all of them.
    """

    inputs: frozenset[str] | None = None

    def __contains__(self, name: object) -> bool:
        return self.inputs is None or name in self.inputs

    def can_save(self, values: Mapping[str, Any]) -> bool:
        """Return whether the page has all fields needed to save the choice in ``values``."""
        optional = {*controls.CHOICES, "plain_also_at", *_OPTIONAL.get(values["kind"], ())}
        needed = {"kind", *controls.controls_of(values), *_derived_fields(values)} - optional
        return all(name in self for name in needed)

    def lists(self, kind: str) -> bool:
        """Return whether the page lists the "Repeats" choice ``kind``.

        An unlisted choice appears only for a schedule that already has it selected.
        """
        if not self.can_save({"kind": kind}):
            return False
        has_other_way = "days_frequency" in self and self.can_save({"kind": controls.DAYS})
        return kind != controls.CALENDAR or not has_other_way

    def fit(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Return the "Repeats" control values, or {} if this page cannot show them all."""
        if not values:
            return {}
        selected = (x for x in controls.controls_of(values) if values.get(x) not in _NEUTRAL)
        is_shown = all(name in self for name in selected)
        return dict(values) if is_shown and self.can_save(values) else {}


def _derived_fields(values: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the model fields that ``to_columns()`` computes from the controls."""
    frequency = controls.frequency_of(values)
    if frequency == controls.FEW:
        return ("calendar_unit", "calendar_time")
    is_rule = values["kind"] in _CRON_CHOICES
    return ("cron",) if is_rule or frequency == controls.PERIOD else ()
