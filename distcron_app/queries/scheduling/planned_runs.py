"""Compute the runs that each schedule will start in a period, counting them cheaply if possible."""

from __future__ import annotations

import dataclasses
import heapq
import itertools
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Case, F, Q, When

from distcron_app.clock import EPOCH
from distcron_app.errors import TimetableError
from distcron_app.models import TIMETABLE_FIELDS, Schedule, timetable_of
from distcron_app.models.job_targets import job_label, job_target
from distcron_app.models.predictions import Prediction
from distcron_app.models.timetables import skipped_days
from distcron_app.timetable.calendars import Exclusions
from distcron_app.timetable.forecast import Stretch, end_of_runs
from distcron_app.timetable.kinds import MICROSECOND, Timetable
from distcron_app.timetable.rules import runs_left
from distcron_app.timetable.spread import with_jitter

_TIMED_PAUSE = Q(state=Schedule.State.PAUSED, paused_until__isnull=False)
_COLUMNS = (
    *("pk", "state", "job", "target", "starts_at", "ends_at", "max_runs", "runs_planned"),
    *("calendar_id", "calendar__revision", "calendar_action"),
    *("spread_by", "spread_seconds", "spread_key", "limited_from", "recent_plan"),
)


@dataclasses.dataclass(slots=True, kw_only=True)
class PlannedRuns:
    """One schedule's future runs, which can be counted or listed for any period.

    A period includes its start, but not its end.
    """

    pk: int
    job: str
    timezone: str
    timetable: Timetable
    # The days on which the schedule skips its runs.
    exclusions: Exclusions | None
    # The scheduled times in the range (after, until] get runs, up to a maximum of runs_left.
    after: datetime
    until: datetime | None
    runs_left: int | None
    # The due times of the missed runs that start at the end of a pause.
    catch_up: Sequence[datetime]
    # The start jitter. ``delay`` is a fixed delay for every run. For random jitter, the other two
    # fields have its maximum and the options to compute it from.
    delay: timedelta
    random_seconds: int
    random_options: Any

    def split(self, start: datetime, end: datetime) -> tuple[list[Stretch], list[datetime]]:
        """Return the runs that are due in the period, in two lists.

        The first has ``Stretch`` ranges of scheduled times, which can be counted in bulk. The
        second has the individual due times of catch-up runs and of runs with random jitter.
        """
        if self.random_seconds:
            return [], list(self.due_times(start, end))
        return self._stretches(start, end), self._catch_up(start, end)

    def count(self, start: datetime, end: datetime) -> int:
        """Count the runs that are due in the period."""
        # Random jitter can only move runs near the edges of the period into or out of it. Count the
        # inner runs in bulk, and check the runs at the edges one by one.
        inner_end = max(start, end - timedelta(seconds=self.random_seconds))
        count = sum(stretch.size for stretch in self._stretches(start, inner_end))
        if self.random_seconds:
            earliest = start - timedelta(seconds=self.random_seconds)
            edges = itertools.chain(self._times(earliest, start), self._times(inner_end, end))
            count += sum(start <= self._spread(at) < end for at in edges)
        return count + len(self._catch_up(start, end))

    def due_times(self, start: datetime, end: datetime) -> Iterator[datetime]:
        """Yield the due times in the period, in order."""
        times = self._spread_times(start, end) if self.random_seconds else self._times(start, end)
        return iter(heapq.merge(self._catch_up(start, end), times)) if self.catch_up else times

    def _catch_up(self, start: datetime, end: datetime) -> list[datetime]:
        return [at for at in self.catch_up if start <= at < end] if self.catch_up else []

    def _times(self, start: datetime, end: datetime) -> Iterator[datetime]:
        """Yield the due times in the period, before any random jitter."""
        for stretch in self._stretches(start, end):
            yield from stretch.due_times()

    def _spread_times(self, start: datetime, end: datetime) -> Iterator[datetime]:
        waiting: list[datetime] = []
        for at in self._times(start - timedelta(seconds=self.random_seconds), end):
            # Jitter only delays runs, so no later run can be due before this scheduled time. Yield
            # the due times up to that point.
            while waiting and waiting[0] <= at:
                yield heapq.heappop(waiting)
            if start <= (due_at := self._spread(at)) < end:
                heapq.heappush(waiting, due_at)
        yield from sorted(waiting)

    def _spread(self, at: datetime) -> datetime:
        return with_jitter(self.random_options, self.pk, at)

    def _stretches(self, start: datetime, end: datetime) -> list[Stretch]:
        shift = self.delay + MICROSECOND
        self._apply_run_limit(end - shift)
        return list(self._allowed(start - shift, end - shift))

    def _allowed(self, after: datetime, until: datetime) -> Iterable[Stretch]:
        after, until = max(after, self.after), min(until, self.until or until)
        return Stretch(self.timetable, after, until, self.delay).without(self.exclusions)

    def _apply_run_limit(self, until: datetime) -> None:
        """Replace ``runs_left`` with an end time, if the limit is reached by ``until``."""
        if self.runs_left and (
            end := end_of_runs(self._allowed(self.after, until), self.runs_left)
        ):
            self.until, self.runs_left = end, None


