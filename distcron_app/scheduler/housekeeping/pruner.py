"""Prune the history in a background thread, so that claims do not wait for it.

Each node makes passes over its own shard of the schedules, so capacity grows with the cluster.
Deleting is not rate-limited. Searching is, because it takes time even if nothing has expired.
"""

import dataclasses
import logging
import math
import random
import threading
from collections.abc import Callable, Iterator, Mapping

from django.db import DatabaseError, InterfaceError

from distcron_app.clock import Clock
from distcron_app.database.connection import connection
from distcron_app.database.error_kinds import is_contention
from distcron_app.database.failover import follow_primary
from distcron_app.database.limits import response_deadline
from distcron_app.lifecycle import prune_backfills
from distcron_app.lifecycle.history.expired_runs import Search, next_schedules, searches
from distcron_app.lifecycle.history.pruning import delete_runs
from distcron_app.lifecycle.nodes import Shard
from distcron_app.models import Run, Schedule
from distcron_app.operations.pruning import prune_one_offs
from distcron_app.scheduler.logging.console import EventLog

logger = logging.getLogger("distcron.maintenance")

# The pause between passes, before jitter. The shorter one follows a pass that filled a batch.
PAUSE_SECONDS = 30.0
BUSY_PAUSE_SECONDS = 10.0
# The pause is multiplied by this factor if no run was created or deleted since the previous pass.
IDLE_PAUSES = 4
_MAX_PAUSE_SECONDS = 3600.0
# The time that a pass may spend searching for expired runs is limited by a budget. These are the
# seconds added to it for each second since the last pass, each new run and each deleted run.
_BUDGET_PER_SECOND = 0.002
_BUDGET_PER_NEW_RUN = 20e-6
_BUDGET_PER_DELETED_RUN = 500e-6
# Runs per transaction. This stays below 1,000 ids, from which MariaDB plans a list as a join.
_BATCH = 900
# The bounds on the number of expired runs that one search returns. A search that has to read many
# retained runs returns more, so that it is repeated less often.
_MIN_FOUND = 5 * _BATCH
_MAX_FOUND = 50 * _BATCH
# The maximum repeats of one search. A longer backlog continues in the next pass, so that other
# schedules get their turn.
_MAX_REPEATS = 20
# The pause between batches on SQLite, which has one write lock and no queue for it. Waiting writers
# retry at least this often, so they get their turn.
_SQLITE_YIELD_SECONDS = 0.1
_JOIN_SECONDS = 0.5
# The limits of the single pass that a --once or --sleep node makes before it exits. The pass ends
# early once it has searched this long beyond its budget, or has taken this long in total.
_SINGLE_SEARCH_SECONDS = 0.3
_SINGLE_PASS_SECONDS = 30.0
_MYSQL_STATEMENT_SECONDS = 10


@dataclasses.dataclass(slots=True, kw_only=True)
class PruningPass:
    """The cost and result of a pass, which decide when the next one is due."""

    deleted_count: int = 0
    protected: set[int] = dataclasses.field(default_factory=set)
    seconds: float = 0.0
    delete_seconds: float = 0.0
    has_backlog: bool = False

    @property
    def pause_seconds(self) -> float:
        """The minimum pause before the next pass."""
        if self.has_backlog:
            return 0.0
        return BUSY_PAUSE_SECONDS if self.deleted_count >= _BATCH else PAUSE_SECONDS

    @property
    def is_too_long(self) -> bool:
        """Return whether the pass of an exiting node has used up its time.

        The remaining schedules are then left to the next process.
        """
        budget = _SINGLE_SEARCH_SECONDS + self.deleted_count * _BUDGET_PER_DELETED_RUN
        return self.seconds - self.delete_seconds > budget or self.seconds > _SINGLE_PASS_SECONDS

    def is_next_due(self, *, waited_seconds: float, new_runs: float) -> bool:
        """Return whether another pass like this one fits the search budget."""
        if self.has_backlog or waited_seconds >= _MAX_PAUSE_SECONDS:
            return True
        return self.seconds - self.delete_seconds <= (
            waited_seconds * _BUDGET_PER_SECOND
            + new_runs * _BUDGET_PER_NEW_RUN
            + self.deleted_count * _BUDGET_PER_DELETED_RUN
        )


