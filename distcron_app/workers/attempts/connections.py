"""Check a thread's database connections before and after each attempt.

The connections of threads that a job has started are released once they have finished. Django
leaves those to the garbage collector, which never returns them to a pool.

Python drops a thread's local data before ``join()`` returns, and a finalizer in that data queues
the thread's connections. A run therefore only has to check the queue, which never holds the
connections of a live thread.
"""

import collections
import contextlib
import functools
import itertools
import logging
import os
import random
import threading
import weakref
from collections.abc import Iterator
from typing import Any

from django.db import DatabaseError, Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from distcron_app.clock import Clock
from distcron_app.database.connection import is_separate
from distcron_app.database.error_kinds import is_read_only, is_server_full
from distcron_app.database.failover import close_if_outdated, is_demoted, retire_connections
from distcron_app.database.reuse.hooks import ConnectionHooks, hooks_of
from distcron_app.database.reuse.idle import IdleSessions
from distcron_app.errors import RunStopped
from distcron_app.jobs.context import JobContext, current_context
from distcron_app.runtime.private_apis import has_private
from distcron_app.workers.attempts.error_text import members

logger = logging.getLogger("distcron.runner")
_RECONNECT_SECONDS, _MAX_HOLDING_WAITS = 0.5, 20
# The attempt that has last opened each connection.
_users = weakref.WeakKeyDictionary[BaseDatabaseWrapper, JobContext | None]()
# The connections of finished threads, each with the id of the process that opened it and the
# context of its run, if the thread knew it.
_abandoned = collections.deque[tuple[int, JobContext | None, BaseDatabaseWrapper]]()
# Set in a process that executes jobs.
_has_jobs = threading.Event()
# Connections that a forked process has inherited from the parent's other threads. They are kept
# forever, because closing or finalizing them would end the parent's sessions.
_inherited: list[BaseDatabaseWrapper] = []


def _note_connection(connection: BaseDatabaseWrapper, **_kwargs: Any) -> None:
    _users[connection] = current_context()
    _track(connection)


connection_created.connect(_note_connection)


def track_all_threads() -> None:
    """Also release the connections of threads that do not know their run; see ``jobs.threads``."""
    _has_jobs.set()


def reuse_connections(clock: Clock, idle_seconds: float) -> IdleSessions:
    """Make the attempts of this process share connections, whatever ``CONN_MAX_AGE`` says.

    They also wait if a server refuses a connection because it is full. Call this once, before any
    job thread starts, and close the result before the process exits.
    """
    track_all_threads()
    idle = IdleSessions(clock, idle_seconds)
    if not has_private(connections, "create_connection"):
        return idle
    create_connection = connections.create_connection

    def add_hooks(connection: Any) -> Any:
        connection.get_new_connection = functools.partial(_connect_when_allowed, connection)
        if idle_seconds:
            ConnectionHooks(connection, idle, _connect_when_allowed).install()
        return connection

    connections.create_connection = lambda alias: add_hooks(create_connection(alias))  # type: ignore[method-assign]
    for connection in connections.all(initialized_only=True):
        add_hooks(connection)
    if not idle_seconds:
        return idle
    # Close idle sessions before a fork. A child process that inherits an open SQLite connection
    # does not take its own file locks.
    os.register_at_fork(before=idle.clear)
    # Release the connections of finished threads periodically too. A job's thread may end after its
    # run, long before this process starts another run.
    release = _release_in_background
    threading.Thread(target=idle.watch, args=[release], name="connections", daemon=True).start()
    return idle


def _connect_when_allowed(connection: Any, params: dict[str, Any]) -> Any:
    """Open a job's connection. While the server is full, wait, unless the job is asked to stop.

    An attempt that holds another connection waits only briefly, because several such attempts
    could wait for each other forever.
    """
    context, holding_count = current_context(), 0
    for refusal_count in itertools.count():
        try:
            return type(connection).get_new_connection(connection, dict(params))
        except connection.Database.Error as error:
            # The connections for locks and cancellations have their own ways to fail.
            is_jobs = context and connection in connections.all(initialized_only=True)
            if not (context and is_jobs and is_server_full(error)) or context.cancelled:
                raise
            users = _users.copy().items()
            holding_count += any(user is context and each.connection for each, user in users)
            if holding_count > _MAX_HOLDING_WAITS:
                raise
            if not refusal_count:
                cause = str(error).strip().partition("\n")[0]
                logger.warning("waiting_for_connection alias=%s cause=%s", connection.alias, cause)
        context.wait(_RECONNECT_SECONDS * random.uniform(0.5, 1.5))  # noqa: S311


def prepare_connections() -> set[str]:
    """Close connections that died while idle; return the aliases inside a transaction."""
    release_connections()
    if is_separate():
        _check_pool(connections["default"])
    outer: set[str] = set()
    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:
            outer.add(connection.alias)
        elif connection.connection is not None:
            _close_unless_healthy(connection)
    return outer


def clean_up_connections(outer_transactions: set[str]) -> None:
    """Close broken and expired connections, and those with a transaction left open.

    The aliases in ``outer_transactions`` are left alone. After ``reuse_connections``, healthy
    connections are reset and made available to every thread. The connections of finished threads
    are released too.
    """
    release_connections()
    for connection in connections.all(initialized_only=True):
        is_closed = connection.connection is None and not connection.in_atomic_block
        if (is_closed and hooks_of(connection) is None) or connection.alias in outer_transactions:
            continue
        try:
            _clean_up(connection)
        except Exception:
            logger.exception("connection_not_closed alias=%s", connection.alias)


