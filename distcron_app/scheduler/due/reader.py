"""Choose the queries for each poll, and preload schedules that are about to be due.

In a copied database, no node advances the schedules of other environments, so they collect at the
start of the ``next_run_at`` index. While any exist, polls read only recent scheduled times, and a
less frequent query checks the older ones.
"""

import functools
import math
import operator
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import QuerySet

from distcron_app.clock import EPOCH, Clock
from distcron_app.conf import Config, Environment, current_environment
from distcron_app.database.compiled import Compiled, compiled, have_rows
from distcron_app.database.connection import connection
from distcron_app.jobs import registry
from distcron_app.lifecycle.nodes import Shard
from distcron_app.models import Schedule
from distcron_app.models.calendar_changes import forget_changed_calendars
from distcron_app.scheduler.due.cache import ScheduleCache
from distcron_app.scheduler.due.lanes import ALL_WORK, Lane
from distcron_app.scheduler.due.locked import LockedWork, locked_queued_runs, locked_schedules
from distcron_app.scheduler.due.queries import (
    CallShape,
    RunFilter,
    ScheduleFilter,
    active_backfills,
    delayed_runs,
    due_above_priority,
    due_in_shard,
    due_with_concurrency_key,
    first_backfill,
    first_due,
    first_queued,
    heads_of_backfills,
    oldest_due,
    poll_columns,
    queued_among,
    read_registered,
    urgent_due,
)
from distcron_app.scheduler.due.queue import QueueReader
from distcron_app.scheduler.due.types import DueSchedule, QueuedRun, from_microseconds

# The number of schedules to read per free slot. Reading extra ones lets competing nodes find
# different schedules to claim. READ_AHEAD_BUSY applies after a poll that filled all slots, as every
# poll does in a backlog.
READ_AHEAD = 8.0
READ_AHEAD_BUSY = 1.25
MIN_READ_ROWS = 64
# Subtracted from the estimated database time, because a query takes a moment to arrive. An early
# claim is refused and wastes a poll.
_MARGIN = timedelta(milliseconds=1)
_FEW_ROWS = 64
# After meeting a job that it does not know, a node reads only its own jobs for this long.
_OWN_JOBS_SECONDS = 2.0
# If the node gets to a few preloaded schedules later than this after they became due, it reads them
# again. Another node may already have finished them, so the lock would be free and the claim
# wasted.
_PRELOAD_MAX_DELAY = timedelta(milliseconds=10)
# If the database is slow to reach, the maximum delay above grows to the time of this many queries,
# which is what another poll would take.
_POLL_QUERIES = 3
# The estimated number of queries between two reads, which extends the lookahead. In that time the
# loop may poll other lanes, write outcomes and sweep.
_ITERATION_QUERIES = 20
_MAX_ITERATION_SECONDS = 5
# When many schedules become due together, each is left for this long to the node that has it in its
# shard. After that, any node may claim it.
HEAD_START = timedelta(milliseconds=250)
# Polls leave out the schedules that have been due for longer than this.
_RECENT_SECONDS = 300.0
# The interval of the query for older schedules. An older schedule that this node should run, for
# example after its restriction was lifted, is delayed by at most this long.
RECHECK_SECONDS = 10.0


