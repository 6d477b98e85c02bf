"""Make transactions that distcron does not open itself wait for SQLite's write lock.

Django begins a deferred transaction by default. Once it has read, its first write fails at once
if another connection is writing, whatever the timeout. ``db.atomic()`` avoids that for distcron's
own transactions, and this module for those of the admin and of jobs.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import os
import traceback
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from django.db import DEFAULT_DB_ALIAS, Error, connections  # noqa: TID251
from django.db.backends.signals import connection_created
from django.utils.translation import gettext as _

from distcron_app.db import db_alias, on_commit, reserve_write

RECOMMENDED_OPTIONS = (
    '{"transaction_mode": "IMMEDIATE", "timeout": 10, '
    '"init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL;"}'
)
_IMMEDIATE = '"transaction_mode": "IMMEDIATE"'
_WAL = "journal_mode=WAL"
_FULL = "synchronous=FULL"

# How long a job waits for the write lock, unless the project has set a timeout.
_JOB_WAIT_SECONDS = 60
# How long a job waits while nobody writes. After that, the holder of the lock is taken to be a
# reader, so that long transactions that only read can overlap.
_IDLE_WAIT_SECONDS = 3
# The methods of models, querysets and related managers that are known to write.
_WRITING_METHODS = frozenset(
    {"save_base", "delete", "update", "bulk_create", "get_or_create", "update_or_create"}
    | {"add", "remove", "set", "clear"}
)

# Whether each alias uses WAL. This is cached because checking takes a PRAGMA, and a connection that
# has run a PRAGMA is not reused for the next job.
_uses_wal: dict[str, bool] = {}

# Returns the id of the run that the calling thread works for.
CurrentRun = Callable[[], int | None]


@dataclasses.dataclass(slots=True)
class _Holder:
    """The job transaction that most recently took the write lock in this process."""

    run_id: int | None
    connection: Any
    has_outlasted_a_wait: bool = False

    def is_other_thread_of(self, run_id: int | None, connection: Any) -> bool:
        is_open = self.connection is not connection and self.connection.in_atomic_block
        return bool(is_open and self.run_id == run_id)


_holders: dict[str, _Holder] = {}


def missing_options(database: Mapping[str, Any]) -> list[str]:
    """Return the recommended options that an entry of ``DATABASES`` lacks, if it is SQLite."""
    if not str(database.get("ENGINE", "")).endswith("sqlite3"):
        return []
    options = database.get("OPTIONS", {})
    commands = str(options.get("init_command", "")).lower().replace(" ", "")
    missing = [pragma for pragma in (_WAL, _FULL) if pragma.lower() not in commands]
    if str(options.get("transaction_mode")).upper() != "IMMEDIATE":
        missing.append(_IMMEDIATE)
    return missing


def options_advice() -> str:
    """Return advice on the SQLite options that prevent "database is locked", or "" if set."""
    settings = [
        f"DATABASES[{alias!r}]['OPTIONS']"
        for alias, database in connections.settings.items()
        if {_IMMEDIATE, _WAL}.intersection(missing_options(database))
    ]
    advice = _("To avoid lock errors, set %(settings)s to %(options)s.")
    values = {"settings": ", ".join(settings), "options": RECOMMENDED_OPTIONS}
    return advice % values if settings else ""


class WriteReserver:
    """An execute wrapper that takes the write lock before a transaction's first statement.

    Unlike BEGIN IMMEDIATE, it blocks no other writer while the transaction has yet to query,
    for example while a job downloads a file. If the wait times out, the transaction continues
    without the lock, because it may only read.
    """

    def __init__(self, *, is_begun: bool = False) -> None:
        self._is_begun = is_begun

    def __call__(
        self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any
    ) -> Any:
        is_first, self._is_begun = self._is_begun, False
        with contextlib.suppress(Error):
            if is_first:
                self._reserve(context["connection"])
            self._is_begun = self._begins(sql, context["connection"])
        return execute(sql, params, many, context)

    def _reserve(self, connection: Any) -> None:
        reserve_write(connection.alias)

    def _begins(self, sql: str, connection: Any) -> bool:
        return sql.startswith("BEGIN")


class _JobReserver(WriteReserver):
    """Takes the write lock for a job, unless the project has set a transaction mode or WAL.

    With WAL, a transaction that only reads blocks nobody, and taking the write lock would change
    that.
    """

    def __init__(self, current_run: CurrentRun) -> None:
        super().__init__()
        self._current_run = current_run

    def _reserve(self, connection: Any) -> None:
        run_id, holder = self._current_run(), _holders.get(connection.alias)
        seconds = connection.settings_dict["OPTIONS"].get("timeout", _JOB_WAIT_SECONDS)
        if holder and holder.is_other_thread_of(run_id, connection):
            # Another thread of the same job holds the write lock, and may itself be waiting for
            # this thread, so wait only briefly. If that wait times out, the job's threads stop
            # waiting for that holder and continue without the lock.
            seconds = min(seconds, _IDLE_WAIT_SECONDS)
            has_lock = not holder.has_outlasted_a_wait and _take_lock(connection, seconds)
            holder.has_outlasted_a_wait = not has_lock
        else:
            has_lock = _take_lock(connection, seconds)
        if has_lock:
            _holders[connection.alias] = _Holder(run_id, connection)

    def _begins(self, sql: str, connection: Any) -> bool:
        # Match only a plain BEGIN. A longer one means that the project has set a transaction mode.
        if sql != "BEGIN":
            return False
        if connection.alias not in _uses_wal:
            with connection.wrap_database_errors:
                (mode,) = connection.connection.execute("PRAGMA journal_mode").fetchone()
            _uses_wal[connection.alias] = mode == "wal"
        return not _uses_wal[connection.alias]


def _take_lock(connection: Any, seconds: float) -> bool:
    """Try to take the write lock for a job's transaction, and return whether that succeeded."""
    with connection.wrap_database_errors:
        (timeout_ms,) = connection.connection.execute("PRAGMA busy_timeout").fetchone()
    _set_timeout(connection, min(timeout_ms, 1000))
    if not _wait_for_lock(connection, seconds):
        _set_timeout(connection, timeout_ms)
        return False
    # With the write lock, the commit has to wait for all readers, even if nothing has changed.
    # Those include the jobs that have stopped waiting for this transaction.
    _set_timeout(connection, max(timeout_ms, _JOB_WAIT_SECONDS * 1000))
    on_commit(functools.partial(_set_timeout, connection, timeout_ms), connection.alias)
    return True


