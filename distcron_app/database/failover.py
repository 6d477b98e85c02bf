"""Keep a process's connections on the primary database.

An old primary may stay up and answer reads, so a ping cannot tell whether a connection is usable.
Instead, a connection is outdated if it was opened before the process last found a new primary. An
outdated connection is closed before its next use, on every alias. An alias that is meant to be
read-only is therefore reopened only once.

The scheduler's threads close their connection after any error, and ``follow_primary()`` checks
which server the new connection has reached. The node notifies its worker processes of a new
primary.
"""

import contextlib
import logging
import math
import threading
import weakref
from collections.abc import Iterator
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error, connections  # noqa: TID251
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from distcron_app.clock import Clock
from distcron_app.database.connection import db_alias, is_separate
from distcron_app.database.identity import READ_ONLY_SQL, primary_identity
from distcron_app.database.limits import interrupt

logger = logging.getLogger("distcron.database")

# How long the scheduler keeps a connection to a read-only server before it reconnects to look for
# the primary.
_READ_ONLY_SECONDS = 2.0


class Primary(NamedTuple):
    """The primary database server, as this process knows it.

    ``generation`` counts the changes of primary, and ``server`` is its identity, or "" if unknown.
    """

    generation: int = 0
    server: str = ""


class _Session(NamedTuple):
    driver: Any
    server: str
    expires_at: float = math.inf


_clock = Clock()
_mutex = threading.Lock()
_primary = Primary()
# The identity of the server that the latest new connection reached. It is "" for a read-only
# server, and None before the first connection.
_last_seen: str | None = None
_sessions: weakref.WeakKeyDictionary[Any, _Session] = weakref.WeakKeyDictionary()


def current_primary() -> Primary:
    return _primary


def is_outdated(generation: int) -> bool:
    """Return whether the primary has changed since a connection was opened in ``generation``."""
    return generation != _primary.generation


@receiver(connection_created)
def _note_opened(connection: Any, **_kwargs: Any) -> None:
    connection.distcron_generation = _primary.generation
    # Forget which server this connection had reached, so that follow_primary() checks it again.
    # That function cannot always detect the reconnect from the driver's connection, because a pool
    # may hand out the same one again.
    _sessions.pop(connection, None)


def close_if_outdated(connection: Any) -> bool:
    """Close an outdated Django connection, unless it is in a transaction. Return whether it did."""
    if connection.connection is None or connection.in_atomic_block:
        return False
    if not is_outdated(getattr(connection, "distcron_generation", 0)):
        return False
    with contextlib.suppress(Error):
        connection.close()
    return True


def is_demoted(connection: Any, driver: Any) -> bool:
    """Return whether a session of ``default`` is read-only or broken, as after a failover.

    A job must not reuse such a session. The server is queried only if distcron's tables are in
    another database. Otherwise this returns False, because the node notices the failover itself.
    """
    condition = READ_ONLY_SQL.get(connection.vendor)
    if not (condition and is_separate() and connection.alias == DEFAULT_DB_ALIAS):
        return False
    try:
        with driver.cursor() as cursor:
            cursor.execute(f"SELECT {condition}")
            return bool(cursor.fetchone()[0])
    except connection.Database.Error:
        return True


def follow_primary() -> None:
    """Reconnect this thread if its connection is outdated, and detect a change of primary.

    A change makes the process's other connections outdated. This takes one query on a new
    connection, and otherwise none. Raise DatabaseError if that fails.
    """
    global _last_seen
    connection: Any = connections[db_alias()]
    if connection.vendor == "sqlite" or connection.in_atomic_block:
        return
    was_outdated = close_if_outdated(connection)
    session = _sessions.get(connection)
    if session and session.driver is connection.connection:
        if _clock.monotonic() < session.expires_at:
            return
        connection.close()
    server = primary_identity()
    if not server:
        _empty_pool(connection)
    expires_at = math.inf if server else _clock.monotonic() + _READ_ONLY_SECONDS
    with _mutex:
        _sessions[connection] = _Session(connection.connection, server, expires_at)
        if was_outdated and server and _last_seen:
            # This thread reconnected only because another thread found a new primary, so do not
            # count its server as another change. With several writable servers, the threads would
            # keep retiring each other's connections.
            return
        previous, _last_seen = _last_seen, server
        if not server or previous in (None, server):
            return
        retire_connections(server)
        connection.distcron_generation = _primary.generation
    logger.warning("primary_changed")


def retire_connections(server: str = "") -> None:
    """Make all open connections of this process outdated. Never waits for a database.

    ``server`` is the identity of the new primary. On PostgreSQL, the scheduler's connections to any
    other server are broken at once, because an old primary may never answer a statement or a
    commit.
    """
    global _primary
    _primary = Primary(_primary.generation + 1, server)
    for reference in _sessions.keyrefs() if server else ():
        connection = reference()
        session = connection and _sessions.get(connection)
        if connection and session and session.server != server:
            interrupt(connection, session.driver)
    for alias, database in list(connections.settings.items()):
        if database.get("OPTIONS", {}).get("pool"):
            # Skip a misconfigured alias, which no job can use anyway.
            with contextlib.suppress(ImproperlyConfigured):
                _empty_pool(connections[alias])


@contextlib.contextmanager
def tied_to(server: str) -> Iterator[None]:
    """Break this thread's connection if a server other than ``server`` becomes the primary.

    This applies only during the block, and only on PostgreSQL.
    """
    connection = connections[db_alias()]
    _sessions[connection] = _Session(connection.connection, server)
    try:
        yield
    finally:
        _sessions.pop(connection, None)


def _empty_pool(connection: Any) -> None:
    if connection.vendor != "postgresql" or connection.pool is None or connection.pool.closed:
        return
    # psycopg-pool has drain() only from version 3.3. With older versions, close the pool instead,
    # although a job that is waiting for a connection then fails.
    getattr(connection.pool, "drain", connection.close_pool)()
