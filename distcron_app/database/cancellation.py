"""Cancel the SQL statements of a job that is being stopped.

A server does not notice that its client is gone while it executes a statement. The statement
would keep its locks and its connection, and each later run would queue up behind it. Some proxies
do not pass a cancellation on, so it counts only once the statement has stopped.
"""

import contextlib
import selectors
import sys
import threading
import traceback
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Literal

from django.db import connections
from django.db.backends.signals import connection_created

from distcron_app.clock import Clock
from distcron_app.database.pooler import brief_connection
from distcron_app.runtime.private_apis import has_private

_ACTIVE = 1  # PQTRANS_ACTIVE, in both psycopg and psycopg2
_SECOND_CONNECTION_SECONDS = 1
# How long after a cancellation PostgreSQL is asked whether an unanswered statement still runs.
_ANSWER_SECONDS = (0.1, 0.4, 1.0)
# How long other threads wait for the result of a cancellation.
_RESULT_SECONDS = 3.0
_UNKNOWN_THREAD = 1094  # MySQL's ER_NO_SUCH_THREAD
# Behind a proxy, the server does not know a connection's id. Its statement may then be any older
# one of the user. If one of those is waiting for its client, assume that it is the job's.
_POSTGRESQL_RUNNING = """
SELECT bool_and(wait_event IS DISTINCT FROM 'ClientRead') FROM pg_catalog.pg_stat_activity
WHERE state = 'active' AND usename = session_user
  AND datname = current_database() AND backend_type = 'client backend'
  AND CASE WHEN %(pid)s IN (SELECT pid FROM pg_catalog.pg_stat_activity) THEN pid = %(pid)s
      ELSE pid <> pg_catalog.pg_backend_pid() AND query_start < now() - %(age)s * interval '1s' END
"""
# Finds the statements that may be the job's if a proxy invents the ids of connections.
_MYSQL_RUNNING = """
SELECT 1 FROM information_schema.processlist
WHERE CONNECTION_ID() <> %s AND command = 'Query' AND db = DATABASE() AND time > 0
"""
# The modules in which a thread waits for a statement on MySQL.
_SQL_MODULES = ("django.db.backends.", "MySQLdb", "pymysql", "mysql.")
_SUPPORTED_VENDORS = ("postgresql", "mysql", "sqlite")
# Windows has no poll(), and elsewhere select() refuses high descriptors.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)

# After "cancelling", "cancelled" says that no earlier statement is still running, and "unsupported"
# that one can be running only on an unsupported database. Neither follows if the cancellation has
# failed. "began" and "ended" are about a later statement.
type StatementEvent = Literal["cancelling", "cancelled", "unsupported", "began", "ended"]

_clock = Clock()
# This process's cancellations that are under way or have failed. Each is set once it has ended.
_unconfirmed: set[threading.Event] = set()


class StatementCanceller:
    """Tracks the connections of all threads, in order to cancel their statements.

    Use it only in a process whose jobs all have to stop. From the first cancellation on, ``report``
    receives the events that show whether any statement may be running.
    """

    def __init__(self, report: Callable[[StatementEvent], None] = lambda _event: None) -> None:
        self._connections = weakref.WeakSet[Any](connections.all(initialized_only=True))
        self._report = report
        self._lock = threading.Lock()
        # The execute wrapper for the statements that follow a cancellation.
        self._wrapper: Callable[..., Any] | None = None
        connection_created.connect(self._track)

    def cancel_once(self) -> None:
        """Cancel the running statements, or wait until another thread has done so.

        Later calls do nothing, so the statements of the job's clean-up code are not affected.
        """
        with self._lock:
            if self._wrapper is None:
                self._cancel_all(later=self._execute_and_report)

    def cut_off(self) -> None:
        """Cancel the running statements and block later ones, because the process will now exit.

        Cancelling raises an error in the job, which could catch it and send the statement again.
        """
        self._cancel_all(later=lambda *_call: threading.Event().wait())

    def _cancel_all(self, *, later: Callable[..., Any]) -> None:
        self._wrapper = later
        tracked = list(self._connections)
        for connection in tracked:
            self._wrap(connection)
        self._report("cancelling")
        _cancel_and_confirm(tracked)
        if not may_have_left_statement():
            vendors = {each.vendor for each in tracked if each.connection is not None}
            self._report("cancelled" if vendors.issubset(_SUPPORTED_VENDORS) else "unsupported")

    def _execute_and_report(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        # Wait for the confirmation, which would take this statement for the cancelled one.
        _wait_for_cancellations()
        self._report("began")
        try:
            return execute(*arguments)
        finally:
            self._report("ended")

    def _track(self, *, connection: Any, **_: Any) -> None:
        self._connections.add(connection)
        self._wrap(connection)

    def _wrap(self, connection: Any) -> None:
        if self._wrapper is not None and self._wrapper not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, self._wrapper)


