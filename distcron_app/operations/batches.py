"""Apply an action to many selected objects over several requests, so that none times out.

A request changes objects in steps for a few seconds, and responds with a form for the remaining
ids. Nothing is stored between requests. The action's idempotency key protects the objects that were
already changed, so any request can be repeated.
"""

import dataclasses
import re
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any

from django.core import signing
from django.db.models import Model, QuerySet
from django.utils.translation import gettext as _
from django.utils.translation import ngettext_lazy

from distcron_app.clock import Clock
from distcron_app.timetable.text.phrases import group_digits

# Keep requests short, so that even with one overlong step a request ends well within gunicorn's
# default timeout of 30 s.
_REQUEST_SECONDS = 5.0
_STEP_SECONDS = 3.0
_FIRST_STEP = 5
_BATCH_SIZE = 500  # the most rows that one query reads
_MAX_REASONS = 10
_SALT = "distcron.batch"
_WERE_SKIPPED = ngettext_lazy(
    "%(count)s was skipped. %(reason)s", "%(count)s were skipped. %(reason)s", "n"
)
_DEFERRED = ngettext_lazy("%s deferred call is left out.", "%s deferred calls are left out.")
WILL_BE_SKIPPED = ngettext_lazy(
    "%(count)s will be skipped. %(reason)s", "%(count)s will be skipped. %(reason)s", "n"
)


