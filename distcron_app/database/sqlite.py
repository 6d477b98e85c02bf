"""Make transactions wait for SQLite's write lock.

Django begins a deferred transaction by default. Once it has read, its first write fails at once
if another connection is writing, whatever the timeout, and a node writes all the time. So the
default becomes IMMEDIATE. If a project chooses DEFERRED, distcron's own writes still wait, through
``database.connection.atomic()`` and ``reserving_writes()``.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from django.db import DEFAULT_DB_ALIAS, Error, connections  # noqa: TID251

from distcron_app.database.connection import db_alias, reserve_write, wrapped

# The timeout lets the transactions of parallel jobs take turns, and ends before a node's watchdog
# would take the wait for a hang.
_DEFAULT_OPTIONS = {"transaction_mode": "IMMEDIATE", "timeout": 30}


def set_default_options() -> None:
    """Fill in the SQLite options that the project has not set."""
    for connection in written_connections():
        # Make a new dictionary, because another alias may share the project's.
        database = connection.settings_dict
        database["OPTIONS"] = _DEFAULT_OPTIONS | database["OPTIONS"]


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
                reserve_write(context["connection"].alias)
            self._is_begun = sql.startswith("BEGIN")
        return execute(sql, params, many, context)


@contextlib.contextmanager
def reserving_writes() -> Iterator[None]:
    """Make the block's SQLite transactions take the write lock before their first statement.

    Use it for code that is known to write. It also covers a transaction that has already begun but
    has not made a query yet.
    """
    with contextlib.ExitStack() as stack:
        for connection in written_connections():
            reserver = WriteReserver(is_begun=connection.in_atomic_block)
            stack.enter_context(wrapped([connection], reserver))
        yield


def written_connections() -> list[Any]:
    """Return this thread's connections to the SQLite databases that nodes or views write to.

    Other aliases are left alone. One may be read-only, or name the same file as ``default``, in
    which case a transaction on both would wait for itself.
    """
    written = (connections[alias] for alias in {db_alias(), DEFAULT_DB_ALIAS})
    return [connection for connection in written if connection.vendor == "sqlite"]
