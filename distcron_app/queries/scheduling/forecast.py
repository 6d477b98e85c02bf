"""Forecast the runs of all schedules: counted by minute, or listed in an agenda."""

from __future__ import annotations

import dataclasses
import heapq
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta, tzinfo

from distcron_app.clock import EPOCH
from distcron_app.queries.scheduling.planned_runs import PlannedRuns, read_planned_runs
from distcron_app.timetable.forecast import MinuteCounter, Starts, sum_bitmaps
from distcron_app.timetable.kinds import epoch_seconds
from distcron_app.timetable.zones import changes_around

# A schedule that runs at least this often counts as background load.
_FREQUENT_MINUTES = 5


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

        def hour(entry: tuple[int, int]) -> tuple[datetime, timedelta | None]:
            local = self._at(entry[0]).astimezone(zone)
            return local.replace(minute=0, tzinfo=None), local.utcoffset()

        return [
            (self._at(minutes[0][0]), sum(count for _minute, count in minutes))
            for minutes in (
                list(group) for _hour, group in itertools.groupby(enumerate(self.counts), hour)
            )
        ]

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