def _wait_for_lock(connection: Any, seconds: float) -> bool:
    """Wait for the write lock a second at a time.

    A transaction that might only read stops waiting if the holder seems to be a reader too.
    """
    path = connection.settings_dict["NAME"]
    committed_at, idle_seconds = _committed_at(path), 0
    for _second in range(max(1, math.ceil(seconds))):
        with contextlib.suppress(Error):
            reserve_write(connection.alias)
            return True
        # SQLite keeps the journal file from a transaction's first change until its end.
        before, committed_at = committed_at, _committed_at(path)
        is_written = committed_at != before or os.path.exists(f"{path}-journal")
        idle_seconds = 0 if is_written else idle_seconds + 1
        if idle_seconds == _IDLE_WAIT_SECONDS and not _is_about_to_write():
            break
    return False


def _is_about_to_write() -> bool:
    """Return whether the current query comes from a method such as ``update_or_create()``."""
    return any(
        frame.f_code.co_name in _WRITING_METHODS
        and frame.f_globals.get("__name__", "").startswith("django.db.models.")
        for frame, _line in traceback.walk_stack(None)
    )


def _committed_at(path: str) -> int | None:
    # Never open the file here. Closing it would release all of this process's locks on it.
    try:
        return os.stat(path).st_mtime_ns
    except OSError:
        return None


def _set_timeout(connection: Any, milliseconds: int) -> None:
    # One of the job's own on_commit callbacks may have closed the connection.
    if connection.connection is not None:
        with connection.wrap_database_errors:
            connection.connection.execute(f"PRAGMA busy_timeout = {milliseconds}")


def reserve_writes_in_worker(current_run: CurrentRun) -> None:
    """Make the jobs' SQLite transactions take the write lock before their first statement.

    This affects all threads, so use it only in a process that runs nothing but jobs.
    """

    def add_reserver(*, connection: Any, **_kwargs: Any) -> None:
        has_one = any(isinstance(each, _JobReserver) for each in connection.execute_wrappers)
        if connection.vendor == "sqlite" and connection.alias in _aliases() and not has_one:
            # Insert at the front, because an enclosing execute_wrapper() block removes the last
            # wrapper when it exits.
            connection.execute_wrappers.insert(0, _JobReserver(current_run))

    for connection in connections.all(initialized_only=True):
        add_reserver(connection=connection)
    connection_created.connect(add_reserver, weak=False, dispatch_uid="distcron_sqlite")


@contextlib.contextmanager
def reserving_in_job(run_id: int) -> Iterator[None]:
    """Like ``reserve_writes_in_worker()``, but only for this thread during the block.

    Use it in a process that also runs other code.
    """
    with contextlib.ExitStack() as stack:
        for alias in _aliases():
            _wrap(stack, connections[alias], _JobReserver(lambda: run_id))
        yield


@contextlib.contextmanager
def reserving_writes() -> Iterator[None]:
    """Make the block's SQLite transactions take the write lock before their first statement.

    Use it for code that is known to write. It also covers a transaction that has already begun but
    has not made a query yet.
    """
    with contextlib.ExitStack() as stack:
        for alias in _aliases():
            connection = connections[alias]
            _wrap(stack, connection, WriteReserver(is_begun=connection.in_atomic_block))
        yield


def _aliases() -> set[str]:
    """Return the databases that nodes or views write to.

    Other databases are left alone, because a job might only read from them. Without WAL, a
    transaction that has the write lock cannot commit while there is a reader, even if it has
    changed nothing.
    """
    return {db_alias(), DEFAULT_DB_ALIAS}


def _wrap(stack: contextlib.ExitStack, connection: Any, reserver: WriteReserver) -> None:
    if connection.vendor == "sqlite":
        # Add and remove the wrapper directly. On exit, execute_wrapper() removes whichever wrapper
        # was added last, which may be a different one.
        connection.execute_wrappers.insert(0, reserver)
        stack.callback(connection.execute_wrappers.remove, reserver)
