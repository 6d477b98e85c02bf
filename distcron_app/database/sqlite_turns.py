"""Make a job that keeps taking SQLite's write lock pause for other writers.

SQLite has no queue for that lock. A waiting writer polls for it, so a job that begins its next
transaction at once would keep the node and the site from ever writing.
"""

import contextlib
import dataclasses
import re
import threading
from collections.abc import Callable
from typing import Any

from django.db import OperationalError
from django.db.backends.signals import connection_created

from distcron_app.clock import Clock
from distcron_app.database.connection import wrapped
from distcron_app.database.error_kinds import is_sqlite_locked
from distcron_app.database.sqlite import written_connections

# A waiting writer polls at least every 100 ms, so it finds the lock free in a pause of this length.
PAUSE_SECONDS = 0.12
# A run pauses at most once in this time, and only if it has wanted the lock for half of it.
PERIOD_SECONDS = 1.0
# The statements that are known to write.
_WRITES = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)
_LOCKING_BEGINS = ("BEGIN IMMEDIATE", "BEGIN EXCLUSIVE")

_clock = Clock()
# The runs whose jobs are executing. Most never use SQLite, so a record is created on first use.
measured_runs: dict[int | None, WriteLockUse | None] = {}


@dataclasses.dataclass(slots=True)
class _Transaction:
    """A transaction, or a single statement that writes. ``began_at`` is a monotonic time."""

    began_at: float
    wants_lock: bool = False
    is_watched: bool = False


class _EndWatch:
    """An ``on_commit()`` callback that calls ``on_end`` when Django runs or discards it.

    Django has no hook for a rollback, but drops these callbacks right after one.
    """

    def __init__(self, on_end: Callable[[], None]) -> None:
        self._on_end = on_end

    def __call__(self) -> None:
        self._on_end()

    __del__ = __call__


class WriteLockUse:
    """Follows the transactions of one run, in all of its threads."""

    # The start of the current period, and how much of it the run has held or awaited the lock.
    _period_start = _busy_seconds = _released_at = 0.0

    def __init__(self) -> None:
        self._open: dict[Any, _Transaction] = {}

    def execute(self, execute: Callable[[], Any], sql: str, connection: Any) -> Any:
        """Execute a statement, after a pause if it begins a transaction and one is due."""
        takes_lock = sql.startswith(_LOCKING_BEGINS) or bool(_WRITES.match(sql))
        if not _is_in_transaction(connection):
            # The end of a transaction without statements goes unseen, so count it until now.
            self._end(connection)
            if not (takes_lock or sql.startswith("BEGIN")):
                return execute()
            self._pause_if_busy(connection)
        transaction = self._open.setdefault(connection, _Transaction(_clock.monotonic()))
        transaction.wants_lock |= takes_lock
        try:
            return execute()
        except OperationalError as error:
            if not (sql.startswith(_LOCKING_BEGINS) and is_sqlite_locked(error)):
                raise
            # Wait a second time. Unlike a request or a node, a job keeps nobody waiting, and it
            # may be the last of many that became due together.
            return execute()
        finally:
            self._watch(connection, transaction)

    def _watch(self, connection: Any, transaction: _Transaction) -> None:
        if not _is_in_transaction(connection):
            self._end(connection)
        elif connection.in_atomic_block and not transaction.is_watched:
            transaction.is_watched = True
            connection.on_commit(_EndWatch(lambda: self._on_end(connection, transaction)))

    def _end(self, connection: Any) -> None:
        """Count the connection's transaction, which ends now."""
        transaction = self._open.pop(connection, None)
        if transaction is None or not transaction.wants_lock:
            return
        if not self._busy_seconds:
            self._period_start = transaction.began_at
        self._released_at = _clock.monotonic()
        self._busy_seconds += self._released_at - transaction.began_at

    def _on_end(self, connection: Any, transaction: _Transaction) -> None:
        # After the rollback of a savepoint, the next statement sets another watch.
        transaction.is_watched = False
        if self._open.get(connection) is transaction and not _is_in_transaction(connection):
            self._end(connection)

    def _pause_if_busy(self, connection: Any) -> None:
        now = _clock.monotonic()
        period, free_seconds = now - self._period_start, now - self._released_at
        if free_seconds < PAUSE_SECONDS:
            if period < PERIOD_SECONDS:
                return
            # A connection that is still reading, as in a loop over iterator(), cannot write after
            # another one has.
            if self._busy_seconds > period / 2 and not _is_reading(connection):
                _clock.wait(threading.Event(), PAUSE_SECONDS - free_seconds)
        self._busy_seconds = 0.0


@dataclasses.dataclass(frozen=True, slots=True)
class TurnTaker:
    """An execute wrapper for jobs. ``current_run`` returns the id of the calling thread's run."""

    current_run: Callable[[], int | None]

    def __call__(
        self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any
    ) -> Any:
        run_id = self.current_run()
        if run_id not in measured_runs:
            return execute(sql, params, many, context)
        use = measured_runs[run_id] = measured_runs.get(run_id) or WriteLockUse()
        return use.execute(lambda: execute(sql, params, many, context), sql, context["connection"])


def take_turns_in_worker(current_run: Callable[[], int | None]) -> None:
    """Make jobs take turns in all threads. Use it only in a process that runs nothing but jobs."""
    taker = TurnTaker(current_run)

    def add(**_kwargs: Any) -> None:
        for connection in written_connections():
            if taker not in connection.execute_wrappers:
                # Insert at the front, because an enclosing execute_wrapper() block removes the
                # last wrapper when it exits.
                connection.execute_wrappers.insert(0, taker)

    add()
    connection_created.connect(add, weak=False, dispatch_uid="distcron_sqlite")


def taking_turns(run_id: int) -> contextlib.AbstractContextManager[None]:
    """Make a job take turns in this thread, for a process that also runs other code."""
    return wrapped(written_connections(), TurnTaker(lambda: run_id))


def _is_reading(connection: Any) -> bool:
    """Return whether a query has rows left to fetch. SQLite then refuses to redefine a function."""
    try:
        for _definition in range(2):
            connection.connection.create_function("distcron_probe", 0, int)
    except connection.Database.Error:
        return True
    return False


def _is_in_transaction(connection: Any) -> bool:
    driver = connection.connection
    try:
        return driver is not None and driver.in_transaction
    except connection.Database.ProgrammingError:  # the connection is closed
        return False
