"""Make the transactions of jobs wait for SQLite's write lock, without holding up those that read.

Whether a transaction will write is not known when it begins, so it takes the lock before its first
query. If it cannot get the lock because the holder only reads, it continues without it.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import os
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from django.db import Error, connections
from django.db.backends.signals import connection_created

from distcron_app.clock import Clock, utc_now
from distcron_app.database.sqlite import WriteReserver, written_aliases
from distcron_app.database.sqlite_turns import WRITES, lock_use
from distcron_app.db import reserve_write

# How many times a job waits for the write lock. Each wait takes the default timeout of 5 seconds,
# which makes a minute in all.
_JOB_WAITS = 12
# The methods of models, querysets and related managers that are known to write.
_WRITING_METHODS = frozenset(
    {"save_base", "delete", "update", "bulk_create", "get_or_create", "update_or_create"}
    | {"add", "remove", "set", "clear"}
)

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


@dataclasses.dataclass(frozen=True, slots=True)
class _File:
    """A connection's main database file."""

    # The resolved path, or "" for a database in memory.
    path: str
    journal_mode: str
    # Whether the connection also has an attached or a temporary database.
    has_others: bool

    @classmethod
    def of(cls, connection: Any) -> _File:
        with connection.wrap_database_errors:
            (mode,) = connection.connection.execute("PRAGMA journal_mode").fetchone()
            main, *others = connection.connection.execute("PRAGMA database_list").fetchall()
        return cls(os.fsdecode(main[2]), os.fsdecode(mode), bool(others))

    def may_have_changes(self) -> bool:
        """Return False if no open transaction has changed the file.

        In the default mode, the journal exists from a transaction's first change until its end.
        """
        is_visible = self.path and self.journal_mode == "delete"
        return not is_visible or os.path.exists(f"{self.path}-journal")

    def is_being_written(self) -> bool:
        """Return whether the file may have changes, or has had a commit in the last second."""
        # Never open the file here. Closing it would release all of this process's locks on it.
        return self.may_have_changes() or utc_now().timestamp() - os.path.getmtime(self.path) < 1


_holders: dict[str, _Holder] = {}
# The file of each alias. This is cached, because reading it can wait for a writer.
_files: dict[str, _File] = {}


class _JobReserver(WriteReserver):
    """Takes the write lock for a job, unless the project has set a transaction mode or WAL.

    With WAL, a transaction that only reads blocks nobody, and taking the write lock would change
    that.
    """

    def __init__(self, current_run: CurrentRun, connection: Any) -> None:
        super().__init__()
        self._current_run = current_run
        self._connection = connection
        # The driver's count of changed rows when the transaction began.
        self._changes_at_begin = 0
        # The result of the transaction's wait for the lock, or None once that has been acted on.
        self._has_lock: bool | None = None

    def __call__(
        self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any
    ) -> Any:
        if self._has_lock is False and WRITES.match(sql):
            self._has_lock = None
            _outwait_reader(self._connection)
        measured = functools.partial(self._execute_measured, execute)
        return super().__call__(measured, sql, params, many, context)

    def _execute_measured(self, execute: Callable[..., Any], sql: str, *rest: Any) -> Any:
        if (use := lock_use(self._current_run())) is None:
            return execute(sql, *rest)
        statement = functools.partial(execute, sql, *rest)
        return use.execute(statement, sql, self._connection, has_lock=bool(self._has_lock))

    def commit(self) -> None:
        """Commit the transaction, or roll it back if it has changed nothing.

        This replaces the connection's ``commit()``. With the write lock, COMMIT waits until nobody
        reads, even if nothing has changed. ROLLBACK then has the same result, and does not wait.
        """
        connection = self._connection
        if self._has_lock and not connection.in_atomic_block:
            self._has_lock = None
            with contextlib.suppress(Error), connection.wrap_database_errors:
                if self._is_unchanged():
                    connection.connection.rollback()
        type(connection).commit(connection)
        # End the measurement before the job's on_commit() callbacks, which hold no lock.
        if use := lock_use(self._current_run()):
            use.end(connection)

    def _is_unchanged(self) -> bool:
        # The count omits changes to the schema, and the journal omits what a virtual table has
        # buffered, so check both. Do not use the cached file: the job may have changed the mode.
        driver = self._connection.connection
        if driver is None or driver.total_changes != self._changes_at_begin:
            return False
        file = _File.of(self._connection)
        return not (file.has_others or file.may_have_changes())

    def _reserve(self, connection: Any, sql: str) -> None:
        run_id, holder = self._current_run(), _holders.get(connection.alias)
        if holder and holder.is_other_thread_of(run_id, connection):
            # Another thread of the same job holds the write lock, and may itself be waiting for
            # this thread, so wait only once. If that wait times out, the job's threads stop waiting
            # for that holder and continue without the lock.
            has_lock = not holder.has_outlasted_a_wait and _wait_for_lock(connection, sql, 1)
            holder.has_outlasted_a_wait = not has_lock
        else:
            # Unless the project has set a timeout, wait longer than the default. If this
            # transaction gave up, it would start to read, and a reader keeps a writer from
            # committing.
            has_timeout = "timeout" in connection.settings_dict["OPTIONS"]
            has_lock = _wait_for_lock(connection, sql, 1 if has_timeout else _JOB_WAITS)
        self._has_lock = has_lock
        if has_lock:
            _holders[connection.alias] = _Holder(run_id, connection)

    def _begins(self, sql: str, connection: Any) -> bool:
        # Match only a plain BEGIN. A longer one means that the project has set a transaction mode.
        if sql != "BEGIN":
            return False
        self._has_lock, self._changes_at_begin = None, connection.connection.total_changes
        if connection.alias not in _files:
            _files[connection.alias] = _File.of(connection)
        return _files[connection.alias].journal_mode != "wal"


