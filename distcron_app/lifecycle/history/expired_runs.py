"""Find the runs that exceed their retention limits, for hundreds of schedules per query.

A search takes no locks, and its cost does not grow with the number of runs waiting to be pruned.
"""

# ruff: noqa: S608 - the statements contain only constants and integers

import abc
import dataclasses
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from distcron_app.database.connection import connection
from distcron_app.database.instants import InstantField, database_now
from distcron_app.lifecycle.history.partitions import partitions
from distcron_app.lifecycle.history.pruning_sql import (
    RUN_VERSION,
    among,
    has_state,
    indexed_cursor,
    is_unclaimable,
    runs_by,
)
from distcron_app.lifecycle.history.retention import (
    PruneOptions,
    Retention,
    default_retention,
    group_by_retention,
)
from distcron_app.lifecycle.nodes import SINGLE_SHARD, Shard
from distcron_app.models import NotificationLook, Run
from distcron_app.models.relations import has_relations, protected_ids

SCHEDULES_PER_STEP = 500
_NEVER_ALERTING = (Run.State.SUCCEEDED, Run.State.CANCELLED)
# A merged call is kept for as long as the run that has its outcome exists.
_IS_UNSERVED = """(r.served_by_id IS NULL
    OR (SELECT server.id FROM distcron_run server WHERE server.id = r.served_by_id) IS NULL)"""
# The maximum number of kept runs that one search by count reads. Schedules with a high limit are
# therefore searched in smaller groups.
_RETAINED_PER_SEARCH = 10_000
# A search by count ranks only a sample of the runs (see _ByCount). The sample has this many extra
# rows, for runs that are over the limit but must be kept, because their scheduled time could
# otherwise be claimed again.
_CLAIMABLE_MARGIN = 2 * SCHEDULES_PER_STEP
# An expired partition is allowed this much extra time to be dropped, before its runs are pruned row
# by row. The drop may have to wait for a backup, and first adds the runs to the daily totals.
_PARTITION_DROP_MARGIN = timedelta(days=1)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Search(abc.ABC):
    """A query for the runs of some schedules that exceed one retention limit."""

    schedule_ids: Sequence[int]
    states: tuple[str, ...]
    retention: Retention
    # The alert scan has not read the runs that ended after this time. They are kept if they may
    # still raise an alert.
    unscanned_since: datetime | None = None
    # The ids of the expired runs that ``find`` has left out, because a foreign key of the project's
    # own models prevents their deletion.
    protected: set[int] = dataclasses.field(default_factory=set, init=False, compare=False)

    @property
    def retained_count(self) -> int:
        """The maximum number of unexpired runs that the query has to read."""
        return 0

    def find(self, limit: int) -> dict[int, str]:
        """Return up to ``limit`` expired runs, as the ids and row versions for ``delete_runs``."""
        while True:
            # Read more rows than the limit, because protected runs are kept and must not use it up.
            size = limit + 2 * len(self.protected)
            source, params = self.source(size)
            with indexed_cursor() as cursor:
                cursor.execute(f"SELECT r.id, {RUN_VERSION} FROM {source} LIMIT {size:d}", params)
                found = dict(cursor.fetchall())
            self.protected.update(protected_ids(Run, found.keys() - self.protected))
            deletable = [run for run in found.items() if run[0] not in self.protected]
            if len(deletable) >= limit or len(found) < size:
                return dict(deletable[:limit])

    def is_current(self) -> bool:
        """Return whether the schedules still have the limits that this search applies."""
        return set(group_by_retention(self.schedule_ids, PruneOptions())) == {self.retention}

    @abc.abstractmethod
    def source(self, limit: int | None) -> tuple[str, list[Any]]:
        """Return the SQL after FROM, and its parameters. It may omit runs beyond ``limit``."""

    def _is_scanned(self) -> tuple[str, list[Any]]:
        if self.unscanned_since is None:
            return "TRUE", []
        since = InstantField().get_db_prep_value(self.unscanned_since, connection)
        return f"(r.finished_at < %s OR {has_state(_NEVER_ALERTING)})", [since]

    def _finished_runs(self) -> str:
        return (
            f"{runs_by('distcron_run_ended')} WHERE {among('r.schedule_id', self.schedule_ids)} "
            f"AND {has_state(self.states)} AND r.finished_at IS NOT NULL"
        )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _ByAge(Search):
    before: datetime
    only_unscheduled: bool = False
    only_merged: bool = False

    def source(self, limit: int | None) -> tuple[str, list[Any]]:
        condition = "r.scheduled_at IS NULL" if self.only_unscheduled else is_unclaimable()
        condition = "r.served_by_id IS NOT NULL" if self.only_merged else condition
        condition += f" AND {_IS_UNSERVED}"
        before = InstantField().get_db_prep_value(self.before, connection)
        is_scanned, params = self._is_scanned()
        sql = f"{self._finished_runs()} AND r.finished_at < %s AND {is_scanned} AND {condition}"
        return sql, [before, *params]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _ByCount(Search):
    """Finds the runs beyond the newest ``count`` of each schedule.

    It ranks only a sample of the runs, because ranking a long backlog for each batch is too slow.
    Any sample is safe: a run that has ``count`` newer runs in the sample is over the limit. The
    sample is large enough to contain ``limit`` expired runs, even if it also contains every run
    that is kept.
    """

    count: int

    @property
    def retained_count(self) -> int:
        return self.count * len(self.schedule_ids)

    def source(self, limit: int | None) -> tuple[str, list[Any]]:
        columns = "id, schedule_id, scheduled_at, state, finished_at"
        sample = f"SELECT {columns} FROM {self._finished_runs()} AND r.served_by_id IS NULL"
        if limit is not None:
            sample += f" LIMIT {self.retained_count + _CLAIMABLE_MARGIN + limit:d}"
        recency = "ROW_NUMBER() OVER (PARTITION BY schedule_id ORDER BY id DESC)"
        ranked = f"SELECT sample.*, {recency} AS recency FROM ({sample}) sample"
        is_scanned, params = self._is_scanned()
        sql = f"({ranked}) r WHERE r.recency > %s AND {is_scanned} AND {is_unclaimable()}"
        return sql, [self.count, *params]


