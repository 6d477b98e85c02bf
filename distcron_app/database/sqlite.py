"""Make transactions that distcron does not open itself wait for SQLite's write lock.

Django begins a deferred transaction by default. Once it has read, its first write fails at once
if another connection is writing, whatever the timeout. ``db.atomic()`` avoids that for distcron's
own transactions, and this module for those of the admin and of jobs.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from django.db import DEFAULT_DB_ALIAS, Error, connections  # noqa: TID251
from django.db.backends.signals import connection_created
from django.utils.translation import gettext as _

from distcron_app.db import db_alias, reserve_write

RECOMMENDED_OPTIONS = (
    '{"transaction_mode": "IMMEDIATE", "timeout": 10, '
    '"init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL;"}'
)
_IMMEDIATE = '"transaction_mode": "IMMEDIATE"'
_WAL = "journal_mode=WAL"
_FULL = "synchronous=FULL"

# How many times a job waits for the write lock. Each wait takes the default timeout of 5 seconds,
# which makes a minute in all.
_JOB_WAITS = 12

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
        if holder and holder.is_other_thread_of(run_id, connection):
            # Another thread of the same job holds the write lock, and may itself be waiting for
            # this thread, so wait only once. If that wait times out, the job's threads stop waiting
            # for that holder and continue without the lock.
            has_lock = not holder.has_outlasted_a_wait and _wait_for_lock(connection, 1)
            holder.has_outlasted_a_wait = not has_lock
        else:
            # Unless the project has set a timeout, wait longer than the default. If this
            # transaction gave up, it would start to read, and a reader keeps the holder from
            # committing.
            has_timeout = "timeout" in connection.settings_dict["OPTIONS"]
            has_lock = _wait_for_lock(connection, 1 if has_timeout else _JOB_WAITS)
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


def _wait_for_lock(connection: Any, times: int) -> bool:
    for _wait in range(times):
        with contextlib.suppress(Error):
            reserve_write(connection.alias)
            return True
    return False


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
