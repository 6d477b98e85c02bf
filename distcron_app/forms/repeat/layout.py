"""The choices under "Repeats" that a page can offer, given the inputs that it has.

A project's admin may list any of the fields, such as those of an earlier release.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from distcron_app.forms.repeat import controls

# The controls that were added with the Daily, Weekly, Monthly and Yearly choices. If a project's
# admin page lists none of them, it was written for the older DAILY and CALENDAR choices, and is
# offered those instead. Such a page often has several of the older controls in one row.
_RECENT = ("days_frequency", "weeks_frequency", "months_frequency", "plain_on", "plain_months")
_UNITS = (controls.DAYS, controls.WEEKS, controls.MONTHS)
_OPTIONAL = {
    controls.DAILY: ("plain_weekdays", "plain_day"),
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
        if kind in (controls.DAILY, controls.CALENDAR):
            return not self.lists(controls.DAYS)
        return self._is_recent or kind not in _UNITS

    def fit(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Adapt "Repeats" control values to this page, or return {} if it cannot show them all.

        On a page with only the older controls, days, weeks and months become the DAILY choice.
        """
        if not values:
            return {}
        kind, names = values["kind"], controls.controls_of(values)
        selected = {name for name in names if values.get(name) not in _NEUTRAL}
        if not self._is_recent and kind in _UNITS:
            kind = controls.DAILY
        fitted = {**values, "kind": kind}
        is_shown = all(name in self for name in selected) and selected <= {
            *controls.controls_of(fitted)
        }
        return fitted if is_shown and self.can_save(fitted) else {}

    @property
    def _is_recent(self) -> bool:
        return any(name in self for name in _RECENT)


def _derived_fields(values: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the model fields that ``to_columns()`` computes from the controls."""
    frequency = controls.frequency_of(values)
    if frequency == controls.FEW:
        return ("calendar_unit", "calendar_time")
    is_rule = values["kind"] in (*_UNITS, controls.YEARS, controls.DAILY)
    return ("cron",) if is_rule or frequency == controls.PERIOD else ()