def read_planned_runs(now: datetime) -> list[PlannedRuns]:
    """Return the runs from the current minute on, of the schedules that will run here.

    One query, and another if any schedule has a timed pause.
    """
    start = now.replace(second=0, microsecond=0)
    schedules = Schedule.objects.here().exclude(kind=Schedule.Kind.MANUAL).order_by("pk")
    annotated = schedules.filter(Q(state=Schedule.State.ACTIVE) | _TIMED_PAUSE).annotate(
        target=job_target("name"),
        # Select these two datetimes only for the few schedules that need them, because parsing them
        # dominates the cost.
        limited_from=Case(When(max_runs__isnull=False, then=F("next_run_at"))),
        recent_plan=Case(
            When(~Q(spread_seconds=0) | Q(planned_from__gte=start), then=F("planned_from"))
        ),
    )
    rows = list(annotated.values_list(*_COLUMNS, *TIMETABLE_FIELDS, named=True))
    paused: dict[int, Schedule] = {}
    if any(row.state == Schedule.State.PAUSED for row in rows):
        paused = schedules.filter(_TIMED_PAUSE).select_related("calendar").in_bulk()
    planned = []
    for row in rows:
        try:
            runs = _planned(row, start)
            if row.state == Schedule.State.PAUSED:
                predicted = Prediction(paused[row.pk], now) if row.pk in paused else None
                if predicted is None or predicted.resumes_at is None:
                    continue
                runs.after = max(runs.after, predicted.resumes_at)
                runs.catch_up = sorted(predicted.catch_up.values())
                runs.runs_left = predicted.runs_left
        except TimetableError:
            # Leave out a schedule with invalid timing. Nodes will soon mark it as invalid.
            continue
        if runs.runs_left == 0:
            runs.until = runs.after
        planned.append(runs)
    return planned


def _planned(row: Any, start: datetime) -> PlannedRuns:
    calendar = None if row.calendar_id is None else (row.calendar_id, row.calendar__revision)
    is_random = row.spread_seconds and row.spread_by == Schedule.Spread.RANDOM
    delay = with_jitter(row, row.pk, EPOCH) - EPOCH if row.spread_seconds else timedelta()
    # For a schedule with ``max_runs``, start at next_run_at (``limited_from``). The earlier times
    # are already counted in runs_planned, and must not use up the limit again.
    firsts = (start - timedelta(seconds=row.spread_seconds), row.starts_at, row.limited_from)
    after = max(filter(None, firsts)) - MICROSECOND
    return PlannedRuns(
        pk=row.pk,
        job=job_label(row.job, row.target),
        timezone=row.timezone,
        timetable=timetable_of(row[len(_COLUMNS) :], calendar, row.calendar_action),
        exclusions=skipped_days(calendar, row.calendar_action),
        after=max(after, row.recent_plan or after),
        until=row.ends_at,
        runs_left=runs_left(row.max_runs, row.runs_planned),
        catch_up=(),
        delay=timedelta() if is_random else delay,
        random_seconds=row.spread_seconds if is_random else 0,
        random_options=row if is_random else None,
    )
