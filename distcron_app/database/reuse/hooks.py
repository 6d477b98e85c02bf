"""Make a Django connection reuse idle sessions, and hand its session back after a run."""

import logging
import math
import weakref
from collections.abc import Callable
from typing import Any

from django.db import connections

from distcron_app.database.reuse.idle import IdleSessions
from distcron_app.database.reuse.mysql import MysqlclientSession, PyMySQLSession
from distcron_app.database.reuse.postgresql import Psycopg2Session, PsycopgSession
from distcron_app.database.reuse.session import Session
from distcron_app.database.reuse.sqlite import SQLiteSession
from distcron_app.database.sqlite_turns import TurnTaker
from distcron_app.runtime.private_apis import has_private

logger = logging.getLogger("distcron.runner")

# A session older than this is closed instead of reused, unless Django's pool manages it. Busy
# workers therefore pick up DNS and configuration changes. Also, a firewall may have dropped the
# connection during a long job, and resetting it would then hang and delay the job's outcome.
MAX_AGE_SECONDS = 60.0

type Connect = Callable[[Any, dict[str, Any]], Any]

_SESSION_CLASSES: dict[tuple[str, str], type[Session]] = {
    ("postgresql", "psycopg"): PsycopgSession,
    ("postgresql", "psycopg2"): Psycopg2Session,
    ("mysql", "MySQLdb"): MysqlclientSession,
    ("mysql", "pymysql"): PyMySQLSession,
    ("sqlite", "sqlite3.dbapi2"): SQLiteSession,
}


