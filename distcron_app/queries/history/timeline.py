"""The timeline's data: runs in a time range, with one row per node or schedule.

Up to ``MAX_BARS`` runs are drawn as bars. Beyond that, rows have counts per period. For nodes, they
come from the totals, and only the failures are read from the runs.
"""

import dataclasses
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.db.models import Count, Q
from django.utils.translation import gettext as _

from distcron_app.clock import EPOCH
from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import Microseconds, PeriodNumber
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import Attempt, Node, Run, RunQuerySet, RunTotal, Schedule
from distcron_app.queries.history.run_search import NO_NODE
from distcron_app.queries.history.statistics import pruned_failures
from distcron_app.timetable.kinds import MICROSECOND

MAX_BARS = 2_000
SCHEDULES_PER_PAGE = 30
# How far before the range to look for runs that ended in it. Without a bound, the whole history
# would be read.
_LOOKBACK = timedelta(hours=6)
_MAX_LANES = 12
# The maximum number of periods in a range.
_PERIODS = 24
_ENDED = (Run.State.SUCCEEDED, Run.State.FAILED, Run.State.CANCELLED, Run.State.LOST)
_COLUMNS = ("pk", "schedule_id", "schedule_name", "node_id", "state")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TimeRange:
    """The displayed range and the current time, as aware UTC datetimes."""

    start: datetime
    end: datetime
    now: datetime

    def position(self, at: datetime) -> float:
        """Return a time's position, from 0 at the start to 1 at the end."""
        return min(1.0, max(0.0, (at - self.start) / (self.end - self.start)))


