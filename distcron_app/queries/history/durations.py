"""Read the data for a schedule's duration charts, at a cost that does not grow with history."""

import itertools
import math
import statistics
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from django.db.models import OuterRef, QuerySet
from django.db.models.functions import Coalesce, Greatest

from distcron_app.database.instants import SecondsBetween
from distcron_app.database.plans import ByIndex, UnionOfSlices
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.queries.history.runs import TIMED_STATES

RECENT_RUNS = 200
_MAX_PERIODS, _RUNS_PER_PERIOD = 30, 24
_LAST_SUCCESSES = 5
# The runs for a median, and the schedules per query. SQLite allows 500 parts in a union.
_MEDIAN_RUNS, _MEDIANS_PER_QUERY = 40, 100
_INDEX = "distcron_run_ended"


class PeriodMedian(NamedTuple):
    """The median duration of the last successful runs in a period.

    ``at`` is when the latest of those runs ended.
    """

    at: datetime
    seconds: float


def timed_runs(schedule_id: int) -> list[Run]:
    """Return a schedule's latest succeeded and failed runs, newest first."""
    runs = _first_of_each((_ended(schedule_id, state) for state in TIMED_STATES), RECENT_RUNS)
    runs = runs.only("schedule_id", "state", "scheduled_at", "due_at", "started_at", "finished_at")
    return sorted(runs, key=lambda run: -run.pk)[:RECENT_RUNS]


def period_medians(schedule_id: int) -> list[PeriodMedian]:
    """Return median durations of successful runs in equal periods, oldest first, in two queries."""
    runs = _ended(schedule_id, Run.State.SUCCEEDED)
    ends = (ByIndex(each.values("finished_at")[:1], _INDEX) for each in (runs.reverse(), runs))
    first, last = Schedule.objects.filter(pk=schedule_id).values_list(*ends).first() or (None, None)
    if first is None or last is None or first == last:
        return []
    # Use whole days for a long history. Each period is then sampled at the same time of day, so a
    # daily peak does not look like a trend.
    unit = timedelta(days=1) if last - first > timedelta(days=3) else timedelta(minutes=1)
    step = unit * math.ceil((last - first) / unit / _MAX_PERIODS)
    periods = (
        runs.filter(finished_at__gt=last - step * (ago + 1), finished_at__lte=last - step * ago)
        for ago in range(math.ceil((last - first) / step))
    )
    sample = _first_of_each(periods, _RUNS_PER_PERIOD)
    by_period: dict[int, list[Any]] = {}
    for row in sorted(
        sample.values_list("finished_at", SecondsBetween("started_at", "finished_at"))
    ):
        by_period.setdefault((last - row[0]) // step, []).append(row)
    return [
        PeriodMedian(rows[-1][0], max(0.0, statistics.median_low(seconds for _at, seconds in rows)))
        for rows in by_period.values()
    ]


def recent_medians(schedule_ids: Sequence[int]) -> dict[int, float]:
    """Return the median duration of each schedule's last successes, however many runs wait."""
    durations: dict[int, list[float]] = {}
    for ids in itertools.batched(schedule_ids, _MEDIANS_PER_QUERY, strict=False):
        runs = _first_of_each((_ended(pk, Run.State.SUCCEEDED) for pk in ids), _MEDIAN_RUNS)
        rows = runs.values_list("schedule", SecondsBetween("started_at", "finished_at"))
        for pk, seconds in rows:
            durations.setdefault(pk, []).append(seconds)
    return {pk: statistics.median_low(seconds) for pk, seconds in durations.items()}


def with_longest_recent(schedules: QuerySet[Schedule]) -> QuerySet[Any, Any]:
    """Annotate ``longest``, the maximum duration in seconds of the last few successes, or 0."""
    runs = _ended(OuterRef("pk"), Run.State.SUCCEEDED)
    seconds = runs.values_list(SecondsBetween("started_at", "finished_at"))
    recent = (ByIndex(seconds[ago : ago + 1], _INDEX) for ago in range(_LAST_SUCCESSES))
    return schedules.annotate(longest=Greatest(*(Coalesce(each, 0.0) for each in recent)))


def _ended(schedule_id: int | OuterRef, state: str) -> RunQuerySet:
    runs = Run.objects.filter(schedule=schedule_id, state=state, finished_at__isnull=False)
    return runs.order_by("-schedule_id", "-state", "-finished_at")


def _first_of_each(ranges: Iterable[RunQuerySet], count: int) -> RunQuerySet:
    """Take the first ``count`` runs of each queryset, and return those that have started."""
    ids = UnionOfSlices((each.values("pk")[:count] for each in ranges), _INDEX)
    return Run.objects.filter(pk__in=ids, started_at__isnull=False).order_by()
