"""Run statistics per schedule: failure counts, durations and daily totals."""

import dataclasses
import itertools
import statistics
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

from django.db.models import Case, Count, Q, Sum, Value, When

from distcron_app.database.instants import (
    DatabaseNow,
    PeriodNumber,
    UtcDay,
    database_now,
)
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle.history.totals import Totals
from distcron_app.models import Run, RunDay, Schedule
from distcron_app.models.runs import HAS_FAILURES
from distcron_app.queries.history.runs import TIMED_STATES, BriefRun

# How long a failure counts as recent.
RECENT_PERIOD = timedelta(hours=24)
_MAX_RANKED_SCHEDULES = 2000


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class DayCounts:
    """A schedule's outcomes on one UTC day, including pruned runs."""

    day: date
    states: dict[str, int]

    @property
    def count(self) -> int:
        return sum(self.states.values())


def recent_failures(schedule_ids: Sequence[int]) -> dict[int, int]:
    """Return how many runs failed or were lost in the last 24 hours, by schedule id."""
    counted = _recent_failure_counts(schedule__in=schedule_ids)
    return dict(counted.values_list("schedule", "count"))


def by_recent_failures() -> Case:
    """Return an expression for ordering schedules by ``recent_failures()``. One query.

    A subquery would cost an index lookup for each of up to 100,000 schedules. Only the top
    ``_MAX_RANKED_SCHEDULES`` are ranked.
    """
    with_count: dict[int, list[int]] = {}
    counted = _recent_failure_counts().order_by("-count").values_list("schedule", "count")
    for schedule_id, count in counted[:_MAX_RANKED_SCHEDULES]:
        with_count.setdefault(count, []).append(schedule_id)
    whens = [When(pk__in=ids, then=Value(count)) for count, ids in with_count.items()]
    return Case(*whens, default=Value(0))


def _recent_failure_counts(**filters: Any) -> Any:
    recent = Run.objects.broken_since(DatabaseNow(-RECENT_PERIOD)).filter(**filters)
    return recent.values("schedule").annotate(count=Count("pk"))


def with_stored_failures(periods: Sequence[Totals]) -> list[Totals]:
    """Return consecutive periods' totals with the failed and lost runs that the run table has.

    Nodes cannot count a manual retry, a lock release or a late outcome. What they have counted
    beyond the table is kept only as far as that day's failures have been pruned.
    """
    seconds = (periods[1].start - periods[0].start) // timedelta(seconds=1)
    runs = Run.objects.broken_since(periods[0].start).of(SCHEDULES)
    counted = runs.values_list(PeriodNumber("finished_at", seconds=seconds)).annotate(Count("pk"))
    by_number = dict(counted)
    stored = [by_number.get(int(each.start.timestamp()) // seconds, 0) for each in periods]
    missing = [each.failed + each.lost - count for each, count in zip(periods, stored, strict=True)]
    pruned = Counter(pruned_failures(periods[0].day) if max(missing) > 0 else {})
    corrected = []
    for each, count, more in zip(periods, stored, missing, strict=True):
        # Pruning takes the oldest first, so the earlier periods of a day use up its number.
        kept = min(max(more, 0), pruned[each.day])
        pruned[each.day] -= kept
        corrected.append(dataclasses.replace(each, failed=count + kept, lost=0))
    return corrected


def pruned_failures(first: date) -> dict[date, int]:
    """Return how many failed and lost runs of schedules were pruned, by UTC day from ``first``."""
    days = RunDay.objects.filter(HAS_FAILURES, day__gte=first).order_by()
    days = days.exclude(schedule__in=Schedule.objects.of(TASKS).values("pk"))
    return dict(days.values_list("day").annotate(count=Sum("failed") + Sum("lost")))


def count_consecutive_failures(runs: Iterable[BriefRun]) -> int:
    """Count the failed and lost runs since the last success. ``runs`` are newest first."""
    outcomes = (run.state for run in runs if run.state in (*Run.BROKEN_STATES, Run.State.SUCCEEDED))
    return sum(1 for _state in itertools.takewhile(Run.BROKEN_STATES.__contains__, outcomes))


def daily_counts(schedule_id: int, days: int = 30, now: datetime | None = None) -> list[DayCounts]:
    """Return the counts for each of the last ``days`` UTC days, oldest first.

    An index covers the query. Existing and pruned runs are read in one statement, so concurrent
    pruning never changes a total.
    """
    today = (now or database_now()).astimezone(UTC).date()
    dates = [today - timedelta(days=ago) for ago in reversed(range(days))]
    counts = {day: dict.fromkeys(_ENDED_STATES, 0) for day in dates}
    for day, *numbers in _live_and_pruned(schedule_id, dates[0]):
        if day in counts:
            for state, number in zip(_ENDED_STATES, numbers, strict=True):
                counts[day][state] += number
    return [DayCounts(day=day, states=states) for day, states in counts.items()]


_ENDED_STATES = (*Run.ENDED_STATES, *Run.BROKEN_STATES)
_DAY_COLUMNS = ("day", *_ENDED_STATES)


def _live_and_pruned(schedule_id: int, first: date) -> Iterable[Any]:
    start = datetime.combine(first, time(), UTC)
    live = (
        Run.objects.filter(schedule=schedule_id, state__in=_ENDED_STATES, finished_at__gte=start)  # type: ignore[misc]
        .order_by()
        .annotate(day=UtcDay("finished_at"))
        .values("day")
        .annotate(
            # Count finished_at rather than the id, because it is in the index.
            **{state: Count("finished_at", filter=Q(state=state)) for state in _ENDED_STATES}
        )
    )
    pruned = RunDay.objects.filter(schedule=schedule_id, day__gte=first).order_by()
    both = live.values_list(*_DAY_COLUMNS).union(pruned.values_list(*_DAY_COLUMNS), all=True)
    # Clear the ordering. Django would apply Meta.ordering, whose column is not in the union.
    return both.order_by()


def p95_duration(runs: Iterable[Run]) -> timedelta | None:
    """Return the 95th percentile duration of succeeded and failed runs, or None."""
    durations = sorted(
        run.finished_at - run.started_at
        for run in runs
        if run.state in TIMED_STATES and run.started_at and run.finished_at
    )
    return durations[(len(durations) * 95 - 1) // 100] if durations else None


def median_duration_seconds(runs: Iterable[BriefRun]) -> float | None:
    """Return the median duration of succeeded runs, or None."""
    durations = [run.duration_seconds for run in runs if run.state == Run.State.SUCCEEDED]
    known = [seconds for seconds in durations if seconds is not None]
    return statistics.median_low(known) if known else None