class ConnectionHooks:
    """Makes one Django connection reuse idle sessions instead of opening new ones.

    It overrides backend methods on the instance, leaving the class unchanged. ``connect`` takes the
    place of the backend's ``get_new_connection()``.
    """

    def __init__(self, connection: Any, idle: IdleSessions, connect: Connect) -> None:
        self._connect = connect
        self._connection = connection
        self._backend = type(connection)
        self._idle = idle
        self._session_class = _session_class(connection)
        self._session: Session | None = None
        self._cursors: weakref.WeakSet[Any] = weakref.WeakSet()
        self._execute_wrappers = _project_wrappers(connection)
        self._force_debug_cursor = connection.force_debug_cursor
        self._is_pooled = bool(connection.settings_dict["OPTIONS"].get("pool"))

    def install(self) -> None:
        connection = self._connection
        if connection.vendor == "sqlite" and connection.is_in_memory_db():
            return  # closing or swapping the session would lose an in-memory database
        connection.distcron_hooks = self
        if self._session_class is None:
            return
        connection.create_cursor = self._create_cursor
        if self._is_pooled:
            logging.getLogger("psycopg.pool").addFilter(_is_unexpected)
            connection.get_new_connection = self._take_from_pool
            connection.close = self._return_to_pool
        else:
            connection.get_new_connection = self._take_or_open

    @property
    def has_cursors(self) -> bool:
        """Whether a cursor of this connection may still be read."""
        return not all(getattr(each, "closed", False) for each in self._cursors)

    def release(self) -> None:
        """Reset the session after a run and offer it for reuse, or else close it.

        The connection must not be in an atomic block.
        """
        connection = self._connection
        if connection.connection is not None:
            if not self._is_pooled and (session := self._pop_session()) and self._reset(session):
                connection.connection = None
                self._idle.put(connection.alias, session)
            connection.close()
        connection.queries_log.clear()
        connection.force_debug_cursor = self._force_debug_cursor
        # Discard the Django connection object if the job changed its execute wrappers, or if it
        # belongs to a third-party backend, which may keep state such as the current tenant.
        if _project_wrappers(connection) != self._execute_wrappers or not _is_django(self._backend):
            self._replace_connection()

    def _replace_connection(self) -> None:
        alias = self._connection.alias
        del connections[alias]
        if self._execute_wrappers:
            connections[alias].execute_wrappers = list(self._execute_wrappers)
            ConnectionHooks(connections[alias], self._idle, self._connect).install()

    def _take_or_open(self, conn_params: dict[str, Any]) -> Any:
        connection = self._connection
        session = self._idle.is_available and self._idle.take(connection, conn_params)
        if not session:
            return self._open(conn_params)
        if connection.vendor == "postgresql":
            # Set the isolation level as Django's get_new_connection() would. That method is not
            # called for a reused session.
            connection.isolation_level = session.isolation_level
        self._session = session
        return session.raw

    def _open(self, params: dict[str, Any]) -> Any:
        raw = self._connect(self._connection, dict(params))
        self._session = None
        kind = self._session_class
        if kind and self._idle.is_available and has_private(raw, *kind.private_attributes):
            try:
                self._session = kind(raw, params, self._idle.clock.monotonic())
                self._session.isolation_level = getattr(self._connection, "isolation_level", None)
            except Exception:  # noqa: BLE001 - the connection is closed instead of reused
                self._log_not_reused()
        return raw

    def _take_from_pool(self, conn_params: dict[str, Any]) -> Any:
        pool = self._connection.pool
        for _attempt in range(pool.max_size):
            raw = self._open(conn_params)
            if self._session is None:
                return raw
            with self._idle.deadline(self._session):
                if self._session.is_usable(self._connection, math.inf):
                    return raw
            self._session.close()
            pool.putconn(raw)
        return self._open(conn_params)

    def _return_to_pool(self) -> None:
        self._connection.validate_thread_sharing()
        if (session := self._pop_session()) and not self._reset(session):
            session.raw.distcron_discarded = True
            session.close()  # the pool replaces a closed connection
        self._backend.close(self._connection)

    def _create_cursor(self, name: str | None = None) -> Any:
        cursor = self._backend.create_cursor(self._connection, name)
        self._cursors.add(cursor)
        return cursor

    def _pop_session(self) -> Session | None:
        session, self._session = self._session, None
        is_current = session is not None and session.raw is self._connection.connection
        return session if is_current and self._idle.is_available else None

    def _reset(self, session: Session) -> bool:
        now = self._idle.clock.monotonic()
        if now - session.opened_at > MAX_AGE_SECONDS and not self._is_pooled:
            return False
        try:
            with self._idle.deadline(session):
                # Close the job's cursors now. Otherwise an unfinished iterator() would close its
                # cursor later, during another job.
                while self._cursors:
                    self._cursors.pop().close()
                return session.reset(self._connection) and not session.has_leftovers(now)
        except Exception:  # noqa: BLE001 - the connection is closed instead of reused
            self._log_not_reused()
            return False

    def _log_not_reused(self) -> None:
        logger.debug("connection_not_reused alias=%s", self._connection.alias, exc_info=True)


def hooks_of(connection: object) -> ConnectionHooks | None:
    return getattr(connection, "distcron_hooks", None)


def _is_unexpected(record: logging.LogRecord) -> bool:
    """Filter out the pool's warning about a connection that was closed on purpose."""
    return not any(getattr(value, "distcron_discarded", False) for value in record.args or ())


def _project_wrappers(connection: Any) -> list[Any]:
    return [each for each in connection.execute_wrappers if not isinstance(each, TurnTaker)]


def _session_class(connection: Any) -> type[Session] | None:
    backend = type(connection)
    if not has_private(backend, "_close"):
        return None
    closes_itself = not (_is_django(backend.close) and _is_django(backend._close))
    if closes_itself and not _is_django(backend.get_new_connection):
        # The backend opens and closes connections in its own way, so it is probably a third-party
        # pool. Do not keep its connections for reuse, because the pool needs them back.
        return None
    driver = getattr(getattr(connection, "Database", None), "__name__", "")
    return _SESSION_CLASSES.get((connection.vendor, driver))


def _is_django(definition: object) -> bool:
    return definition.__module__.startswith("django.")