def cancel_own_statements() -> None:
    """Cancel the statement that a signal handler has interrupted in the calling thread, if any."""
    _cancel_and_confirm(connections.all(initialized_only=True))


def may_have_left_statement() -> bool:
    """Return whether this process has tried to cancel a statement that may still be running.

    If another thread is still trying, wait for its result, for a few seconds at most.
    """
    _wait_for_cancellations()
    return bool(_unconfirmed)


def forget_left_statements() -> None:
    """Reset ``may_have_left_statement()`` for the next job of a process that runs one at a time."""
    _unconfirmed.clear()


def _wait_for_cancellations() -> None:
    for has_ended in list(_unconfirmed):
        has_ended.wait(_RESULT_SECONDS)


def _cancel_and_confirm(tracked: Sequence[Any]) -> None:
    """Cancel the statements on supported databases, and update ``may_have_left_statement()``."""
    has_ended, started = threading.Event(), _clock.monotonic()
    _unconfirmed.add(has_ended)
    try:
        # MySQL's drivers do not say whether a connection is busy, so all of them are cancelled. A
        # failure, as without a free connection, matters only if a thread is waiting for an answer.
        is_idle = any(each.vendor == "mysql" for each in tracked) and not _is_any_thread_in_sql()
        results = [_try(_cancel, each) or (is_idle and each.vendor == "mysql") for each in tracked]
        if all(results) and all(_try(_has_stopped, each, started) for each in tracked):
            _unconfirmed.discard(has_ended)
    finally:
        has_ended.set()


def _is_any_thread_in_sql() -> bool:
    if not has_private(sys, "_current_frames"):
        return True
    return any(
        str(frame.f_globals.get("__name__")).startswith(_SQL_MODULES)
        for top in sys._current_frames().values()
        for frame, _line in traceback.walk_stack(top)
    )


def _try(step: Callable[..., bool], *arguments: Any) -> bool:
    try:
        return step(*arguments)
    except Exception:  # noqa: BLE001 - the job must stop even if the server cannot be reached
        return False


def _cancel(connection: Any) -> bool:
    """Ask the server to cancel the connection's statement; return False if that has failed."""
    raw = connection.connection
    if raw is not None and connection.vendor == "postgresql" and _is_active(raw):
        raw.cancel()
    if raw is not None and connection.vendor == "mysql":
        limits = dict.fromkeys(("connect_timeout", "read_timeout"), _SECOND_CONNECTION_SECONDS)
        params = connection.get_connection_params() | limits
        with contextlib.closing(connection.Database.connect(**params)) as other:
            cursor = other.cursor()
            try:
                cursor.execute("KILL QUERY %s", [raw.thread_id()])
            except connection.Database.Error as error:
                # Either the session has ended, or a proxy has invented its id.
                is_unknown = error.args[0] == _UNKNOWN_THREAD
                return is_unknown and not cursor.execute(_MYSQL_RUNNING, [other.thread_id()])
    return True


def _has_stopped(connection: Any, started: float) -> bool:
    """Wait until PostgreSQL has stopped the connection's statement; return False if it has not.

    A cancel request has no reply, and a proxy may drop it. The statement's own answer shows that it
    has stopped, but stays unread if a signal handler has interrupted the connection's thread. In a
    COPY or a pipeline, the server may instead be waiting for that thread, and does not answer.
    """
    raw = connection.connection
    if raw is None or connection.vendor != "postgresql" or not _is_active(raw):
        return True
    with _Selector() as selector:
        with contextlib.suppress(raw.Error):  # The job has read the answer, and has disconnected.
            selector.register(raw.fileno(), selectors.EVENT_READ)
        for seconds in _ANSWER_SECONDS:
            if selector.select(started + seconds - _clock.monotonic()) or not _is_active(raw):
                return True
            with brief_connection(connection, _SECOND_CONNECTION_SECONDS) as other:
                cursor, age = other.cursor(), _clock.monotonic() - started
                cursor.execute(_POSTGRESQL_RUNNING, {"pid": raw.info.backend_pid, "age": age})
                if not cursor.fetchone()[0]:
                    return True
    return False


def _is_active(raw: Any) -> bool:
    return bool(raw.info.transaction_status == _ACTIVE)
