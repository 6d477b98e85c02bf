"""Monotonic per-schedule outcome counters for the metrics.

Nodes only maintain overall ``totals``. Schedules with their own series are counted here,
incrementally, from a cursor in one shared row. Pruning therefore subtracts nothing, and the cost
depends only on the runs that ended since the last count.

An outcome can be stored long after its ``finished_at``, for example while the table is locked. So
the row also remembers which runs were still active or lost, and the highest id that it has seen.

The remainder covers all other schedules. It is the previous count's totals minus the per-schedule
counters. Those counters are always ahead of the previous totals, so their runs are never counted in
the remainder. Such a mistake would be permanent, because a counter must not decrease.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Case, Count, Max, Q, Sum, Value, When

from distcron_app.database.connection import atomic
from distcron_app.database.instants import DatabaseNow, SecondsBetween, database_now
from distcron_app.database.plans import rarely
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import Run, RunQuerySet, Schedule, ScheduleCounts, ScheduleQuerySet
from distcron_app.models.runs import unindexed

OUTCOMES = ("succeeded", "failed", "cancelled", "lost", "skipped")
# Histogram buckets, in seconds.
DURATION_BOUNDS = (0.1, 1, 5, 15, 60, 300, 900, 3600, 14_400)
_COUNT_EVERY = timedelta(seconds=10)
# Outcomes are usually stored within this time after ``finished_at``.
_SETTLED_AFTER = timedelta(seconds=5)
# How long the node of a lost run is expected to report its outcome.
_LATE_REPORT = timedelta(days=1)
_ZEROS = (0,) * len(OUTCOMES)
type Counts = Sequence[int]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class DurationHistogram:
    """A duration histogram. ``within`` has the cumulative count for each of ``DURATION_BOUNDS``."""

    within: Counts = (0,) * len(DURATION_BOUNDS)
    count: int = 0
    seconds: float = 0.0

    def __add__(self, other: DurationHistogram) -> DurationHistogram:
        return DurationHistogram(
            within=_sum(self.within, other.within),
            count=self.count + other.count,
            seconds=self.seconds + other.seconds,
        )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class OutcomeCounts:
    """Run counts in the order of ``OUTCOMES``: by schedule key, and in ``rest`` for all others.

    ``seconds`` is the total duration by schedule key. ``durations`` covers the runs whose schedule
    had its own series when they ended, apart from tasks. ``tasks`` has the path for each key that
    is a task's.
    """

    schedules: Mapping[str, Counts]
    rest: Counts
    seconds: Mapping[str, float]
    durations: DurationHistogram
    tasks: Mapping[str, str]


def count_outcomes(totals: Counts, limit: int) -> OutcomeCounts:
    """Split ``totals`` into counts for up to ``limit`` schedules and a remainder.

    The counts are up to 20 seconds old. One query, plus a few for the first caller every 10
    seconds.
    """
    is_fresh = ScheduleCounts.objects.filter(
        until__gt=DatabaseNow(-_COUNT_EVERY - _SETTLED_AFTER), until__lte=DatabaseNow()
    )
    row = is_fresh.first() or _update_counts(totals, limit)
    counts = row.counts
    return OutcomeCounts(
        schedules=counts["schedules"],
        rest=counts["rest"],
        # A row that an earlier release stored may lack the following keys.
        seconds=counts.get("seconds", {}),
        durations=DurationHistogram(**counts.get("durations", {})),
        tasks=counts.get("tasks", {}),
    )


def _update_counts(totals: Counts, limit: int) -> ScheduleCounts:
    """Add the runs that ended since the last count, unless another process just did."""
    until = database_now() - _SETTLED_AFTER
    with atomic():
        row, _is_new = ScheduleCounts.objects.select_for_update().get_or_create(
            pk=ScheduleCounts.ONLY, defaults={"until": until}
        )
        if row.until > database_now():
            # The cursor is in the future, so the database clock was set back. Move the cursor back
            # too, or nothing would be counted until the clock catches up.
            row.until = until
        elif row.counts and until - row.until < _COUNT_EVERY:
            return row
        row.counts = _accumulate(row, until, totals, limit)
        row.until = max(until, row.until)
        row.save(update_fields=["counts", "until"])
    return row


def _accumulate(row: ScheduleCounts, until: datetime, totals: Counts, limit: int) -> dict[str, Any]:
    known: Mapping[str, Counts] = row.counts.get("schedules", {})
    # Only the first ``limit`` schedules have their own metric series. Also count those that had one
    # at the last count (``known``) one last time, because a schedule that drops out may have just
    # failed.
    tasks = dict(_ranked(Schedule.objects.in_use(TASKS), limit))
    keys = [*dict(_ranked(Schedule.objects.of(SCHEDULES), limit)), *tasks]
    names = dict(Schedule.objects.filter(key__in={*keys, *known}).values_list("pk", "key"))
    runs = Run.objects.filter(schedule__in=list(names)).order_by()
    # Read the highest id and the active runs first, and leave active and newer runs to the next
    # count. A run that ends in the meantime is then counted exactly once.
    last_id = Run.objects.aggregate(last=Max("pk"))["last"] or 0
    active = list(runs.filter(state__in=Run.ACTIVE_STATES).values_list("pk", flat=True))
    # Keep the id conditions from using an index. Given a range of ids, SQLite may read each
    # schedule's whole history.
    was_ended = unindexed(Q(pk__lte=last_id) & ~Q(pk__in=active))
    is_ended = Q(was_ended, schedule__in=list(names), state__in=OUTCOMES)
    fresh, new_durations = _tally(names, _uncounted(is_ended, row, until))
    lost = runs.filter(state=Run.State.LOST, finished_at__gt=until - _LATE_REPORT)
    task_keys = {*tasks, *row.counts.get("tasks", ())}
    of_schedules = (each for key, each in new_durations.items() if key not in task_keys)
    durations = sum(of_schedules, DurationHistogram(**row.counts.get("durations", {})))
    seconds: Mapping[str, float] = row.counts.get("seconds", {})
    counted = {key: _sum(known.get(key, _ZEROS), fresh.get(key, _ZEROS)) for key in {*keys, *known}}
    # The totals do not include tasks, so their counts must not be subtracted.
    dropped = {*known} - {*keys} - task_keys
    retired = _sum(row.counts.get("gone", _ZEROS), *(counted[key] for key in dropped))
    own = _sum(retired, *(counted[key] for key in keys if key not in task_keys))
    before = row.counts.get("totals", totals)
    remainder = (total - count for total, count in zip(before, own, strict=True))
    rest = [max(pair) for pair in zip(row.counts.get("rest", _ZEROS), remainder, strict=True)]
    return {
        "schedules": {key: counted[key] for key in keys},
        "seconds": {
            key: seconds.get(key, 0.0) + new_durations.get(key, DurationHistogram()).seconds
            for key in keys
        },
        "durations": dataclasses.asdict(durations),
        "tasks": tasks,
        "gone": retired,
        "rest": rest,
        "totals": list(totals),
        "last_id": last_id,
        "active": active,
        "lost": list(lost.values_list("pk", flat=True)),
    }


def _uncounted(is_ended: Q, row: ScheduleCounts, until: datetime) -> Iterator[RunQuerySet]:
    """Yield querysets of the runs that have not been counted yet.

    The first has the runs that ended since the last count. The second has those whose outcome was
    stored late: they have an earlier ``finished_at``, but were active, lost or not yet created at
    that count.
    """
    runs = Run.objects.order_by()
    yield runs.filter(is_ended, finished_at__gt=row.until, finished_at__lte=until)
    if "last_id" in row.counts:
        was_pending = (
            rarely(Q(pk__gt=row.counts["last_id"]), runs.db)
            | Q(pk__in=row.counts["active"])
            | Q(pk__in=row.counts["lost"], late=True)
        )
        yield runs.filter(was_pending, unindexed(is_ended & Q(finished_at__lte=row.until)))


def _ranked(rows: ScheduleQuerySet, limit: int) -> list[tuple[str, str]]:
    """Return the key and name of the rows that get their own series, active ones first."""
    is_idle = Case(When(state=Schedule.State.ACTIVE, then=Value(0)), default=Value(1))
    ranked = rows.order_by(is_idle, "-priority", "pk")
    return list(ranked.values_list("key", "name")[:limit])


def _tally(
    names: Mapping[int, str], batches: Iterable[RunQuerySet]
) -> tuple[dict[str, list[int]], dict[str, DurationHistogram]]:
    """Return the outcome counts and the durations by schedule key."""
    outcomes: dict[str, list[int]] = {}
    durations: dict[str, DurationHistogram] = {}
    for batch in batches:
        for schedule_id, state, count, timed, seconds, *counts in _grouped(batch):
            key = names[schedule_id]
            outcomes.setdefault(key, [*_ZEROS])[OUTCOMES.index(state)] += count
            histogram = DurationHistogram(
                within=counts, count=timed, seconds=max(0.0, seconds or 0.0)
            )
            durations[key] = durations.get(key, DurationHistogram()) + histogram
    return outcomes, durations


def _grouped(ended: RunQuerySet) -> Any:
    groups = ended.alias(took=SecondsBetween("started_at", "finished_at"))
    within = [Count("pk", filter=Q(took__lte=bound)) for bound in DURATION_BOUNDS]
    return groups.values_list("schedule", "state").annotate(
        count=Count("pk"),
        timed=Count("took"),
        seconds=Sum("took"),
        **{f"within_{number}": bucket for number, bucket in enumerate(within)},
    )


def _sum(*rows: Counts) -> list[int]:
    return [sum(column) for column in zip(*rows, strict=True)]