def _wait_for_lock(connection: Any, sql: str, times: int) -> bool:
    """Try to take the write lock before the statement ``sql``, and return whether that succeeded.

    If nobody is writing when a wait ends, the holder is taken to be a reader. A transaction that
    might only read then stops waiting, so that long readers overlap.
    """
    for _wait in range(times):
        with contextlib.suppress(Error):
            reserve_write(connection.alias)
            return True
        is_writer = WRITES.match(sql) or _is_in_writing_method()
        if not is_writer and not _files[connection.alias].is_being_written():
            break
    return False


def _outwait_reader(connection: Any) -> None:
    """Try to take the write lock for a transaction that has already read.

    SQLite does not wait then, because a holder that writes could not commit. A job that holds the
    lock and only reads can end, so poll until the holder has changed something.
    """
    seconds = connection.settings_dict["OPTIONS"].get("timeout", _JOB_WAITS * 5)
    deadline = Clock().monotonic() + seconds
    while True:
        with contextlib.suppress(Error):
            reserve_write(connection.alias)
            return
        if _files[connection.alias].may_have_changes() or Clock().monotonic() >= deadline:
            return
        time.sleep(0.005)


def _is_in_writing_method() -> bool:
    """Return whether the current query comes from a method such as ``update_or_create()``."""
    return any(
        frame.f_code.co_name in _WRITING_METHODS
        and frame.f_globals.get("__name__", "").startswith("django.db.models.")
        for frame, _line in traceback.walk_stack(None)
    )


def _add_job_reserver(connection: Any, current_run: CurrentRun) -> _JobReserver | None:
    has_one = any(isinstance(each, _JobReserver) for each in connection.execute_wrappers)
    if connection.vendor != "sqlite" or connection.alias not in written_aliases() or has_one:
        return None
    reserver = _JobReserver(current_run, connection)
    # Insert at the front, because an enclosing execute_wrapper() block removes the last wrapper
    # when it exits.
    connection.execute_wrappers.insert(0, reserver)
    # Keep a commit() that the project has set on this connection.
    vars(connection).setdefault("commit", reserver.commit)
    return reserver


def _remove_job_reserver(connection: Any, reserver: _JobReserver) -> None:
    connection.execute_wrappers.remove(reserver)
    if connection.commit == reserver.commit:
        del connection.commit


def reserve_writes_in_worker(current_run: CurrentRun) -> None:
    """Make the jobs' SQLite transactions take the write lock before their first statement.

    This affects all threads, so use it only in a process that runs nothing but jobs.
    """

    def add_reserver(*, connection: Any, **_kwargs: Any) -> None:
        _add_job_reserver(connection, current_run)

    for connection in connections.all(initialized_only=True):
        add_reserver(connection=connection)
    connection_created.connect(add_reserver, weak=False, dispatch_uid="distcron_sqlite")


@contextlib.contextmanager
def reserving_in_job(run_id: int) -> Iterator[None]:
    """Like ``reserve_writes_in_worker()``, but only for this thread during the block.

    Use it in a process that also runs other code.
    """
    with contextlib.ExitStack() as stack:
        for alias in written_aliases():
            if reserver := _add_job_reserver(connections[alias], lambda: run_id):
                stack.callback(_remove_job_reserver, connections[alias], reserver)
        yield