class DueReader:
    """Reads due schedules and queued runs. ``without`` names the lock levels to leave out."""

    def __init__(self, config: Config, clock: Clock, *, lane: Lane = ALL_WORK) -> None:
        self._lane = lane
        # A workload without times has only plain queued runs, so its lane makes no other query.
        self._has_times = lane.workload is None or lane.workload.has_times
        self._config = config
        self._clock = clock
        self._cache = ScheduleCache(clock)
        self._leftovers = Leftovers(clock)
        self.locked_schedules = LockedWork(clock, locked_schedules)
        self.locked_runs = LockedWork(clock, locked_queued_runs)
        # Whether the last poll found more due schedules than one query returns.
        self.has_backlog = False
        self.queue = QueueReader(config, clock, self.locked_runs)
        self.refused_calls: tuple[CallShape, ...] = ()
        # The rows of the last poll, if none of them was due yet.
        self._preloaded: list[DueSchedule] = []
        # The database's time at the last query, and the monotonic time of that query.
        self._queried_time = EPOCH
        self._queried_at = 0.0
        self._round_trip = timedelta(0)
        self._own_jobs_until = 0.0

    def skip_unknown_jobs(self) -> bool:
        """Read only schedules of registered jobs for a while, so that others cannot fill a batch.

        Return False if that is already the case.
        """
        now = self._clock.monotonic()
        if now < self._own_jobs_until:
            return False
        self._own_jobs_until, self._preloaded = now + _OWN_JOBS_SECONDS, []
        return True

    def schedules(
        self,
        capacity: int,
        reserved: int,
        *,
        ahead: float = READ_AHEAD,
        without: Sequence[str],
        shard: Shard,
        at: datetime,
    ) -> list[DueSchedule]:
        """Read schedules that are due or soon will be, ``ahead`` of them per free slot.

        Usually this is one query for the oldest scheduled times, in index order. In a backlog, the
        node first reads its own shard as of ``at``; shards rotate, so none has to wait for a busy
        node. If every row read is due, further queries look for higher priorities, so that a
        backlog of low priorities cannot starve them. An upcoming burst is read in full, so that it
        is cached when it becomes due.
        """
        if not self._has_times:
            return []
        batch_size = self._config.batch_size
        limit = min(batch_size, max(MIN_READ_ROWS, round((capacity + reserved) * ahead)))
        served = self._schedule_filter(without)
        self._preloaded = []
        rows = self._own_shard(limit, served, shard, at) if self.has_backlog else []
        if len(rows) < limit:
            # Read enough rows for every node's shard.
            limit = min(batch_size, limit * shard.nodes)
            soon = oldest_due(self._schedule_filter(without, self._lookahead_seconds))
            found = self._read(soon, limit)
            if _is_upcoming(found):
                if len(found) == limit < batch_size:
                    found = self._read(soon, batch_size)
                self._preloaded = found if _is_upcoming(found) else []
                return found
            self.has_backlog = _is_full(found, limit)
            rows += found
        found = rows
        while _is_full(found, limit):
            lowest = min(row.priority for row in found)
            if lowest >= 0:
                # One more query is enough: priorities above the default are rare, and an index
                # returns them in priority order.
                return _distinct(rows + self._read(urgent_due(served, lowest + 1), limit))
            found = self._read(due_above_priority(served, lowest), limit)
            rows = rows + found
        return _distinct(rows)

    def may_have_work(self, *, without: Sequence[str]) -> bool:
        """Return whether any lane has a schedule, a queued run or a backfill that is due soon."""
        if self.queue.has_backlog or self.queue.may_have_task_backlog:
            # The last poll found a backlog of queued runs. Assume that it remains, because the
            # query would sort all of it.
            return True
        soon = self._schedule_filter(without, self._lookahead_seconds)._replace(lane=ALL_WORK)
        queued = first_queued(self._config.poll_seconds, soon.environment)
        work = (first_due(soon), queued, first_backfill(soon.environment))
        if not soon.environment.name:
            return any(have_rows(*work))
        self._leftovers.exist, *found = have_rows(_first_elsewhere(soon.environment), *work)
        return any(found)

    @property
    def has_preloaded_due(self) -> bool:
        """Return True if preloaded schedules are due and unlikely to have been run elsewhere.

        In a burst the rows stay usable for longer, because each node claims only its own shard.
        """
        if not self._preloaded:
            return False
        late = self._database_time - self._preloaded[0].next_run_at
        is_burst = len(self._preloaded) > self._config.slots
        limit = HEAD_START if is_burst else _PRELOAD_MAX_DELAY
        return timedelta(0) <= late <= max(limit, _POLL_QUERIES * self._round_trip)

    @property
    def preloaded_wait_seconds(self) -> float:
        """Return the time until the first preloaded schedule is due; infinity if none is ahead."""
        seconds = self.seconds_until(self._preloaded[0].next_run_at) if self._preloaded else 0.0
        return seconds or math.inf

    def take_preloaded(self) -> list[DueSchedule]:
        """Remove and return the preloaded schedules once the first is due, without a query.

        They are returned only on PostgreSQL, where the claim checks the database's clock again.
        Schedules with a holiday calendar are left out, because it may have changed since the read.
        """
        if not self.has_preloaded_due:
            return []
        now, preloaded, self._preloaded = self._database_time, self._preloaded, []
        if connection.vendor != "postgresql":
            return []
        return [row._replace(now=now) for row in preloaded if row.calendar_revision is None]

    def keep_preloaded(self, rows: list[DueSchedule]) -> None:
        """Put back preloaded rows that have not been claimed yet."""
        self._preloaded = rows

    def seconds_until(self, at: datetime) -> float:
        return max(0.0, (at - self._database_time).total_seconds())

    @property
    def _lookahead_seconds(self) -> float:
        """Return how far ahead to read schedules: the estimated time until the next read.

        The estimate grows in whole seconds, so that the compiled SQL can be reused.
        """
        iteration = _ITERATION_QUERIES * self._round_trip.total_seconds()
        return self._config.poll_seconds + min(round(iteration), _MAX_ITERATION_SECONDS)

    @property
    def _database_time(self) -> datetime:
        """Return the database's time, extrapolated from the last query."""
        elapsed = timedelta(seconds=self._clock.monotonic() - self._queried_at)
        return self._queried_time + elapsed - _MARGIN

    def schedules_when_full(
        self, schedule_ids: Collection[int], *, scopes: bool, urgent: bool, without: Sequence[str]
    ) -> list[DueSchedule]:
        """Read the due schedules that a node must handle even without a free slot.

        The node has to apply the overlap policy for the runs that it executes, so it reads their
        schedules (``schedule_ids``). With ``scopes``, it also reads all schedules that have a
        concurrency key, since keys can be compared only after rendering. With ``urgent``, it also
        reads those that may use a reserved slot.
        """
        if not self._has_times:
            return []
        self._preloaded = []
        soon = self._schedule_filter(without, self._config.poll_seconds)
        limit = self._config.batch_size
        own = soon.schedules().filter(pk__in=schedule_ids)
        rows = self._read(Compiled(poll_columns(own)), limit)
        if scopes:
            rows += self._read(due_with_concurrency_key(soon), limit)
        if urgent:
            rows += self._read(urgent_due(soon, self._config.reserved_priority), limit)
        return _distinct(rows)

    def queued(self, capacity: int, reserved: int, *, without: Sequence[str]) -> list[QueuedRun]:
        """Read the queued runs that could start, except those of backfills."""
        if capacity + reserved <= 0:
            return []
        limit = max(MIN_READ_ROWS, capacity + reserved)
        return read_registered(
            self._run_filter(capacity, without), lambda wanted: self.queue.read(wanted, limit)
        )

    def queued_when_full(
        self, schedule_ids: Collection[int], *, scopes: bool, without: Sequence[str]
    ) -> list[QueuedRun]:
        """Read the queued runs that a node must handle even without a free slot.

        These are the runs whose start jitter is ending, because they may overlap with a run on this
        node. The arguments are as in ``schedules_when_full``.
        """
        may_have_jitter = scopes or any(map(self._cache.may_have_jitter, schedule_ids))
        if not (self._has_times and may_have_jitter):
            return []
        delayed = delayed_runs(self._run_filter(1, without), schedule_ids, scopes=scopes)
        return self.queue.fetch(delayed, self._config.batch_size)

    def backfill_runs(
        self, capacity: int, reserved: int, *, without: Sequence[str]
    ) -> list[QueuedRun]:
        """Read the next run of each backfill that could start one."""
        may_start = self._has_times and capacity + reserved > 0
        if not (may_start and active_backfills(current_environment()).exists()):
            return []
        wanted = self._run_filter(capacity, without)
        ids = [pk for (pk,) in heads_of_backfills(wanted.environment).rows() if pk is not None]
        if not ids:
            return []
        limit = max(MIN_READ_ROWS, capacity + reserved)
        return read_registered(
            wanted, lambda each: self.queue.fetch(queued_among(each, "backfills"), limit, ids)
        )

    def _run_filter(self, capacity: int, without: Sequence[str]) -> RunFilter:
        lowest = None if capacity > 0 else self._config.reserved_priority
        config = self._config
        return RunFilter(
            config.queues,
            config.celery_queues,
            tuple(without),
            config.poll_seconds,
            lowest,
            lane=self._lane,
            environment=current_environment(),
            without_calls=self.refused_calls,
            deploy_seconds=config.deploy_allowance_seconds,
        )

    def _own_shard(
        self, limit: int, served: ScheduleFilter, shard: Shard, at: datetime
    ) -> list[DueSchedule]:
        if shard.nodes < 2:
            return []
        return self._read(due_in_shard(served, shard.part(at), shard.nodes), limit)

    def _schedule_filter(
        self, without: Sequence[str], within_seconds: float = 0.0
    ) -> ScheduleFilter:
        config = self._config
        jobs = tuple(registry.names()) if self._clock.monotonic() < self._own_jobs_until else None
        served = ScheduleFilter(
            config.queues,
            config.celery_queues,
            tuple(without),
            within_seconds,
            jobs,
            self._lane,
            current_environment(),
        )
        return self._leftovers.skip(served)

    def _read(self, schedules: Compiled[Any], limit: int) -> list[DueSchedule]:
        fetch = functools.partial(self._fetch, schedules)
        return self.locked_schedules.read(fetch, limit, operator.attrgetter("pk", "cached.scope"))

    def _fetch(self, schedules: Compiled[Any], limit: int, skip_locked: bool) -> list[DueSchedule]:
        queried_at = self._clock.monotonic()
        rows = schedules.rows(limit, unlocked=(Schedule,) if skip_locked else ())
        if len(rows) < _FEW_ROWS and not skip_locked:
            # A few rows take no time to transfer, so the elapsed time measures the round trip.
            sent_at, queried_at = queried_at, self._clock.monotonic()
            self._round_trip = timedelta(seconds=queried_at - sent_at)
        known = self._cache.load({row[0]: row[1] for row in rows})
        times = {each: from_microseconds(each) for each in {row[-2] for row in rows}}
        now = from_microseconds(rows[0][-1]) if rows else EPOCH
        if rows:
            self._queried_time, self._queried_at = now, queried_at
        found = [
            DueSchedule(
                pk=pk,
                cached=cached,
                next_run_at=times[next_run_at],
                fencing_token=fencing,
                runs_planned=planned,
                calendar_revision=revision,
                now=now,
            )
            for pk, digest, fencing, planned, revision, next_run_at, _now in rows
            # A schedule that was edited between the two queries is read again next time.
            if (cached := known.get(pk)) is not None and cached.digest == digest
        ]
        forget_changed_calendars(
            row.rules.calendar_id
            for row in found
            if row.calendar_revision and row.next_run_at <= now
        )
        return found


