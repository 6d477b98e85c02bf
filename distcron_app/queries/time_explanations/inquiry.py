"""The question of ``explain_time()`` with its records, and the form of the answer."""

import dataclasses
import functools
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from django.db.models import Q, Subquery
from django.utils.translation import gettext as _

from distcron_app.database.plans import Derived
from distcron_app.models import (
    TIMETABLE_FIELDS,
    AuditEntry,
    ChainStart,
    Run,
    Schedule,
)
from distcron_app.models.runs import unindexed
from distcron_app.models.zones import zone_or_default
from distcron_app.queries.run_explanations.maintenance import MaintenancePeriod
from distcron_app.timetable.calendars import Excluding
from distcron_app.timetable.kinds import MICROSECOND, Timetable, WallTimetable, parts
from distcron_app.timetable.rules import clock_change

SECOND = timedelta(seconds=1)
# The maximum number of scheduled times to search around a DST gap. A gap is shorter than three
# hours, so this is enough to find the times that were moved out of it.
_MAX_GAP_TIMES = 400
_RULE_FIELDS = frozenset(
    {*TIMETABLE_FIELDS, "starts_at", "ends_at", "max_runs", "calendar", "calendar_action"}
)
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


class Detail(NamedTuple):
    """One piece of supporting evidence. ``code`` is stable, and ``label`` is translated."""

    code: str
    label: str
    # ``Inquiry.answer()`` leaves out a detail whose value is None.
    value: datetime | str | int | None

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


def maintenance_details(period: MaintenancePeriod | None) -> Iterator[Detail]:
    if period is not None:
        yield Detail("maintenance_from", _("maintenance from"), period.since)
        yield Detail("maintenance_until", _("maintenance until"), period.until)


@dataclasses.dataclass(frozen=True, slots=True)
class ResolvedTime:
    """The requested time, resolved in the schedule's time zone.

    ``at`` is the scheduled time within the requested second, if there is one. ``wall`` is the naive
    local time, and ``skipped`` is True if it falls in a DST gap.
    """

    at: datetime
    wall: datetime
    skipped: bool = False
    note: str = ""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Inquiry:
    """The schedule and time to explain, with lazily loaded runs and audit entries."""

    schedule: Schedule
    rule: Timetable
    time: ResolvedTime
    now: datetime
    problem: str
    with_audit: bool

    @property
    def at(self) -> datetime:
        return self.time.at

    def answer(
        self, code: str, sentence: str, *details: Detail, run: Run | None = None
    ) -> TimeExplanation:
        """Return the explanation, with the details that every one has before ``details``."""
        local_time = Detail("wall_time", _("local time"), self.time.note or None)
        rule = Detail("rule", _("current schedule"), self._in_words)
        facts = tuple(each for each in (local_time, rule, *details) if each.value is not None)
        return TimeExplanation(at=self.at, code=code, sentence=sentence, facts=facts, run=run)

    @functools.cached_property
    def _in_words(self) -> str:
        return self.schedule.in_words()

    @functools.cached_property
    def runs(self) -> Sequence[Run]:
        """Return the scheduled, manual and chained runs for this second, newest first."""
        second = self.at.replace(microsecond=0)

        def within(column: str) -> Q:
            return Q(**{f"{column}__gte": second, f"{column}__lt": second + SECOND})

        own = Q(schedule=self.schedule.pk)
        # A chained run inherits its time from the schedule that triggered it.
        started = ChainStart.objects.filter(own & within("scheduled_at")).order_by("pk")
        conditions = (
            own & within("scheduled_at"),
            own & within("nominal_at"),
            within("effective_at") & Q(unindexed(own)),
            Q(pk=Subquery(started.values("pk")[:1])),
        )
        # Use a union, because with OR the database would read all runs of the schedule.
        first, *others = (Run.objects.filter(each).order_by().values("pk") for each in conditions)
        runs = Run.objects.filter(pk__in=Derived(first.union(*others, all=True).order_by()))
        return list(runs.select_related("node", "schedule").order_by("-id"))

    @property
    def planned(self) -> Run | None:
        """Return the regularly scheduled run, if there is one."""
        return next((run for run in self.runs if run.scheduled_at), None)

    @functools.cached_property
    def entries(self) -> Sequence[AuditEntry]:
        """Return the schedule's audit entries, oldest first."""
        entries = AuditEntry.objects.filter(object_type="schedule", object_id=str(self.schedule.pk))
        return list(entries.order_by("at", "id"))

    @property
    def was_replanned(self) -> bool:
        """Return True if the schedule was rescheduled since the time, so its timing may differ."""
        planned_from = self.schedule.planned_from
        return planned_from is not None and planned_from > self.at

    @property
    def rule_edit(self) -> AuditEntry | None:
        """Return the audit entry of the first edit of the schedule's timing after the time."""
        for entry in self.entries:
            is_later_edit = entry.at > self.at and entry.verb == AuditEntry.Verb.CHANGE
            if is_later_edit and _RULE_FIELDS.intersection(entry.after or {}):
                return entry
        return None


def resolve_time(schedule: Schedule, rule: Timetable, when: datetime) -> ResolvedTime:
    tz = zone_or_default(schedule.timezone)
    if when.tzinfo is not None:
        at = _snap_to_rule(rule, when.astimezone(UTC).replace(microsecond=0))
        return ResolvedTime(at, at.astimezone(tz).replace(tzinfo=None))
    wall = when.replace(microsecond=0)
    passes = [wall.replace(tzinfo=tz, fold=fold).astimezone(UTC) for fold in (0, 1)]
    shown = [each.astimezone(tz).replace(tzinfo=None) for each in passes]
    if wall not in shown:
        return _resolve_dst_gap(rule, wall, passes)
    first, second = _snap_to_rule(rule, passes[0]), _snap_to_rule(rule, passes[1])
    if passes[0] == passes[1]:
        return ResolvedTime(first, wall)
    if not rule.matches(first) and rule.matches(second):
        return ResolvedTime(
            second, wall, note=_("This local time occurs twice because of DST. Showing the second.")
        )
    return ResolvedTime(
        first, wall, note=_("This local time occurs twice because of DST. Showing the first.")
    )


def _snap_to_rule(rule: Timetable, second: datetime) -> datetime:
    """Return the scheduled time within this second, or the second itself if there is none."""
    scheduled_at = rule.next_after(second - MICROSECOND)
    return scheduled_at if scheduled_at is not None and scheduled_at < second + SECOND else second


def _resolve_dst_gap(rule: Timetable, wall: datetime, passes: Sequence[datetime]) -> ResolvedTime:
    """Resolve a local time in a DST gap to the scheduled time that replaces it, if any."""
    note = _("This local time does not exist because of DST.")
    if any(matches_local_time(part, wall) for part in parts(without_calendar(rule))):
        around = rule.between(min(passes) - MICROSECOND, max(passes), limit=_MAX_GAP_TIMES)
        for at in around:
            change = clock_change(without_calendar(rule), at)
            if change is not None and change.kind == "gap":
                return ResolvedTime(at, wall, note=note)
    return ResolvedTime(max(passes), wall, skipped=True, note=note)


def matches_local_time(part: Timetable, wall: datetime) -> bool:
    """Return True if the rule matches this local time, ignoring DST."""
    if not isinstance(part, WallTimetable) or not dataclasses.is_dataclass(part):
        return False
    return bool(dataclasses.replace(part, timezone="UTC").matches(wall.replace(tzinfo=UTC)))


def without_calendar(rule: Timetable) -> Timetable:
    return rule.timetable if isinstance(rule, Excluding) else rule