def reconnect_if_read_only(error: BaseException) -> None:
    """Give later runs new connections if a job has failed because a server is read-only.

    The server may be a former primary. The node detects a failover only on its own connections, so
    it misses the failover of another alias, and a job that connected to an outdated address.
    """
    causes = [e for each in members(error) for e in (each, each.__cause__, each.__context__)]
    if any(isinstance(each, Error) and is_read_only(each) for each in causes):
        retire_connections()


@contextlib.contextmanager
def repairing_connections() -> Iterator[None]:
    """Close only the connections that the block breaks or leaves in a transaction.

    Middleware can then query after a job, and keeps the session state of healthy connections.
    """
    keep = {each.alias for each in connections.all(initialized_only=True) if each.in_atomic_block}
    yield
    for each in connections.all(initialized_only=True):
        is_broken = each.errors_occurred and each.connection is not None and not each.is_usable()
        if not (is_broken or each.in_atomic_block):
            keep.add(each.alias)
    clean_up_connections(keep)


def _clean_up(connection: BaseDatabaseWrapper) -> None:
    if connection.in_atomic_block:
        logger.warning("transaction_left_open alias=%s", connection.alias)
        _discard(connection)
    elif hooks := hooks_of(connection):
        hooks.release()
    else:
        connection.close_if_unusable_or_obsolete()


def _discard(connection: BaseDatabaseWrapper) -> None:
    """Drop a connection with everything the job left in it; the server rolls back."""
    # Leave the atomic block first. Inside one, close() only marks the connection for cleanup at the
    # end of the block, which will never come.
    connection.in_atomic_block = False
    connection.savepoint_ids = []
    connection.run_on_commit = []
    connection.rollback_exc = None  # It keeps the job's frames, and with them any open cursor.
    connection.close()
    del connections[connection.alias]


def _close_unless_healthy(connection: BaseDatabaseWrapper) -> None:
    try:
        close_if_outdated(connection)
        connection.close_if_unusable_or_obsolete()
        # Check even if CONN_HEALTH_CHECKS is off, so that a job never gets a dead connection.
        driver = connection.connection
        if driver is not None and (not connection.is_usable() or is_demoted(connection, driver)):
            connection.close()
    except Exception:
        logger.exception("connection_not_checked alias=%s", connection.alias)


def _check_pool(connection: Any) -> None:
    """Empty Django's PostgreSQL connection pool if its server is no longer the primary.

    This is skipped if the connection has ``ConnectionHooks``, which check each session from the
    pool.
    """
    if hooks_of(connection) or connection.vendor != "postgresql":
        return
    try:
        pool = connection.pool
        # Check only if the pool has an idle session, so that a job never waits here for a database
        # that it may not use.
        if pool is None or not pool.get_stats()["pool_available"]:
            return
        with pool.connection(timeout=0.1) as driver:
            has_failed_over = is_demoted(connection, driver)
        if has_failed_over:
            retire_connections()
    except Exception:
        logger.exception("connection_not_checked alias=%s", connection.alias)


class _ThreadConnections:
    # Keep a reference for __del__(), because the global is gone when the interpreter exits.
    _queue = _abandoned

    def __init__(self) -> None:
        self.owners = weakref.WeakKeyDictionary[Any, tuple[int, JobContext | None]]()
        # Hold a strong reference only to the latest connection of each alias, because a long-lived
        # thread may discard many.
        self.latest: dict[str, BaseDatabaseWrapper] = {}

    def __del__(self) -> None:
        # Only queue the connections, for another thread to close. A thread that is being torn down
        # must not block or log.
        self._queue.extend([(*owner, each) for each, owner in self.owners.items()])


class _Local(threading.local):
    def __init__(self) -> None:
        self.connections = _ThreadConnections()


_local = _Local()


def _track(connection: BaseDatabaseWrapper) -> None:
    """Register a connection that a job's thread has opened, to release it when the thread ends."""
    own = _local.connections
    if own.latest.get(connection.alias) is connection:
        return
    context = current_context()
    if (context or _has_jobs.is_set()) and _is_exclusive(connection):
        own.latest[connection.alias] = connection
        own.owners[connection] = (os.getpid(), context)
        # Release the connections of finished threads now instead of at the end of the run, which
        # may start thousands of threads.
        release_connections()


def have_connections() -> bool:
    """Return whether ``release_connections`` has anything to do."""
    return bool(_abandoned)


def release_connections() -> None:
    """Close the connections of finished threads, or return them to their pool.

    Open transactions are rolled back.
    """
    for _each in range(len(_abandoned)):
        try:
            pid, context, connection = _abandoned.popleft()
        except IndexError:  # another thread took the last one
            return
        is_in_job = context is None or context.is_in_job
        if pid != os.getpid():
            _inherited.append(connection)
        elif is_in_job and (hooks := hooks_of(connection)) and hooks.has_cursors:
            # Keep the connection open while the job runs: the thread may have returned a cursor or
            # a started iterator() to it.
            _abandoned.append((pid, context, connection))
        # A connection that allows thread sharing was handed to another thread, so it stays open.
        elif not connection.allow_thread_sharing:
            _close(connection)


def _release_in_background() -> None:
    """Call ``release_connections()`` in a new thread, so that the caller does not block."""
    if _abandoned:
        with contextlib.suppress(RuntimeError):  # no thread can be started at the moment
            threading.Thread(target=release_connections, name="connections", daemon=True).start()


def _is_exclusive(connection: BaseDatabaseWrapper) -> bool:
    try:
        connection.validate_thread_sharing()
    except DatabaseError:
        return False
    return not connection.allow_thread_sharing


def _close(connection: BaseDatabaseWrapper) -> None:
    connection.inc_thread_sharing()
    try:
        connection.close()
    except RunStopped:
        raise  # a signal handler has just asked the job to stop
    except Exception:
        logger.exception("connection_not_closed alias=%s", connection.alias)
