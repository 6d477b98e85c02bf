"""Carry the values that a dry run has validated over to the write that follows it."""

import dataclasses
from collections.abc import Mapping
from operator import attrgetter
from typing import Any

from distcron_app.models import DEFINED_FIELDS, Schedule

_NAMES = [name for name in DEFINED_FIELDS if name != "calendar"]
_values = attrgetter(*_NAMES)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Checked:
    """An entry's values after a dry run has validated them.

    ``base`` is the id and version of the stored schedule that they are valid for, or None for a new
    one.
    """

    base: tuple[int, int] | None
    values: tuple[Any, ...]
    calendar_id: int | None
    words: str

    @classmethod
    def of(
        cls, columns: Mapping[str, Any], before: Schedule | None, after: Schedule, words: str
    ) -> Checked | None:
        """Return the values of ``after``, or None if they depend on the time of the write."""
        # Validation anchors a new interval at the current time, so a dry run's anchor cannot be
        # reused.
        is_kept = before is not None and before.interval_anchor == after.interval_anchor
        if after.kind == Schedule.Kind.INTERVAL and not (is_kept or columns.get("interval_anchor")):
            return None
        values, calendar_id = _values(after), after.calendar_id
        return cls(base=_base(before), values=values, calendar_id=calendar_id, words=words)

    def fill(self, row: Schedule, stored: Schedule | None) -> bool:
        """Assign the validated values to ``row``, whose calendar must already be set.

        Return False instead if the stored schedule or the calendar has changed since the dry run.
        """
        if _base(stored) != self.base or row.calendar_id != self.calendar_id:
            return False
        vars(row).update(zip(_NAMES, self.values, strict=True))
        return True


def _base(stored: Schedule | None) -> tuple[int, int] | None:
    return None if stored is None else (stored.pk, stored.version)
