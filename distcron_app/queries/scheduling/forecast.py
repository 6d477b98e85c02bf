"""Forecast the runs of all schedules: counted by minute, or listed in an agenda."""

import dataclasses
import heapq
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta, tzinfo
from typing import Any

from django.db.models import Case, F, Q, When

from distcron_app.clock import EPOCH
from distcron_app.errors import TimetableError
from distcron_app.models import TIMETABLE_FIELDS, Maintenance, Schedule, timetable_of
from distcron_app.models.job_targets import job_label, job_target
from distcron_app.models.predictions import Prediction
from distcron_app.models.timetables import skipped_days
from distcron_app.timetable.calendars import Exclusions
from distcron_app.timetable.forecast import MinuteCounter, Starts, Stretch, end_of_runs, sum_bitmaps
from distcron_app.timetable.kinds import MICROSECOND, Timetable, epoch_seconds
from distcron_app.timetable.rules import runs_left
from distcron_app.timetable.spread import with_jitter
from distcron_app.timetable.zones import changes_around

# A schedule that runs at least this often counts as background load.
_FREQUENT_MINUTES = 5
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

    The times during maintenance are left out. Two queries, and another if any schedule has a timed
    pause.
    """
    maintenance = Maintenance.objects.on().first()
    if maintenance and maintenance.until is None:
        return []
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
        if maintenance:
            runs.after = max(runs.after, maintenance.until - runs.delay - MICROSECOND)
            runs.catch_up = [max(at, maintenance.until) for at in runs.catch_up]
        if runs.runs_left == 0:
            runs.until = runs.after
        planned.append(runs)
    return planned


def _planned(row: Any, start: datetime) -> PlannedRuns:
    used = (row.calendar_id, row.calendar__revision, row.timezone)
    calendar = None if row.calendar_id is None else used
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


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Peak:
    """The ids of the schedules that start in the minute beginning at ``at``."""

    at: datetime
    schedules: Sequence[int]

    @property
    def until(self) -> datetime:
        return self.at + timedelta(minutes=1)

    @property
    def second(self) -> int:
        """Return the minute as a Unix timestamp."""
        return epoch_seconds(self.at)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The load in a five-minute period of the forecast. ``count`` is the number of runs.

    ``most`` is the highest number of runs in one minute, and ``together`` is the highest number of
    schedules that start in one minute. The first and last periods of a forecast may be shorter.
    """

    start: datetime
    end: datetime
    count: int
    most: int
    together: int


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class DstTransition:
    """A change of a zone's UTC offset. ``forward`` is negative if the clocks go back."""

    zone: str
    at: datetime
    forward: timedelta


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Forecast:
    """The number of scheduled runs in each minute from ``start``."""

    start: datetime
    counts: Sequence[int]
    # For each schedule with a run, by id: a bitmap of its minutes, and its number of runs.
    starts: Mapping[int, Starts]
    planned: Sequence[PlannedRuns]

    @property
    def zones(self) -> set[str]:
        return {runs.timezone for runs in self.planned}

    @property
    def schedules(self) -> int:
        """Return how many schedules have a run."""
        return len(self.starts)

    @property
    def total(self) -> int:
        return sum(self.counts)

    def busiest(self, limit: int) -> list[tuple[datetime, int]]:
        """Return the minutes with the most runs; earlier ones win ties."""
        nonempty = ((minute, count) for minute, count in enumerate(self.counts) if count)
        top = heapq.nsmallest(limit, nonempty, key=lambda pair: (-pair[1], pair[0]))
        return [(self._at(minute), count) for minute, count in top]

    def by_hour(self, zone: tzinfo) -> list[tuple[datetime, int]]:
        """Return the counts by local hour in ``zone``. The first and last may be partial."""
        minutes = ((self._at(minute), count) for minute, count in enumerate(self.counts))
        hours = []
        for _hour, group in itertools.groupby(minutes, lambda pair: local_hour(pair[0], zone)):
            times, counts = zip(*group, strict=True)
            hours.append((times[0], sum(counts)))
        return hours

    @property
    def frequent(self) -> list[tuple[int, int]]:
        """Return (schedule id, runs) for schedules that run every few minutes, busiest first.

        ``peaks()`` ignores these schedules, which would be part of every peak without being its
        cause.
        """
        threshold = len(self.counts) // _FREQUENT_MINUTES
        totals = [
            (pk, bitmap.total) for pk, bitmap in self.starts.items() if bitmap.total >= threshold
        ]
        return sorted(totals, key=lambda pair: (-pair[1], pair[0]))

    def peaks(self, limit: int) -> list[Peak]:
        """Return the minutes in which the most schedules start, ignoring frequent schedules.

        A peak has at least two schedules; earlier ones win ties.
        """
        frequent = {pk for pk, _count in self.frequent}
        rare = {pk: bitmap.minutes for pk, bitmap in self.starts.items() if pk not in frequent}
        sizes = enumerate(sum_bitmaps(rare.values(), len(self.counts)))
        top = heapq.nsmallest(limit, sizes, key=lambda pair: (-pair[1], pair[0]))
        return [
            Peak(
                at=self._at(minute),
                schedules=[pk for pk, minutes in rare.items() if minutes >> minute & 1],
            )
            for minute, size in top
            if size > 1
        ]

    def peak_at(self, second: int) -> Peak | None:
        """Return all schedules that start in the minute of a Unix timestamp.

        Return None if the minute is outside the forecast.
        """
        minute = (second - epoch_seconds(self.start)) // 60
        if not 0 <= minute < len(self.counts):
            return None
        ids = [pk for pk, bitmap in self.starts.items() if bitmap.minutes >> minute & 1]
        return Peak(at=self._at(minute), schedules=ids)

    def loads(self) -> list[Load]:
        """Return the load for each five-minute period."""
        simultaneous = sum_bitmaps(
            (bitmap.minutes for bitmap in self.starts.values()), len(self.counts)
        )
        first = epoch_seconds(self.start) // 60
        groups = itertools.groupby(range(len(self.counts)), lambda minute: (first + minute) // 5)
        return [
            Load(
                start=self._at(minutes[0]),
                end=self._at(minutes[-1] + 1),
                count=sum(self.counts[minute] for minute in minutes),
                most=max(self.counts[minute] for minute in minutes),
                together=max(simultaneous[minute] for minute in minutes),
            )
            for minutes in (list(group) for _five, group in groups)
        ]

    def _at(self, minute: int) -> datetime:
        return self.start + timedelta(minutes=minute)


def build_forecast(now: datetime, hours: int = 24) -> Forecast:
    """Count the runs due in each minute of the next ``hours``, from the current minute on."""
    counter, planned = MinuteCounter(now, hours), read_planned_runs(now)
    starts = {runs.pk: counter.add(*runs.split(counter.start, counter.end)) for runs in planned}
    return Forecast(
        start=counter.start,
        counts=counter.counts(),
        starts={pk: each for pk, each in starts.items() if each.total},
        planned=planned,
    )


def local_hour(at: datetime, zone: tzinfo) -> tuple[datetime, timedelta | None]:
    """Return the local hour of a minute with its UTC offset, since DST can repeat an hour."""
    local = at.astimezone(zone)
    return local.replace(minute=0, tzinfo=None), local.utcoffset()


def longest_wait(seconds: Iterable[float], slots: int) -> float:
    """Return the longest wait for a slot if runs with these durations are due together.

    >>> longest_wait([4, 4, 4, 4, 4], slots=2)
    8.0
    """
    free_at, start = [0.0] * slots, 0.0
    for length in seconds:
        start = heapq.heappop(free_at)
        heapq.heappush(free_at, start + length)
    return start


def dst_transitions(zones: Iterable[str], start: datetime, end: datetime) -> list[DstTransition]:
    """Return these zones' offset changes between ``start`` and ``end``, in order."""
    first, last = epoch_seconds(start), epoch_seconds(end)
    transitions = []
    for name in zones:
        changes = changes_around(name, first, last)
        for index, at in enumerate(changes.at):
            if first < at <= last:
                forward = timedelta(seconds=changes.starts[index] - changes.ends[index])
                transitions.append(
                    DstTransition(zone=name, at=EPOCH + timedelta(seconds=at), forward=forward)
                )
    return sorted(transitions, key=lambda change: (change.at, change.zone))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One run or a group of runs. ``at`` is the first due time; ``schedules`` has schedule ids."""

    at: datetime
    job: str
    schedules: Sequence[int]
    runs: int = 1


class Agenda:
    """The runs that are due from ``start`` up to, but excluding, ``end``."""

    def __init__(self, planned: Iterable[PlannedRuns], start: datetime, end: datetime) -> None:
        self._period = start, end
        self._counted = [(runs, count) for runs in planned if (count := runs.count(start, end))]

    @property
    def runs(self) -> int:
        return sum(count for _runs, count in self._counted)

    @property
    def schedules(self) -> int:
        """Return how many schedules have a run."""
        return len(self._counted)

    def by_run(self) -> Iterator[Entry]:
        """Yield an entry for each run, lazily, so the cost depends only on how many are read."""
        streams = (
            zip(runs.due_times(*self._period), itertools.repeat((runs.pk, runs.job)))
            for runs, _count in self._counted
        )
        for at, (pk, job) in heapq.merge(*streams):
            yield Entry(at=at, job=job, schedules=[pk])

    def by_schedule(self) -> list[Entry]:
        """Return an entry for each schedule with a run in the period, ordered by first run."""
        entries = [
            Entry(
                at=next(runs.due_times(*self._period)),
                job=runs.job,
                schedules=[runs.pk],
                runs=count,
            )
            for runs, count in self._counted
        ]
        return sorted(entries, key=lambda entry: entry.at)

    def by_job(self) -> list[Entry]:
        """Return an entry for each job, with its schedules in the order of their first runs."""
        jobs: dict[str, list[Entry]] = {}
        for entry in self.by_schedule():
            jobs.setdefault(entry.job, []).append(entry)
        return [
            Entry(
                at=entries[0].at,
                job=job,
                schedules=[entry.schedules[0] for entry in entries],
                runs=sum(entry.runs for entry in entries),
            )
            for job, entries in jobs.items()
        ]