@dataclasses.dataclass(slots=True)
class Bar:
    """An attempt of a run, drawn as a bar. ``ended_at`` is None while it is running.

    ``overlaps`` is True if an earlier run of the schedule had not ended. ``lane`` is the bar's
    vertical position in its row, which keeps concurrent bars apart.
    """

    run_id: int
    schedule_id: int | None
    schedule_name: str
    node_id: UUID | None
    state: str
    started_at: datetime
    ended_at: datetime | None
    overlaps: bool = False
    lane: int = 0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Period:
    """The number of runs that ended in a period, of which ``bad`` failed or were lost."""

    start: datetime
    end: datetime
    count: int
    bad: int


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One row of the timeline, for a node or a schedule.

    ``key`` is the value that filters the run list to this row.
    """

    key: str
    name: str
    bars: Sequence[Bar] = ()
    periods: Sequence[Period] = ()

    @property
    def lanes(self) -> int:
        return 1 + max((bar.lane for bar in self.bars), default=0)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """The timeline's rows, ordered by name.

    If there were too many runs to draw, ``is_counted`` is true and the rows have counts per period
    instead of bars. ``by`` is "node" or "schedule", which is also the name of the run list's
    filter.
    """

    by: str
    time_range: TimeRange
    rows: Sequence[Row]
    is_counted: bool = False
    has_more: bool = False

    def filter_of(self, row: Row) -> dict[str, Any]:
        """Return the run list filter for the runs that the row counts."""
        found = {self.by: row.key or NO_NODE, "state": _ENDED if row.key else Run.BROKEN_STATES}
        return found | ({"tasks": "none"} if TASKS.is_used else {})

    def period_filter(self, start: datetime, end: datetime) -> dict[str, str]:
        """Return the run list filter for the runs that ended in a period."""
        last = (end - MICROSECOND).isoformat()
        found = {"finished_since": start.isoformat(), "finished_until": last}
        if self.by == "node":
            # No index begins with the finish time, so bound the due time too.
            found |= {"since": (start - _LOOKBACK).isoformat(), "until": last}
        return found

    @property
    def count(self) -> int:
        """Return how many runs are shown."""
        if self.is_counted:
            return sum(period.count for row in self.rows for period in row.periods)
        return len({bar.run_id for row in self.rows for bar in row.bars})


def node_timeline(time_range: TimeRange) -> Timeline:
    """Return the timeline by node, in four to six queries. Nodes with one name share a row."""
    due = Q(due_at__gte=time_range.start - _LOOKBACK, due_at__lt=time_range.end)
    runs = Run.objects.of(SCHEDULES).filter(due).order_by("-due_at")
    bars = _bars(runs, ~Q(run__trigger=Run.Trigger.TASK), time_range)
    if bars is None:
        return _counted_nodes(time_range)
    names = _nodes({bar.node_id for bar in bars})
    by_name: dict[str, list[Bar]] = {name: [] for name in names.values()}
    for bar in bars:
        by_name[names[bar.node_id]].append(bar)
    rows = [
        Row(key=name, name=name or _("No node"), bars=_assign_lanes(node_bars))
        for name, node_bars in sorted(by_name.items())
    ]
    return Timeline(by="node", time_range=time_range, rows=rows)


def schedule_timeline(time_range: TimeRange, page: int = 1) -> Timeline:
    """Return one page of the timeline by schedule, in four or five queries."""
    first = (page - 1) * SCHEDULES_PER_PAGE
    listed = Schedule.objects.of(SCHEDULES).order_by("name", "id").values_list("pk", "key", "name")
    schedules = list(listed[first : first + SCHEDULES_PER_PAGE + 1])
    has_more, schedules = len(schedules) > SCHEDULES_PER_PAGE, schedules[:SCHEDULES_PER_PAGE]
    ids = [pk for pk, _key, _name in schedules]
    runs = Run.objects.filter(schedule_id__in=ids).order_by()
    bars = _bars(runs, Q(run__schedule__in=ids), time_range)
    is_counted = bars is None
    periods = _counted_runs(runs, time_range) if is_counted else {}
    by_schedule = defaultdict(list)
    for bar in bars or ():
        by_schedule[bar.schedule_id].append(bar)
    rows = [
        Row(key=key, name=name, bars=_assign_lanes(by_schedule[pk]), periods=periods.get(pk, ()))
        for pk, key, name in schedules
    ]
    return Timeline(
        by="schedule", time_range=time_range, rows=rows, is_counted=is_counted, has_more=has_more
    )


def _bars(runs: RunQuerySet, attempts: Q, time_range: TimeRange) -> list[Bar] | None:
    """Return the bars ordered by start time, or None if there are too many.

    ``attempts`` selects the earlier attempts to draw. All active runs are read, even those outside
    ``runs``. There are few of them, and a further condition would make SQLite scan the table.
    """
    ended = runs.filter(state__in=_ENDED, finished_at__gt=time_range.start)
    if ended.filter(started_at__lt=time_range.end)[MAX_BARS:].exists():
        # There are too many runs to draw as bars. Checking that first costs a tenth as much as
        # reading the rows.
        return None
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES).of(SCHEDULES).order_by()
    bars: list[Bar] = []
    retried: list[int] = []
    for queryset in (active, ended):
        rows = queryset.filter(started_at__lt=time_range.end).values_list(
            *_COLUMNS, Microseconds("started_at"), Microseconds("finished_at"), "attempt"
        )[: MAX_BARS + 1 - len(bars)]
        bars += map(_bar, rows)
        retried += (row[0] for row in rows if row[-1] > 1)
        if len(bars) > MAX_BARS:
            return None
    if time_range.end >= time_range.now:
        # No index has the times of attempts. No retry can have started after this range, so each
        # attempt's run is either drawn or waiting.
        waiting = Run.objects.holding_place().values_list("pk", flat=True)[:MAX_BARS]
        attempts = Q(run__in=inline_ids([*retried, *waiting]))
    bars += _earlier_attempts(attempts, time_range, {(bar.run_id, bar.started_at) for bar in bars})
    bars.sort(key=lambda bar: (bar.started_at, bar.run_id))
    _mark_overlaps(bars, time_range.now)
    return bars


def _earlier_attempts(
    scope: Q, time_range: TimeRange, drawn: Collection[tuple[int, datetime]]
) -> Iterator[Bar]:
    """Yield a bar for each ended attempt in the range that is not drawn yet."""
    in_range = Q(started_at__lt=time_range.end, ended_at__gt=time_range.start)
    attempts = Attempt.objects.filter(scope, in_range)
    columns = ("run", "run__schedule_id", "run__schedule_name", "node_id", "reason")
    rows = attempts.values_list(*columns, "started_at", "ended_at").order_by()[:MAX_BARS]
    for run_id, schedule_id, name, node_id, reason, started_at, ended_at in rows:
        if (run_id, started_at) not in drawn:
            state = "lost" if reason in Run.INTERRUPTION_REASONS else "failed"
            yield Bar(run_id, schedule_id, name, node_id, state, started_at, ended_at)


def _bar(row: Sequence[Any]) -> Bar:
    run_id, schedule_id, name, node_id, state, started, finished, _attempt = row
    has_ended = state not in Run.ACTIVE_STATES and finished is not None
    ended_at = EPOCH + MICROSECOND * finished if has_ended else None
    return Bar(run_id, schedule_id, name, node_id, state, EPOCH + MICROSECOND * started, ended_at)


def _mark_overlaps(bars: Iterable[Bar], now: datetime) -> None:
    busy_until: dict[int | None, datetime] = {}
    for bar in bars:
        last = busy_until.get(bar.schedule_id)
        bar.overlaps = last is not None and bar.started_at < last
        end = bar.ended_at or max(now, bar.started_at)
        busy_until[bar.schedule_id] = end if last is None else max(last, end)


def _assign_lanes(bars: Sequence[Bar]) -> Sequence[Bar]:
    """Set each bar's ``lane`` to the first vertical position that is free when it starts."""
    ends: list[datetime] = []
    for bar in bars:
        free = (lane for lane, end in enumerate(ends) if end <= bar.started_at)
        bar.lane = next(free, min(len(ends), _MAX_LANES - 1))
        ends[bar.lane : bar.lane + 1] = [bar.ended_at or _FOREVER]
    return bars


