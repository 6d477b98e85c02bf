"""Make transactions that distcron does not open itself wait for SQLite's write lock.

Django begins a deferred transaction by default. Once it has read, its first write fails at once
if another connection is writing, whatever the timeout. ``db.atomic()`` avoids that for distcron's
own transactions, and this module for those of the admin. ``sqlite_jobs`` builds on it for jobs.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from django.db import DEFAULT_DB_ALIAS, Error, connections  # noqa: TID251
from django.utils.translation import gettext as _

from distcron_app.db import db_alias, reserve_write

RECOMMENDED_OPTIONS = (
    '{"transaction_mode": "IMMEDIATE", "timeout": 10, '
    '"init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL;"}'
)
_IMMEDIATE = '"transaction_mode": "IMMEDIATE"'
_WAL = "journal_mode=WAL"
_FULL = "synchronous=FULL"
# Long enough for the transactions of parallel tasks to take turns.
_SHARED_TIMEOUT_SECONDS = 30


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


def default_to_immediate() -> None:
    """Make the project's transactions wait for the write lock, unless it has chosen a mode.

    This is for a project with tasks. A request then makes nodes write at once, which would fail
    the next request's transaction if that has read before it writes.
    """
    for alias in written_aliases():
        database = connections.settings[alias]
        options = database["OPTIONS"]
        if _IMMEDIATE in missing_options(database) and "transaction_mode" not in options:
            options["transaction_mode"] = "IMMEDIATE"
            options.setdefault("timeout", _SHARED_TIMEOUT_SECONDS)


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
        if sql.startswith(("SAVEPOINT", "RELEASE SAVEPOINT", "ROLLBACK TO")):
            # A nested block makes no query by itself.
            return execute(sql, params, many, context)
        is_first, self._is_begun = self._is_begun, False
        with contextlib.suppress(Error):
            if is_first:
                self._reserve(context["connection"], sql)
            self._is_begun = self._begins(sql, context["connection"])
        return execute(sql, params, many, context)

    def _reserve(self, connection: Any, sql: str) -> None:
        reserve_write(connection.alias)

    def _begins(self, sql: str, connection: Any) -> bool:
        return sql.startswith("BEGIN")


@contextlib.contextmanager
def reserving_writes() -> Iterator[None]:
    """Make the block's SQLite transactions take the write lock before their first statement.

    Use it for code that is known to write. It also covers a transaction that has already begun but
    has not made a query yet.
    """
    with contextlib.ExitStack() as stack:
        for alias in written_aliases():
            connection = connections[alias]
            if connection.vendor == "sqlite":
                # Add and remove the wrapper directly. On exit, execute_wrapper() removes whichever
                # wrapper was added last, which may be a different one.
                reserver = WriteReserver(is_begun=connection.in_atomic_block)
                connection.execute_wrappers.insert(0, reserver)
                stack.callback(connection.execute_wrappers.remove, reserver)
        yield


def written_aliases() -> set[str]:
    """Return the databases that nodes or views write to.

    Other databases are left alone, because a job might only read from them. Without WAL, a
    transaction that has the write lock cannot commit while there is a reader, even if it has
    changed nothing.
    """
    return {db_alias(), DEFAULT_DB_ALIAS}
