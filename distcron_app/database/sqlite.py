"""Make transactions that distcron does not open itself wait for SQLite's write lock.

Django begins a deferred transaction by default. Once it has read, its first write fails at once
if another connection is writing, whatever the timeout. ``db.atomic()`` avoids that for distcron's
own transactions, and this module for those of the admin and of jobs.
"""

from __future__ import annotations

import contextlib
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

# Each takes the default timeout of 5 s, so a job waits for a minute in all.
_FURTHER_WAITS = 11

# Whether each alias uses WAL. Cached, because a connection is not reused after a PRAGMA.
_uses_wal: dict[str, bool] = {}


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
    """Return a sentence with the options that prevent "database is locked", or "" if set."""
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
    """Leaves a job's transactions alone if the project has chosen a transaction mode or WAL.

    With WAL, a transaction that only reads blocks nobody, and the write lock would change that.
    """

    def _reserve(self, connection: Any) -> None:
        """Wait longer than by default, since reading would keep the holder from committing."""
        has_timeout = "timeout" in connection.settings_dict["OPTIONS"]
        for _wait in range(0 if has_timeout else _FURTHER_WAITS):
            with contextlib.suppress(Error):
                return reserve_write(connection.alias)
        return reserve_write(connection.alias)

    def _begins(self, sql: str, connection: Any) -> bool:
        if sql != "BEGIN":  # Django adds the transaction mode if there is one.
            return False
        if connection.alias not in _uses_wal:
            with connection.wrap_database_errors:
                (mode,) = connection.connection.execute("PRAGMA journal_mode").fetchone()
            _uses_wal[connection.alias] = mode == "wal"
        return not _uses_wal[connection.alias]


def reserve_writes_in_worker() -> None:
    """Cover the transactions of all threads in this process, which must run only jobs."""
    for connection in connections.all(initialized_only=True):
        _add_job_reserver(connection=connection)
    connection_created.connect(_add_job_reserver)


def _add_job_reserver(*, connection: Any, **_kwargs: Any) -> None:
    has_one = any(isinstance(each, WriteReserver) for each in connection.execute_wrappers)
    if connection.vendor == "sqlite" and connection.alias in _aliases() and not has_one:
        # First, because an enclosing execute_wrapper() block removes the last one.
        connection.execute_wrappers.insert(0, _JobReserver())


@contextlib.contextmanager
def reserving_in_job() -> Iterator[None]:
    """Cover this thread's transactions, in a process that also runs the project's other code."""
    with contextlib.ExitStack() as stack:
        for alias in _aliases():
            _wrap(stack, connections[alias], _JobReserver())
        yield


@contextlib.contextmanager
def reserving_writes() -> Iterator[None]:
    """Cover transactions that are known to write, including one that has begun without a query."""
    with contextlib.ExitStack() as stack:
        for alias in _aliases():
            connection = connections[alias]
            _wrap(stack, connection, WriteReserver(is_begun=connection.in_atomic_block))
        yield


def _aliases() -> set[str]:
    """Return the databases that nodes or views write to.

    Jobs may only read from another one. Without WAL, a transaction that has the write lock cannot
    commit beside a reader, even if it has changed nothing.
    """
    return {db_alias(), DEFAULT_DB_ALIAS}


def _wrap(stack: contextlib.ExitStack, connection: Any, reserver: WriteReserver) -> None:
    if connection.vendor == "sqlite":
        # Not execute_wrapper(), which removes whichever wrapper was added last.
        connection.execute_wrappers.insert(0, reserver)
        stack.callback(connection.execute_wrappers.remove, reserver)