@dataclasses.dataclass(slots=True, kw_only=True)
class Batch:
    """The ``ids`` that remain of a selection of ``total`` objects, and the results so far."""

    ids: list[int]
    total: int = 0
    is_by_filter: bool = False
    # These fields keep the action away from objects that changed after the user selected them.
    # ``latest`` is the newest end of a run, or state change of a schedule, in the selection. A
    # retry skips runs that ended later. A resume skips pauses that began later, or whose reason is
    # not ``pause_reason`` if that is set. A cancellation stops only the runs in ``started``.
    latest: datetime | None = None
    pause_reason: str = ""
    started: list[int] | None = None
    step_size: int = _FIRST_STEP
    changed: int = 0
    unchanged: int = 0
    # The number of deferred calls that match the filter, but were left out of a cancellation.
    deferred: int = 0
    # The number of skipped objects for each reason.
    skipped: dict[str, int] = dataclasses.field(default_factory=dict)
    # JSON values that the user interface carries between requests, for use at the end.
    notes: dict[str, Any] = dataclasses.field(default_factory=dict)

    def __post_init__(self) -> None:
        self.total = max(self.total, len(self.ids))

    @classmethod
    def from_form(cls, data: Mapping[str, Any]) -> Batch:
        """Read the fields of ``form_fields()``. The batch is empty if they are damaged."""
        ids, total = parse_ids(data.get("ids", "")), data.get("total", "")
        if not data.get("progress"):
            return cls(ids=ids, total=int(total) if re.fullmatch("[0-9]{1,9}", total) else 0)
        try:
            state = signing.loads(data["progress"], salt=_SALT)
        except signing.BadSignature:
            return cls(ids=[])
        latest = state.pop("latest")
        return cls(ids=ids, latest=latest and datetime.fromisoformat(latest), **state)

    def form_fields(self) -> dict[str, str]:
        """Return the hidden fields that carry the batch to the next request.

        The ids share one field, because Django accepts only 1,000 fields by default.
        """
        names = (field.name for field in dataclasses.fields(self) if field.name != "ids")
        state = {name: getattr(self, name) for name in names}
        state["latest"] = self.latest and self.latest.isoformat()
        return {
            "ids": ",".join(map(str, self.ids)),
            "total": str(self.total),
            "progress": signing.dumps(state, salt=_SALT, compress=True),
        }

    def next_form(self, values: Mapping[str, Any]) -> dict[str, str]:
        """Return the form fields for the next request, repeating this form's ``values``.

        Times include their offset, because the next schedules may be in another time zone.
        """
        fields = {
            name: value.isoformat() if isinstance(value, datetime) else str(value or "")
            for name, value in values.items()
        }
        return fields | self.form_fields()

    @property
    def done(self) -> int:
        return self.total - len(self.ids)

    def as_json(self) -> dict[str, Any]:
        """Return the counts for the CLI and the API."""
        return {
            "total": self.total,
            "remaining": len(self.ids),
            "changed": self.changed,
            "unchanged": self.unchanged,
            "deferred": self.deferred,
            "skipped": [{"reason": text, "count": count} for text, count in self.skipped.items()],
        }

    def describe_deferred(self) -> str:
        return with_count(_DEFERRED, self.deferred) if self.deferred else ""

    def describe_skipped(self, message: Any = _WERE_SKIPPED) -> list[str]:
        """Return a sentence for each reason in ``skipped``.

        An example is "3 were skipped. Already ended." ``message`` is the lazy plural template for
        it.
        """
        return [
            message % {"n": count, "count": group_digits(count), "reason": reason}
            for reason, count in self.skipped.items()
        ]

    def first[M: Model](self, rows: QuerySet[M], size: int | None = None) -> list[M]:
        """Return the objects that still exist among the next ``size`` remaining ids.

        If all of those were deleted, try the following ids. Return [] if none is left.
        """
        size = size or _BATCH_SIZE
        for start in range(0, len(self.ids), size):
            if existing := list(rows.filter(pk__in=self.ids[start : start + size])):
                return existing
        return []

    def skip(self, reason: str, count: int = 1) -> None:
        """Count ``count`` objects as skipped, with the ``reason`` to show to the user."""
        if reason not in self.skipped and len(self.skipped) >= _MAX_REASONS:
            reason = _("Other reasons.")
        if count:
            self.skipped[reason] = self.skipped.get(reason, 0) + count

    def process[M: Model](
        self,
        rows: QuerySet[M],
        step: Callable[[list[M]], None],
        *,
        is_set_based: bool = False,
        seconds: float | None = None,
    ) -> None:
        """Pass the next objects to ``step``, at least once, until ``seconds`` have passed.

        ``rows`` is the queryset that loads them. Each call of ``step`` gets one object. With
        ``is_set_based``, it gets as many as it can change in a few seconds, and must add their
        number to ``changed``.
        """
        clock = Clock()
        deadline = clock.monotonic() + (_REQUEST_SECONDS if seconds is None else seconds)
        while self.ids:
            ids = self.ids[: min(self.step_size, _BATCH_SIZE) if is_set_based else 1]
            started, changed = clock.monotonic(), self.changed
            found = rows.in_bulk(ids)
            if existing := [found[pk] for pk in ids if pk in found]:
                step(existing)
                self._resize_step(self.changed - changed, clock.monotonic() - started)
            self.skip(_("Deleted in the meantime."), len(ids) - len(existing))
            del self.ids[: len(ids)]
            if clock.monotonic() >= deadline:
                return

    def _resize_step(self, changed: int, seconds: float) -> None:
        scale = _STEP_SECONDS / max(seconds, 0.001)
        if scale < 1:
            self.step_size = max(1, int(self.step_size * scale))
        else:
            # The step was fast, so enlarge the next one. Estimate its size from the number of rows
            # that were changed: unchanged rows are cheap, and say nothing about the cost of the
            # next ones.
            self.step_size = min(max(self.step_size, int(max(changed, 1) * scale)), _BATCH_SIZE)


def with_count(message: Any, count: int) -> str:
    """Format a lazy plural message, grouping the digits of the count."""
    return str(message % count).replace(str(count), group_digits(count), 1)


def parse_ids(text: str) -> list[int]:
    """Parse comma-separated ids, ignoring invalid and repeated ones."""
    # Ignore ids of more than 18 digits. They could exceed the column's range, which is an error on
    # some databases.
    return list(map(int, dict.fromkeys(re.findall("(?<![^,])[0-9]{1,18}(?![^,])", text))))
