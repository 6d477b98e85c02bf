"""Measure how long a run holds SQLite's write lock, and make it pause for other writers.

SQLite has no queue for that lock. A waiting writer polls for it, so a job that begins its next
transaction at once would keep the node and the site from ever writing.
"""

from __future__ import annotations

import dataclasses
import re
import threading
import time
from collections.abc import Callable
from typing import Any

from django.db import DEFAULT_DB_ALIAS, OperationalError  # noqa: TID251
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.database.error_kinds import is_sqlite_locked
from distcron_app.database.sqlite import options_advice

# A waiting writer polls at least every 100 ms, so it finds the lock free in a pause of this length.
PAUSE_SECONDS = 0.12
# A run pauses at most once in this time, and only if it has wanted the lock for half of it.
PERIOD_SECONDS = 1.0
# A run that has held the lock for this long in all gets a note in its output.
NOTE_SECONDS = 3.0
# The statements that are known to write.
WRITES = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)
_LOCKING_BEGINS = ("BEGIN IMMEDIATE", "BEGIN EXCLUSIVE")

_clock = Clock()
# The runs whose jobs are executing. Most never use SQLite, so a record is created on first use.
measured_runs: dict[int | None, WriteLockUse | None] = {}


@dataclasses.dataclass(slots=True)
class _Transaction:
    """A transaction, or a single statement that writes. The times are monotonic."""

    began_at: float
    locked_at: float | None = None
    has_rollback_watch: bool = False


class _RollbackWatch:
    """An ``on_commit()`` callback that calls ``on_dropped`` when Django discards it.

    Django has no hook for a rollback, but drops these callbacks right after one.
    """

    def __init__(self, on_dropped: Callable[[], None]) -> None:
        self._on_dropped = on_dropped

    def __call__(self) -> None:
        pass

    def __del__(self) -> None:
        self._on_dropped()


class WriteLockUse:
    """Follows the transactions of one run, in all of its threads."""

    # The time in which the run has kept the site's transactions from writing.
    _held_seconds = 0.0
    # The start of the current period, and how much of it the run has held or awaited the lock.
    _period_start = _busy_seconds = _released_at = 0.0

    def __init__(self) -> None:
        self._open: dict[Any, _Transaction] = {}

    def execute(
        self, execute: Callable[[], Any], sql: str, connection: Any, *, has_lock: bool
    ) -> Any:
        """Execute a statement. ``has_lock`` says that its transaction has taken the lock for it."""
        takes_lock = sql.startswith(_LOCKING_BEGINS) or bool(WRITES.match(sql))
        if not _is_in_transaction(connection):
            if not (takes_lock or sql.startswith("BEGIN")):
                return execute()
            self._open.pop(connection, None)
            self._pause_if_busy(connection)
        began_at, cpu_seconds = _clock.monotonic(), time.thread_time()
        try:
            return execute()
        except OperationalError as error:
            takes_lock = takes_lock and not is_sqlite_locked(error)
            raise
        finally:
            # Count only the statement's own work, because it may have waited for another writer.
            locked_at = _clock.monotonic() - (time.thread_time() - cpu_seconds)
            transaction = self._open.setdefault(connection, _Transaction(began_at))
            if transaction.locked_at is None and (has_lock or takes_lock):
                transaction.locked_at = began_at if has_lock else locked_at
            self._watch(connection, transaction)

    def _watch(self, connection: Any, transaction: _Transaction) -> None:
        if not _is_in_transaction(connection):
            self.end(connection)
        elif connection.in_atomic_block and not transaction.has_rollback_watch:
            transaction.has_rollback_watch = True
            connection.on_commit(_RollbackWatch(lambda: self._on_dropped(connection, transaction)))

    def end(self, connection: Any) -> None:
        """Count the connection's transaction, which ends now."""
        transaction, now = self._open.pop(connection, None), _clock.monotonic()
        if transaction is None or transaction.locked_at is None:
            return
        if not self._busy_seconds:
            self._period_start = transaction.began_at
        self._busy_seconds += now - transaction.began_at
        self._released_at = now
        has_mode = connection.settings_dict["OPTIONS"].get("transaction_mode")
        if connection.alias == DEFAULT_DB_ALIAS and not has_mode:
            self._held_seconds += now - transaction.locked_at

    def note(self) -> str:
        """Return a line for the output of a job that has ended, if it held the lock for long."""
        for connection in list(self._open):
            if connection.in_atomic_block:
                self.end(connection)
        if self._held_seconds < NOTE_SECONDS:
            return ""
        text = _(
            "This run held SQLite's write lock for %(seconds)d seconds in all. Meanwhile, the "
            "site's saves may have failed with “database is locked”."
        )
        return f"[{text % {'seconds': self._held_seconds}} {options_advice()}]\n"

    def _on_dropped(self, connection: Any, transaction: _Transaction) -> None:
        # After the rollback of a savepoint, the next statement sets another watch.
        transaction.has_rollback_watch = False
        if self._open.get(connection) is transaction and not _is_in_transaction(connection):
            self.end(connection)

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


def lock_use(run_id: int | None) -> WriteLockUse | None:
    """Return the record of a run whose job is executing."""
    if run_id in measured_runs and measured_runs.get(run_id) is None:
        measured_runs[run_id] = WriteLockUse()
    return measured_runs.get(run_id)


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