def _is_upcoming(rows: Sequence[DueSchedule]) -> bool:
    """Return True if there are rows and none of them is due yet."""
    return bool(rows) and rows[0].next_run_at > rows[0].now


def _is_full(rows: Sequence[DueSchedule], limit: int) -> bool:
    """Return True if the limit may have cut off further due rows."""
    return len(rows) >= limit and rows[-1].next_run_at <= rows[-1].now


def _distinct(rows: Sequence[DueSchedule]) -> list[DueSchedule]:
    return list({row.pk: row for row in rows}.values())


class Leftovers:
    """Narrows a node's polls while schedules of other environments exist.

    ``DueReader.may_have_work()`` sets ``exist`` from the ``first_elsewhere`` query.
    """

    def __init__(self, clock: Clock) -> None:
        self.exist = False
        self._clock = clock
        self._recheck_at = 0.0
        self._has_own = True

    def skip(self, served: ScheduleFilter) -> ScheduleFilter:
        """Return the poll's filter, limited to recent scheduled times if that is useful and safe.

        The filter is unchanged if other environments have no schedules, or if one of this node's
        own schedules has been due for longer than ``RECENT_SECONDS``.
        """
        if not self.exist:
            return served
        if self._clock.monotonic() >= self._recheck_at:
            older = served._replace(within_seconds=-_RECENT_SECONDS, lane=ALL_WORK)
            self._has_own = bool(first_due(older).rows(1))
            self._recheck_at = self._clock.monotonic() + RECHECK_SECONDS
        return served if self._has_own else served._replace(recent_seconds=_RECENT_SECONDS)


@compiled
def _first_elsewhere(environment: Environment) -> QuerySet[Any, Any]:
    return Schedule.objects.elsewhere(environment).order_by().values_list("pk")
