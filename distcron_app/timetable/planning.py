"""Decide a schedule's due times by its calendar, misfire policy, deadline, jitter and run limit.

Nodes use this module to create runs, and predictions use it to reach the same decisions in advance.
"""

import dataclasses
import functools
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from distcron_app.timetable.calendars import Excluding, Exclusions
from distcron_app.timetable.kinds import MICROSECOND, Timetable
from distcron_app.timetable.rules import (
    RUN_LATEST,
    SHORTEST_CATCHUP,
    Span,
    first_after,
    latest,
    plan,
)
from distcron_app.timetable.spread import with_jitter


@dataclasses.dataclass(frozen=True, eq=False, kw_only=True)
class SchedulingRules:
    """A schedule's timing and policies. Schedules with equal rules share one instance."""

    # These fields are named after the Schedule columns that a node reads them from.
    lock_level: str
    overlap: str
    max_active: int | None
    misfire: str
    misfire_grace_seconds: int | None
    catchup_window_seconds: int | None
    catchup_max: int
    catchup_per_minute: int | None
    start_deadline_seconds: int | None
    max_runs: int | None
    ends_at: datetime | None
    calendar_id: int | None
    calendar_action: str
    spread_by: str
    spread_seconds: int
    spread_key: str
    # The values of TIMETABLE_FIELDS, from which a node builds the timetable.
    columns: tuple[Any, ...] = ()

    @classmethod
    def of(cls, row: object) -> SchedulingRules:
        """Return the policies of a schedule, or of a named row with the POLICY_COLUMNS."""
        return cls(**{name: getattr(row, name) for name in POLICY_COLUMNS})

    @functools.cached_property
    def is_plain(self) -> bool:
        """Return True if no policy can affect a run that is on time."""
        return (
            self.calendar_id is None
            and self.spread_seconds == 0
            and self.start_deadline_seconds is None
            and self.max_runs is None
        )

    def may_be_late(self, late: timedelta) -> bool:
        """Return whether a single missed run, overdue by ``late``, still runs as if on time.

        That is so under the "run_latest" policy, within the catch-up window.
        """
        window = self.catchup_window or SHORTEST_CATCHUP
        return self.misfire == RUN_LATEST and late <= window

    @property
    def catchup_window(self) -> timedelta | None:
        if self.catchup_window_seconds is None:
            return None
        return timedelta(seconds=self.catchup_window_seconds)


POLICY_COLUMNS = tuple(
    field.name for field in dataclasses.fields(SchedulingRules) if field.name != "columns"
)


class Step(NamedTuple):
    """The planner's decision on which due times run, wait or are skipped.

    ``run`` is the scheduled time to run now. ``queue`` holds the times to catch up, each with its
    due time. ``skips`` holds the times that do not run, each with a ``Run.Reason``. ``next`` is the
    first scheduled time that is left for a later step.
    """

    next: datetime | None
    skips: Sequence[tuple[Span, str]]
    run: datetime | None = None
    queue: tuple[tuple[datetime, datetime], ...] = ()


class SchedulePlanner:
    """Decides which of one schedule's due times run, are caught up or are skipped.

    ``exclusions`` are the holidays on which it skips its runs.
    """

    def __init__(
        self,
        pk: int,
        rules: SchedulingRules,
        timetable: Timetable,
        exclusions: Exclusions | None,
        grace_seconds: float,
    ) -> None:
        self._pk, self._rules, self._exclusions = pk, rules, exclusions
        self._grace = timedelta(seconds=grace_seconds)
        self._timetable = self._allowed = timetable
        if exclusions is not None:
            self._allowed = Excluding(timetable=timetable, exclusions=exclusions)

    def step(self, due_from: datetime, now: datetime, runs_left: int | None = None) -> Step:
        """Decide what happens to the due time ``due_from``, and to later times missed with it.

        ``runs_left`` is how many more runs ``max_runs`` allows, or None if there is no limit.
        """
        rules = self._rules
        if self._exclusions is not None and self._exclusions.excluded(due_from):
            span = self._excluded_span(due_from, now)
            return Step(self._after(span.last), [(span, "calendar")])
        planned = plan(
            self._allowed,
            due_from=due_from,
            now=now,
            misfire_grace=self._grace,
            misfire=rules.misfire,
            catchup_window=rules.catchup_window,
            catchup_max=rules.catchup_max,
            ends_at=rules.ends_at,
        )
        spans = ((planned.misfired, "misfire"), (planned.coalesced, "coalesced"))
        skips = [(span, reason) for span, reason in spans if span is not None]
        times, next_at = [planned.run, *planned.then] if planned.run else [], planned.next
        if runs_left is not None and len(times) > (most := max(1, runs_left)):
            # Plan no more runs than the limit allows. The later times stay due, because a planned
            # run may yet be skipped, which leaves room for them.
            times, next_at = times[:most], times[most]
        expired = [at for at in times if self.has_expired(at, now)]
        skips += [(Span(first=at, last=at, count=1), "expired") for at in expired]
        runs = [at for at in times if at not in expired]
        if self._exclusions is not None:
            # Take the next time from the full timetable, including excluded days, so that excluded
            # times become due and are recorded as skipped.
            next_at = self._after(max([due_from, *runs, *(span.last for span, _ in skips)]))
        run = runs.pop(0) if planned.run in runs else None
        return Step(next_at, skips, run, self._paced(runs, now) if runs else ())

    def has_expired(self, at: datetime, now: datetime) -> bool:
        """Return True if the start deadline of this scheduled time is before ``now``."""
        if (seconds := self._rules.start_deadline_seconds) is None:
            return False
        return now > with_jitter(self._rules, self._pk, at) + timedelta(seconds=seconds)

    def _paced(self, times: list[datetime], now: datetime) -> tuple[tuple[datetime, datetime], ...]:
        rate = self._rules.catchup_per_minute
        interval = timedelta(minutes=1) / rate if rate else timedelta()
        return tuple((at, now + interval * place) for place, at in enumerate(times, 1))

    def _excluded_span(self, first: datetime, now: datetime) -> Span:
        """Return the span of due, excluded times from ``first`` to the next allowed time."""
        allowed_at = first_after(self._allowed, first, ends_at=self._rules.ends_at)
        end = min(now, allowed_at - MICROSECOND if allowed_at else self._rules.ends_at or now)
        last = latest(self._timetable, after=first, until=end) or first
        return Span(first=first, last=last, count=1 + self._timetable.count(first, last))

    def _after(self, at: datetime) -> datetime | None:
        return first_after(self._timetable, at, ends_at=self._rules.ends_at)
