"""List the upcoming runs of a period in time order, singly or grouped by schedule or job."""

from __future__ import annotations

import dataclasses
import heapq
import itertools
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from distcron_app.queries.scheduling.planned_runs import PlannedRuns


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
