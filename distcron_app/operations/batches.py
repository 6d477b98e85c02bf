"""Split an action on many schedules over several requests, so that none times out.

The response to each batch is the same form for the remaining ids, submitted by a script or by its
button. The idempotency key protects schedules that were already changed.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.db.models import QuerySet
from django.utils.translation import gettext as _

from distcron_app.models import Schedule

_BATCH_SIZE = 500  # each schedule takes a few milliseconds


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """This request's schedules, the remaining ids, and the size of the whole selection."""

    schedules: Sequence[Schedule]
    rest: Sequence[int]
    total: int

    @property
    def ids(self) -> str:
        """Return the ids of this and all later batches as a form value."""
        return _as_text([*(schedule.pk for schedule in self.schedules), *self.rest])

    @property
    def done(self) -> int:
        """Return the number of schedules processed once this batch is complete."""
        return self.total - len(self.rest)

    @property
    def completion_message(self) -> str:
        """Return the message to show after the last of several batches, otherwise ""."""
        is_last_of_several = not self.rest and self.total > len(self.schedules)
        return _("All %d schedules were processed.") % self.total if is_last_of_several else ""

    def next_form(self, values: Mapping[str, Any]) -> dict[str, str]:
        """Return the form fields for the next batch, repeating this form's ``values``.

        Times include their offset, because the next schedules may be in another time zone.
        """
        fields = {
            name: value.isoformat() if isinstance(value, datetime) else str(value or "")
            for name, value in values.items()
        }
        return fields | {"ids": _as_text(self.rest), "total": str(self.total)}


def first_batch(
    schedules: QuerySet[Schedule], ids: Sequence[int], *, total: str = "", size: int | None = None
) -> Batch:
    """Return the first batch of the schedules with these ids, skipping deleted ones.

    ``total`` is the form value from the previous batch.
    """
    size = size or _BATCH_SIZE
    existing: list[Schedule] = []
    end = 0
    while not existing and end < len(ids):
        existing = list(schedules.filter(pk__in=ids[end : end + size]).order_by("name", "pk"))
        end += size
    initial_total = int(total) if total.isascii() and total.isdigit() and len(total) < 10 else 0
    return Batch(schedules=existing, rest=ids[end:], total=max(initial_total, len(ids)))


def parse_ids(text: str) -> list[int]:
    """Parse comma-separated ids, ignoring invalid and repeated ones."""
    # A longer id could exceed the column's range, which is an error on some databases.
    return list(map(int, dict.fromkeys(re.findall("(?<![^,])[0-9]{1,18}(?![^,])", text))))


def _as_text(ids: Sequence[int]) -> str:
    return ",".join(map(str, ids))