class Pruner:
    """A node's pruning thread. It holds a database connection only while it works."""

    def __init__(self, *, clock: Clock, log: EventLog, shard: Callable[[], Shard]) -> None:
        self._clock = clock
        self._log = log
        self._shard = shard
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="pruner", daemon=True)
        self._last_pass = PruningPass()
        self._last_pass_at = clock.monotonic()
        self._last_run_id = 0
        # The schedule id after which the pass continues. It is kept after an error, so that
        # repeated errors cannot starve the later schedules.
        self._after = 0

    def start(self) -> None:
        self._thread.start()

    def start_single_pass(self) -> None:
        """Make one short pass now, instead of ``start()``."""
        self._thread = threading.Thread(
            target=self._attempt, args=(self._make_single_pass,), name="pruner", daemon=True
        )
        self._thread.start()

    @property
    def is_busy(self) -> bool:
        return self._thread.is_alive()

    def stop(self) -> None:
        """Stop after the current batch. Does not block."""
        self._stopping.set()

    def join(self) -> None:
        """Wait briefly for the current batch. If the process exits first, it is rolled back."""
        if self._thread.is_alive():
            self._thread.join(_JOIN_SECONDS)

    def _run(self) -> None:
        # Pause first: a starting node has more urgent work, and does not know its shard yet.
        pause = PAUSE_SECONDS
        while not self._clock.wait(self._stopping, pause * random.uniform(0.5, 1.5)):  # noqa: S311
            pause = self._attempt(self.prune_if_due)

    def _attempt(self, prune: Callable[[], float]) -> float:
        """Call ``prune`` and log any error. Return the seconds until the next call."""
        try:
            with response_deadline():
                follow_primary()
                _limit_search_time()
                return prune()
        except (DatabaseError, InterfaceError) as error:
            logger.warning("pruning_failed error=%s", error)
        except Exception:
            logger.exception("pruning_failed")
        finally:
            connection.close()
        return PAUSE_SECONDS

    def _make_single_pass(self) -> float:
        current = PruningPass()
        return self._make_pass(current, self._from_random_schedule(current)).pause_seconds

    def _from_random_schedule(self, current: PruningPass) -> Iterator[Search]:
        """Yield the searches for all schedules, starting at a random one and wrapping around.

        The start is random because a single pass may end early, and no process remembers where the
        previous one ended.
        """
        ids = Schedule.objects.order_by("pk").values_list("pk", flat=True)
        offset = random.randrange(ids.count() or 1)  # noqa: S311
        start = next(iter(ids[offset : offset + 1]), 1) - 1
        started_at = self._clock.monotonic()
        for first, end in ((start, math.inf), (0, start)):
            after: int | None = first
            while after is not None and after < end and not self._stopping.is_set():
                step, after = next_schedules(after)
                yield from searches([pk for pk in step if pk <= end])
                current.seconds = self._clock.monotonic() - started_at
                if current.is_too_long:
                    return

    def prune_if_due(self) -> float:
        """Make a pass if the budget allows it, and return the seconds until the next call."""
        started_at = self._clock.monotonic()
        run_id = Run.objects.order_by("-pk").values_list("pk", flat=True).first() or 0
        if not self._last_pass.is_next_due(
            waited_seconds=started_at - self._last_pass_at,
            new_runs=max(0, run_id - self._last_run_id) / self._shard().nodes,
        ):
            return PAUSE_SECONDS
        self._last_pass = self._make_pass(PruningPass(), self._searches())
        is_idle = run_id == self._last_run_id and not self._last_pass.deleted_count
        self._last_pass_at, self._last_run_id = self._clock.monotonic(), run_id
        return self._last_pass.pause_seconds * (IDLE_PAUSES if is_idle else 1)

    def _make_pass(self, current: PruningPass, found: Iterator[Search]) -> PruningPass:
        started_at = self._clock.monotonic()
        try:
            for search in found:
                try:
                    self._prune(search, current)
                except DatabaseError as error:
                    if not is_contention(error):
                        raise
                    logger.warning("pruning_postponed error=%s", error)
                current.protected |= search.protected
        finally:
            if current.deleted_count:
                self._log("pruned", runs=current.deleted_count)
        if current.protected - self._last_pass.protected:
            logger.warning("pruning_kept_protected runs=%d", len(current.protected))
        current.seconds = self._clock.monotonic() - started_at
        if self._shard().number == 0:
            prune_backfills()
            self._prune_one_offs()
        return current

    def _prune_one_offs(self) -> None:
        def should_continue(count: int) -> bool:
            if count and connection.vendor == "sqlite":
                self._clock.wait(self._stopping, _SQLITE_YIELD_SECONDS)
            return not self._stopping.is_set()

        if count := prune_one_offs(
            actor=Schedule.SCHEDULER_ACTOR, via="scheduler", should_continue=should_continue
        ):
            self._log("pruned_one_offs", count=count)

    def _searches(self) -> Iterator[Search]:
        while not self._stopping.is_set():
            ids, after = next_schedules(self._after, shard=self._shard())
            self._after = after or 0
            yield from searches(ids)
            if after is None:
                return

    def _prune(self, search: Search, current: PruningPass) -> None:
        limit = min(max(_MIN_FOUND, search.retained_count // 10), _MAX_FOUND)
        for _ in range(_MAX_REPEATS):
            if self._stopping.is_set():
                return
            found, count_before = search.find(limit), current.deleted_count
            self._delete(search, found, current)
            if len(found) < limit or current.deleted_count == count_before:
                return
        current.has_backlog = True

    def _delete(self, search: Search, found: Mapping[int, str], current: PruningPass) -> None:
        runs = list(found.items())
        for start in range(0, len(runs), _BATCH):
            # Check the limits before each batch, so that correcting a mistyped one stops the
            # deletion at once.
            if self._stopping.is_set() or not search.is_current():
                return
            batch, started_at = dict(runs[start : start + _BATCH]), self._clock.monotonic()
            try:
                current.deleted_count += delete_runs(batch)
                if connection.vendor == "sqlite":
                    self._clock.wait(self._stopping, _SQLITE_YIELD_SECONDS * len(batch) / _BATCH)
            finally:
                current.delete_seconds += self._clock.monotonic() - started_at


def _limit_search_time() -> None:
    """Make MySQL cancel a slow search before the client times out and drops the connection.

    A node's PostgreSQL connections already have a statement timeout.
    """
    if connection.vendor != "mysql":
        return
    with connection.cursor() as cursor:
        if getattr(connection, "mysql_is_mariadb", False):
            cursor.execute("SET SESSION max_statement_time = %s", [_MYSQL_STATEMENT_SECONDS])
        else:
            cursor.execute("SET SESSION max_execution_time = %s", [_MYSQL_STATEMENT_SECONDS * 1000])