def next_schedules(
    after: int, limits: PruneOptions | None = None, *, shard: Shard = SINGLE_SHARD
) -> tuple[Sequence[int], int | None]:
    """Return the next schedule ids to prune, and the ``after`` for the following call.

    That value is None at the end. ``shard`` selects this node's share of the ids. The ids are a
    range that starts at the next schedule with runs, so deleted schedules are included. Searching
    unused ids is cheaper than selecting the distinct ids in the history.
    """
    if limits is not None and limits.schedule_id is not None:
        return [limits.schedule_id], None
    later = Run.objects.filter(schedule__gt=after).order_by("schedule_id")
    ids = later.values_list("schedule_id", flat=True)
    first = ids.first()
    if first is None:
        return [], None
    last = ids.last() or first
    end = min(first + SCHEDULES_PER_STEP * shard.nodes - 1, last)
    start = first + (shard.number - first) % shard.nodes
    return range(start, end + 1, shard.nodes), end if end < last else None


def searches(ids: Sequence[int], limits: PruneOptions | None = None) -> Iterator[Search]:
    """Yield the searches that together find all expired runs of these schedules.

    Without ``limits``, they omit runs that will soon be dropped with their partition.
    """
    if not ids:
        return
    delay = timedelta() if limits else _partition_drop_delay()
    now, since = database_now(), NotificationLook.objects.unscanned_since()
    for retention, group in group_by_retention(ids, limits or PruneOptions()).items():
        for by_age in _by_age(group, retention, now=now, delay=delay):
            yield dataclasses.replace(by_age, unscanned_since=since)
        for search in _by_count(group, retention):
            size = max(1, _RETAINED_PER_SEARCH // search.count)
            for start in range(0, len(group), size):
                part = group[start : start + size]
                yield dataclasses.replace(search, schedule_ids=part, unscanned_since=since)


def count_expired(ids: Sequence[int], limits: PruneOptions) -> tuple[int, int]:
    """Count these schedules' expired runs, and those of them that foreign keys protect.

    A run that exceeds two retention limits is counted once.
    """
    total = protected = 0
    now, since = database_now(), NotificationLook.objects.unscanned_since()
    for retention, group in group_by_retention(ids, limits).items():
        found = (*_by_age(group, retention, now=now), *_by_count(group, retention))
        if sources := [
            dataclasses.replace(each, unscanned_since=since).source(None) for each in found
        ]:
            union = " UNION ".join(f"SELECT r.id FROM {sql}" for sql, _params in sources)
            params = [value for _sql, values in sources for value in values]
            with indexed_cursor() as cursor:
                cursor.execute(f"SELECT count(*) FROM ({union}) expired", params)
                total += cursor.fetchone()[0]
                if has_relations(Run):
                    cursor.execute(union, params)
                    while runs := cursor.fetchmany(_RETAINED_PER_SEARCH):
                        protected += len(protected_ids(Run, [pk for (pk,) in runs]))
    return total, protected


def _by_age(
    ids: Sequence[int], retention: Retention, *, now: datetime, delay: timedelta = timedelta()
) -> Iterator[_ByAge]:
    """Yield the searches by age.

    The age limit is extended by ``delay`` for runs that will be dropped with their partition.
    """
    for states, days, count in retention.by_states:
        before = now - timedelta(days=days)
        by_age = _ByAge(schedule_ids=ids, states=states, retention=retention, before=before)
        if count and Run.State.SKIPPED in states:
            # The count leaves out merged calls, which would otherwise outlast their runs.
            yield dataclasses.replace(
                by_age, states=(Run.State.SKIPPED,), before=now, only_merged=True
            )
        if not days:
            continue
        if delay and timedelta(days=days) == default_retention():
            # Runs without a scheduled time are not in the time partitions, so they get no delay. A
            # separate query for them can skip those partitions.
            yield dataclasses.replace(by_age, only_unscheduled=True)
            by_age = dataclasses.replace(by_age, before=before - delay)
        yield by_age


def _by_count(ids: Sequence[int], retention: Retention) -> Iterator[_ByCount]:
    for states, _days, count in retention.by_states:
        if count:
            yield _ByCount(schedule_ids=ids, states=states, retention=retention, count=count)


def _partition_drop_delay() -> timedelta:
    """Return the maximum time from the expiry of a run until its partition is dropped."""
    existing = partitions()
    return existing[0].end - existing[0].start + _PARTITION_DROP_MARGIN if existing else timedelta()
