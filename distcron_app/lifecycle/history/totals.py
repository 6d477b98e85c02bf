"""Run counts and start delay histograms per UTC minute, hour and day, for charts.

Each node counts in memory and upserts absolute values every few seconds, so repeating a write is
harmless. A killed node loses up to ``WRITE_SECONDS`` of counts; a drained node loses none.

Only outcomes written by a node's loop are counted. A run counts twice if it is retried manually or
gets a late outcome after being lost. Not counted: runs cancelled by a user before they start, runs
ended by a lock release, occurrences during a pause, and skipped followers of transactional runs.
Nor are the starts and outcomes of tasks, which would drown those of the schedules. The charts
therefore take failures from the run table; see ``queries.history.statistics``.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime, timedelta
from itertools import accumulate
from typing import Any
from uuid import UUID

from django.db.models import Count, Q, QuerySet, Sum

from distcron_app.clock import Clock
from distcron_app.database.connection import atomic, connection
from distcron_app.models import LAG_BUCKETS, RunTotal
from distcron_app.models.relations import unprotected

WRITE_SECONDS = 5.0
_STATES = ("succeeded", "failed", "cancelled", "lost", "skipped")
# The start delay at which the histogram's last, unbounded bucket begins. A quantile that equals
# this value is only a lower bound.
MAX_LAG_MS = 2 ** (LAG_BUCKETS - 2)
_COLUMNS = (*_STATES, *(f"lag_{number}" for number in range(LAG_BUCKETS)))
_COLUMN_INDEXES = {name: place for place, name in enumerate(_COLUMNS)}
_FIRST_LAG = len(_STATES)

Period = RunTotal.Period
# The length of each period.
_MINUTES = {Period.MINUTE: 1, Period.HOUR: 60, Period.DAY: 24 * 60}
_RETENTION = {Period.MINUTE: timedelta(hours=48), Period.HOUR: timedelta(days=14)}
# The number of recent minutes whose counts can still change. Older events, delayed by a database
# outage, are counted in the oldest of these minutes.
_OPEN_MINUTES = 60
# A day's rows are merged only after this time, when no node writes to them any more.
_MERGE_AFTER = timedelta(days=2)
_MERGE_BATCH_DAYS = 7


# --- reading ------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Totals:
    """Run counts for the period that begins at ``start`` (aware UTC).

    ``lags`` is the start delay histogram, with the buckets of ``RunTotal``.
    """

    start: datetime
    succeeded: int = 0
    failed: int = 0
    cancelled: int = 0
    lost: int = 0
    skipped: int = 0
    lags: tuple[int, ...] = (0,) * LAG_BUCKETS

    @property
    def day(self) -> date:
        """The UTC date. Do not convert it to another time zone."""
        return self.start.date()

    @property
    def ran(self) -> int:
        """The number of finished runs, excluding skipped ones."""
        return self.succeeded + self.failed + self.cancelled + self.lost

    @property
    def lag_p50_ms(self) -> float | None:
        """The median start delay, or None if no run started."""
        return self.lag_ms(0.5)

    @property
    def lag_p99_ms(self) -> float | None:
        """The p99 start delay, or None if no run started."""
        return self.lag_ms(0.99)

    def lag_ms(self, share: float) -> float | None:
        """Return a quantile of the start delay in milliseconds, or None if no run started.

        Interpolates linearly within power-of-two buckets. For the last, unbounded bucket, returns
        its lower bound.

        >>> Totals(start=datetime(2026, 1, 1, tzinfo=UTC), lags=(0, 0, 0, 0, 10)).lag_ms(0.5)
        12.0
        """
        rank = share * sum(self.lags)
        if not rank:
            return None
        number = next(number for number, count in enumerate(accumulate(self.lags)) if count >= rank)
        lower = 2.0 ** (number - 1) if number else 0.0
        width = max(lower, 1.0) if number < LAG_BUCKETS - 1 else 0.0
        return lower + width * (rank - sum(self.lags[:number])) / self.lags[number]


def per_minute(now: datetime, minutes: int = 60) -> list[Totals]:
    """Return the totals of each minute up to ``now``, oldest first, using one query.

    The current minute is incomplete and lags by a few seconds. Minutes are kept for 48 hours.
    """
    return _read(Period.MINUTE, now, minutes)


def per_day(now: datetime, days: int = 371) -> list[Totals]:
    """Like ``per_minute``, for UTC days. They are kept forever."""
    return _read(Period.DAY, now, days)


def count_successes(since: datetime) -> int:
    """Return how many runs have succeeded since ``since``, at most 48 hours ago."""
    rows = RunTotal.objects.filter(period=Period.MINUTE, start__gte=since)
    return int(rows.aggregate(count=Sum("succeeded"))["count"] or 0)


def sum_totals(several: Sequence[Totals]) -> Totals:
    """Add up one or more periods. The result has the ``start`` of the first."""
    return Totals(
        start=several[0].start,
        lags=tuple(map(sum, zip(*(each.lags for each in several), strict=True))),
        **{state: sum(getattr(each, state) for each in several) for state in _STATES},
    )


def _read(period: Period, now: datetime, count: int) -> list[Totals]:
    length = _MINUTES[period]
    last = _minute_of(now) // length * length
    starts = [_minute_start(last - length * ago) for ago in reversed(range(count))]
    rows = _sums(period, starts[0], starts[-1])
    by_start = {start: _totals(start, counts) for start, *counts in rows}
    return [by_start.get(start) or Totals(start=start) for start in starts]


def _sums(period: str, first: datetime, last: datetime) -> QuerySet[Any, Any]:
    return (
        RunTotal.objects.filter(period=period, start__gte=first, start__lte=last)
        .order_by()
        .values("start")
        .annotate(**{f"{name}_sum": Sum(name) for name in _COLUMNS})
        .values_list("start", *(f"{name}_sum" for name in _COLUMNS))
    )


def _totals(start: datetime, counts: Sequence[int]) -> Totals:
    states = dict(zip(_STATES, counts, strict=False))
    return Totals(start=start, lags=tuple(counts[_FIRST_LAG:]), **states)


def _minute_of(at: datetime) -> int:
    return int(at.timestamp()) // 60


def _minute_start(minute: int) -> datetime:
    return datetime.fromtimestamp(minute * 60, UTC)


# --- counting -----------------------------------------------------------------------------------


class NodeTotals:
    """One process's counters, stored under its current node id. Not thread-safe.

    The current day, the current hour and the last 60 minutes stay in memory.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._write_at = clock.monotonic() + WRITE_SECONDS
        self._node_id = UUID(int=0)
        # Counts per minute since the last write.
        self._pending = defaultdict[int, list[int]](lambda: [0] * len(_COLUMNS))
        self._claimed = defaultdict[int, int](int)
        self._rows: dict[tuple[UUID, Period, int], list[int]] = {}
        self._unwritten: set[tuple[UUID, Period, int]] = set()
        self._first_open = 0

    def begin(self, node_id: UUID) -> None:
        """Attribute all further counts to ``node_id``. Earlier counts keep the previous id."""
        self._roll_up()
        self._node_id = node_id

    def load(self, now: datetime) -> None:
        """Continue from the counts that an earlier process stored under the same id."""
        first = _minute_of(now) - _OPEN_MINUTES
        is_open = Q()
        for period, length in _MINUTES.items():
            is_open |= Q(period=period, start__gte=_minute_start(first // length * length))
        rows = RunTotal.objects.filter(is_open, node=self._node_id).order_by()
        for name, start, *counts in rows.values_list("period", "start", *_COLUMNS):
            self._rows[self._node_id, Period(name), _minute_of(start)] = counts
        self._first_open = first

    def claimed(self, count: int, at: datetime) -> None:
        """Record that the node claimed ``count`` runs, for ``claimed_last_hour()``."""
        self._claimed[_minute_of(at)] += count

    def claimed_last_hour(self, now: datetime) -> int:
        """Return how many runs were claimed in the last hour, to the minute."""
        first = _minute_of(now) - 60
        for minute in [minute for minute in self._claimed if minute <= first]:
            del self._claimed[minute]
        return sum(self._claimed.values())

    def started(self, lag: timedelta, at: datetime, count: int = 1) -> None:
        """Count runs that started with the delay ``lag``."""
        bucket = max(0, lag // _MILLISECOND).bit_length()
        self._counts_at(at)[_FIRST_LAG + min(bucket, LAG_BUCKETS - 1)] += count

    def ended(self, state: str, at: datetime, count: int = 1) -> None:
        """Count runs that ended in ``state``."""
        if count:
            self._counts_at(at)[_COLUMN_INDEXES[state]] += count

    def write(self, *, force: bool = False) -> None:
        """Store the changed totals, at most every ``WRITE_SECONDS`` unless ``force`` is set.

        After a DatabaseError, the next call retries.
        """
        if not force and self._clock.monotonic() < self._write_at:
            return
        self._roll_up()
        if self._unwritten:
            _upsert(
                RunTotal(
                    node_id=node_id,
                    period=period,
                    start=_minute_start(minute),
                    **dict(zip(_COLUMNS, self._rows[node_id, period, minute], strict=True)),
                )
                for node_id, period, minute in sorted(self._unwritten)
            )
            self._unwritten.clear()
            self._evict_closed()
        self._write_at = self._clock.monotonic() + WRITE_SECONDS

    def _counts_at(self, at: datetime) -> list[int]:
        return self._pending[max(_minute_of(at), self._first_open)]

    def _roll_up(self) -> None:
        """Add the counts since the last write to the minute, hour and day rows in memory."""
        while self._pending:
            minute, counts = self._pending.popitem()
            for period, length in _MINUTES.items():
                key = (self._node_id, period, minute // length * length)
                row = self._rows.get(key, [0] * len(_COLUMNS))
                self._rows[key] = [sum(pair) for pair in zip(row, counts, strict=True)]
                self._unwritten.add(key)

    def _evict_closed(self) -> None:
        """Drop from memory the periods that are too old to receive further counts."""
        newest = max(minute for _node, _period, minute in self._rows)
        self._first_open = max(self._first_open, newest - _OPEN_MINUTES)
        self._rows = {
            (node_id, period, minute): counts
            for (node_id, period, minute), counts in self._rows.items()
            if minute + _MINUTES[period] > self._first_open
        }


_MILLISECOND = timedelta(milliseconds=1)


def _upsert(rows: Iterable[RunTotal]) -> None:
    key: Any = ["period", "start", "node"]
    if not connection.features.supports_update_conflicts_with_target:
        key = None  # MySQL and MariaDB take no conflict target, and use any unique key
    RunTotal.objects.bulk_create(
        rows, update_conflicts=True, update_fields=_COLUMNS, unique_fields=key
    )


# --- pruning ------------------------------------------------------------------------------------


def prune(now: datetime) -> None:
    """Delete expired minute and hour rows, and merge each past day's rows into one.

    This keeps the cost of reading a year independent of the number of nodes.
    """
    for period, retention in _RETENTION.items():
        unprotected(RunTotal.objects.filter(period=period, start__lt=now - retention)).delete()
    days = RunTotal.objects.filter(period=Period.DAY, start__lt=now - _MERGE_AFTER)
    unmerged = days.order_by("start").values("start").annotate(rows=Count("pk")).filter(rows__gt=1)
    starts = list(unmerged.values_list("start", flat=True)[:_MERGE_BATCH_DAYS])
    if starts:
        _merge_days(starts)


def _merge_days(starts: Sequence[datetime]) -> None:
    by_day: dict[datetime, list[RunTotal]] = {}
    with atomic():
        rows = unprotected(RunTotal.objects.filter(period=Period.DAY, start__in=starts))
        # A concurrent merge waits here, and then finds one row per day.
        for row in rows.select_for_update().order_by("pk"):
            by_day.setdefault(row.start, []).append(row)
        for first, *others in by_day.values():
            for name in _COLUMNS:
                total = sum(getattr(row, name) for row in (first, *others))
                setattr(first, name, total)
        merged = [first for first, *_others in by_day.values()]
        RunTotal.objects.bulk_update(merged, _COLUMNS, batch_size=_MERGE_BATCH_DAYS)
        obsolete = [row.pk for _first, *others in by_day.values() for row in others]
        RunTotal.objects.filter(pk__in=obsolete).delete()
