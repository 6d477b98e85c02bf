"""Release the database connections of the threads that jobs have started, once they end.

Django leaves such a connection to the garbage collector, which never returns it to a pool.

Python drops a thread's local data before ``join()`` returns, and a finalizer in that data queues
the thread's connections. A run therefore only has to check the queue, which never holds the
connections of a live thread.
"""

from __future__ import annotations

import collections
import contextlib
import logging
import os
import threading
import weakref
from typing import Any

from django.db import DatabaseError
from django.db.backends.base.base import BaseDatabaseWrapper

from distcron_app.database.reuse.hooks import hooks_of
from distcron_app.errors import RunStopped
from distcron_app.jobs.context import JobContext, current_context

logger = logging.getLogger("distcron.runner")

# The connections of finished threads, each with the id of the process that opened it and the
# context of its run.
_abandoned: collections.deque[tuple[int, JobContext, BaseDatabaseWrapper]] = collections.deque()
# Connections that a forked process has inherited from the parent's other threads. They are kept
# forever, because closing or finalizing them would end the parent's sessions.
_inherited: list[BaseDatabaseWrapper] = []


class _ThreadConnections:
    # Keep a reference for __del__(), because the global is gone when the interpreter exits.
    _queue = _abandoned

    def __init__(self) -> None:
        self.owners = weakref.WeakKeyDictionary[Any, tuple[int, JobContext]]()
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


def track(connection: BaseDatabaseWrapper) -> None:
    """Register a connection that a job's thread has opened, to release it when the thread ends."""
    own = _local.connections
    if own.latest.get(connection.alias) is connection:
        return
    if (context := current_context()) is not None and _is_exclusive(connection):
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
        if pid != os.getpid():
            _inherited.append(connection)
        elif context.is_in_job and (hooks := hooks_of(connection)) and hooks.has_cursors:
            # Keep the connection open while the job runs: the thread may have returned a cursor or
            # a started iterator() to it.
            _abandoned.append((pid, context, connection))
        # A connection that allows thread sharing was handed to another thread, so it stays open.
        elif not connection.allow_thread_sharing:
            _close(connection)


def release_in_background() -> None:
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