_FOREVER = datetime.max.replace(tzinfo=UTC)


def _nodes(ids: set[UUID | None]) -> dict[UUID | None, str]:
    """Return the names of these nodes and of all registered ones.

    A deleted node is named by its id. None gives "": a run that has sent a task has no node.
    """
    nodes = Node.objects.filter(Q(pk__in=ids - {None}) | Q(state__in=Node.MEMBER_STATES))
    return {pk: str(pk or "") for pk in ids} | dict(nodes.order_by().values_list("pk", "name"))


def _counted_nodes(time_range: TimeRange) -> Timeline:
    """Return counts per node from the hourly totals, or the per-minute totals for short ranges."""
    length = time_range.end - time_range.start
    is_long = length > timedelta(hours=6)
    unit = RunTotal.Period.HOUR if is_long else RunTotal.Period.MINUTE
    shortest = timedelta(hours=1) if is_long else timedelta(minutes=1)
    seconds = max(shortest, length / _PERIODS) // timedelta(seconds=1)
    first = time_range.start - (time_range.start - EPOCH) % shortest
    totals = RunTotal.objects.filter(period=unit, start__gte=first, start__lt=time_range.end)
    columns = ("node_id", "start", "succeeded", "cancelled", "failed", "lost")
    good, bad = Counter[tuple[UUID | None, int]](), Counter[tuple[UUID | None, int]]()
    # Nodes cannot count a manual retry or a lock release, so their totals stand in for the stored
    # failures only on days for which some have been pruned.
    pruned = pruned_failures(first.astimezone(UTC).date())
    for node_id, start, succeeded, cancelled, failed, lost in totals.values_list(*columns):
        key = node_id, int(start.timestamp()) // seconds
        good[key] += succeeded + cancelled
        bad[key] += failed + lost if start.astimezone(UTC).date() in pruned else 0
    failures = Run.objects.broken_since(first).of(SCHEDULES).filter(finished_at__lt=time_range.end)
    stored = failures.values_list("node_id", PeriodNumber("finished_at", seconds=seconds))
    for node_id, number, count in stored.annotate(Count("pk")):
        # The totals count a run without a node for the node that stored its outcome.
        if node_id or (EPOCH + timedelta(seconds=number * seconds)).date() not in pruned:
            bad[node_id, number] = max(bad[node_id, number], count)
    names = _nodes({node_id for node_id, _number in bad})
    counts = ((names[pk], number, good[pk, number], count) for (pk, number), count in bad.items())
    periods = _periods(counts, seconds)
    rows = [
        Row(key=name, name=name or _("Failures without a node"), periods=periods.get(name, ()))
        for name in sorted(set(names.values()))
    ]
    return Timeline(by="node", time_range=time_range, rows=rows, is_counted=True)


def _counted_runs(runs: RunQuerySet, time_range: TimeRange) -> dict[int, list[Period]]:
    """Return the numbers of ended runs per period, by schedule id. An index covers the query."""
    seconds = (time_range.end - time_range.start) / _PERIODS // timedelta(seconds=1)
    ended = runs.filter(
        state__in=_ENDED, finished_at__gt=time_range.start, finished_at__lt=time_range.end
    )
    number = PeriodNumber("finished_at", seconds=seconds)
    counted = ended.order_by().values_list("schedule_id", number, "state").annotate(Count("pk"))
    counts = (
        (pk, number, 0, count) if state in Run.BROKEN_STATES else (pk, number, count, 0)
        for pk, number, state, count in counted
    )
    return _periods(counts, seconds)


def _periods[K](counts: Iterable[tuple[K, int, int, int]], seconds: int) -> dict[K, list[Period]]:
    """Add up (row, period number since the Unix epoch, other runs, failed or lost runs)."""
    totals, failures = Counter[tuple[K, int]](), Counter[tuple[K, int]]()
    for row, number, good, bad in counts:
        totals[row, number] += good + bad
        failures[row, number] += bad
    periods, length = defaultdict(list), timedelta(seconds=seconds)
    for (row, number), count in sorted(totals.items()):
        if count:
            start, bad = EPOCH + number * length, failures[row, number]
            periods[row].append(Period(start=start, end=start + length, count=count, bad=bad))
    return periods
