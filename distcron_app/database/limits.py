"""Timeouts for the database connections of a scheduler node.

The timeouts must never apply to jobs or the host project. A PostgreSQL session is therefore changed
only if it ends with the node's connection. Behind a pooler such as PgBouncer, where other clients
get the session next, the settings are local to each transaction.

A stuck pooler or proxy keeps its connections open and acknowledges every packet, so neither TCP
keepalives nor server-side timeouts end the wait, and libpq has no read timeout. PostgreSQL's
replies therefore get a client-side deadline. The MySQL drivers have their own.
"""

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections  # noqa: TID251
from django.db.backends.signals import connection_created

from distcron_app.database.connection import atomic, db_alias, wrapped
from distcron_app.database.pooler import is_direct, shut_down

CONNECT_TIMEOUT_SECONDS = 3
_MYSQL_TIMEOUT_SECONDS = 15
_SQLITE_TIMEOUT_MS = 10_000
_POSTGRESQL_SETTINGS = {
    "statement_timeout": "10s",
    # Keep this short, because the scheduler loop does nothing else while it waits for a lock. See
    # scheduler/contention.py.
    "lock_timeout": "1s",
    "idle_in_transaction_session_timeout": "10s",
    "synchronous_commit": "on",
    # JIT compilation would add seconds to the query that claims a large batch of runs.
    "jit": "off",
}
_NO_TRANSACTION = 0  # PQTRANS_IDLE, in both psycopg and psycopg2
logger = logging.getLogger("distcron.database")

# Longer than the statement timeout, so that a server that is only slow reports its own timeout
# first.
RESPONSE_SECONDS = 15.0
_CHECKS = 10
_WAITING_FOR_REPLY = 1  # PQTRANS_ACTIVE, in both psycopg and psycopg2


def limit_connections() -> None:
    """Bound how long this process waits for distcron's database, and for ``default``.

    Call it in the node's main process, before its threads start and after workers are forked.
    """
    for alias in _limited_aliases():
        _limit_options(connections[alias])
    connection_created.connect(prepare_session, dispatch_uid="distcron")


def _limited_aliases() -> set[str]:
    # The node uses "default" too: alerts look up their recipients among the users, and tasks may
    # store results there.
    return {db_alias(), DEFAULT_DB_ALIAS}


def _limit_options(connection: Any) -> None:
    connection.close()
    # Change a copy, because settings often share one OPTIONS dictionary between aliases.
    options = connection.settings_dict["OPTIONS"] = dict(connection.settings_dict["OPTIONS"])
    if connection.vendor in ("postgresql", "mysql"):
        options.setdefault("connect_timeout", CONNECT_TIMEOUT_SECONDS)
    if connection.vendor == "mysql":
        options.setdefault("read_timeout", _MYSQL_TIMEOUT_SECONDS)
        options.setdefault("write_timeout", _MYSQL_TIMEOUT_SECONDS)
    if connection.vendor == "postgresql":
        options.setdefault("tcp_user_timeout", 10_000)
        options.setdefault("keepalives_idle", 5)
        options.setdefault("keepalives_interval", 2)
        options.setdefault("keepalives_count", 3)
        # Turn off Django's pool. Each thread of a node keeps its connection, so a small pool would
        # leave none for the heartbeat.
        connection.close_pool()
        options.pop("pool", None)


def prepare_session(*, connection: Any, **_: Any) -> None:
    """Set the node's timeouts and other session settings on a new connection."""
    if connection.alias not in _limited_aliases():
        return
    if connection.vendor == "mysql":
        with connection.cursor() as cursor:
            cursor.execute("SET SESSION innodb_lock_wait_timeout = 1, lock_wait_timeout = 1")
    if connection.vendor != "postgresql":
        return
    if _limit_transaction in connection.execute_wrappers:
        connection.execute_wrappers.remove(_limit_transaction)
    connection.ensure_connection()
    with connection.wrap_database_errors:
        has_own_session = is_direct(connection.connection)
    if has_own_session:
        _apply(connection, "SESSION")
    else:
        # Insert at the front, because an enclosing execute_wrapper() block removes the last wrapper
        # when it exits.
        connection.execute_wrappers.insert(0, _limit_transaction)


