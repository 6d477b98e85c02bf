"""The result of ``explain_time()``."""

from __future__ import annotations

import dataclasses
from datetime import datetime

from django.utils.translation import gettext as _

from distcron_app.models import (
    Run,
)
from distcron_app.queries.run_explanations.maintenance import MaintenancePeriod

# The schedule field that controls each skip reason.
FIELD_BY_SKIP_REASON = {
    Run.Reason.OVERLAP: "overlap",
    Run.Reason.MISFIRE: "misfire",
    Run.Reason.COALESCED: "misfire",
    Run.Reason.EXPIRED: "start_deadline_seconds",
    Run.Reason.CALENDAR: "calendar",
    Run.Reason.ENVIRONMENT: "environments",
}
# The schedule field behind each explanation code.
_FIELD_BY_CODE = {
    f"skipped_{reason.value}": name for reason, name in FIELD_BY_SKIP_REASON.items()
} | {
    "not_in_rule": "cron",
    "no_timetable": "kind",
    "before_start": "starts_at",
    "after_end": "ends_at",
    "calendar": "calendar",
    "calendar_moved": "calendar_action",
    "clock_gap": "gap",
    "clock_fold": "fold",
    "beyond_max_runs": "max_runs",
    "environment": "environments",
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Detail:
    """One piece of supporting evidence. ``code`` is stable, and ``label`` is translated."""

    code: str
    label: str
    value: datetime | str | int

    @property
    def is_instant(self) -> bool:
        """Return True if the value is a datetime, to be shown in the user's time zone."""
        return isinstance(self.value, datetime)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TimeExplanation:
    """The explanation for the time ``at``: a stable ``code``, a sentence and the evidence."""

    at: datetime
    code: str
    sentence: str
    facts: tuple[Detail, ...] = ()
    run: Run | None = None

    @property
    def field(self) -> str:
        """Return the schedule field that caused this outcome, or ""."""
        return _FIELD_BY_CODE.get(self.code, "")


def maintenance_details(period: MaintenancePeriod | None) -> list[Detail]:
    """Return the start and the end of a maintenance period, as far as they are known."""
    if period is None:
        return []
    ends = (
        ("maintenance_from", _("maintenance from"), period.since),
        ("maintenance_until", _("maintenance until"), period.until),
    )
    return [Detail(code=code, label=label, value=at) for code, label, at in ends if at]