@contextlib.contextmanager
def short_sqlite_waits() -> Iterator[None]:
    """Cap this thread's waits for SQLite's write lock, also after it reconnects.

    With a long ``timeout`` option, a loop that waits for a job's transaction would look hung.
    """
    own: Any = connections[db_alias()]

    def shorten(*, connection: Any, **_: Any) -> None:
        if connection is own and own.vendor == "sqlite" and own.connection is not None:
            (timeout_ms,) = own.connection.execute("PRAGMA busy_timeout").fetchone()
            own.connection.execute(f"PRAGMA busy_timeout = {min(timeout_ms, _SQLITE_TIMEOUT_MS)}")

    shorten(connection=own)
    connection_created.connect(shorten)
    try:
        yield
    finally:
        connection_created.disconnect(shorten)


def _limit_transaction(
    execute: Callable[..., Any], sql: object, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    connection = context["connection"]
    with contextlib.ExitStack() as stack:
        if connection.connection.info.transaction_status == _NO_TRANSACTION:
            if connection.get_autocommit():
                stack.enter_context(atomic(using=connection.alias))
            _apply(connection, "LOCAL")
        return execute(sql, params, many, context)


def _apply(connection: Any, scope: str) -> None:
    statements = (f"SET {scope} {name} = '{value}'" for name, value in _POSTGRESQL_SETTINGS.items())
    # Stop psycopg from preparing the SQL, which fails for several statements in one string.
    # psycopg2 never prepares statements.
    options = {"prepare": False} if hasattr(connection.connection, "prepare_threshold") else {}
    # Use the driver's cursor, to bypass the execute wrappers that may have called this function.
    with connection.wrap_database_errors, connection.connection.cursor() as cursor:
        cursor.execute("; ".join(statements), **options)


@contextlib.contextmanager
def response_deadline(seconds: float = RESPONSE_SECONDS) -> Iterator[None]:
    """Break this thread's connection if a statement or commit gets no reply for ``seconds``.

    The waiting call then raises OperationalError. This starts a thread, so wrap the body of
    a loop or thread and not single queries.
    """
    connection = connections[db_alias()]
    if connection.vendor != "postgresql":
        yield
        return
    monitor = _Monitor(connection, seconds)
    monitor.start()
    try:
        with wrapped([connection], monitor.note_statement):
            yield
    finally:
        monitor.finished.set()


def interrupt(connection: Any, driver: Any) -> None:
    """Make the current and later calls on a PostgreSQL connection fail. Safe from any thread."""
    if connection.vendor == "postgresql" and connection.connection is driver:
        with contextlib.suppress(OSError, connection.Database.Error):
            shut_down(driver.fileno())


class _Monitor(threading.Thread):
    def __init__(self, connection: Any, seconds: float) -> None:
        super().__init__(name=f"{threading.current_thread().name}-deadline", daemon=True)
        self._connection = connection
        self._seconds = seconds
        # Count checks rather than elapsed seconds. Otherwise a process that was suspended would
        # break a healthy connection as soon as it resumed.
        self._silent_checks = 0
        self.finished = threading.Event()

    def note_statement(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        self._silent_checks = 0
        return execute(*arguments)

    def run(self) -> None:
        while not self.finished.wait(self._seconds / _CHECKS):
            # Ignore errors, because the owning thread may close the connection at any moment.
            with contextlib.suppress(OSError, self._connection.Database.Error):
                self._check(self._connection.connection)

    def _check(self, driver: Any) -> None:
        if driver is None or driver.info.transaction_status != _WAITING_FOR_REPLY:
            self._silent_checks = 0
            return
        self._silent_checks += 1
        if self._silent_checks > _CHECKS:
            self._silent_checks = 0
            interrupt(self._connection, driver)
            logger.warning("connection_silent thread=%s seconds=%g", self.name, self._seconds)
