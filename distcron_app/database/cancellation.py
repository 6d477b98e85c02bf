"""Cancel the SQL statements of a job that is being stopped.

A server does not notice that its client is gone while it executes a statement. The statement
would keep its locks and its connection, and each later run would queue up behind it.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Callable
from typing import Any, Literal

from django.db import connections
from django.db.backends.signals import connection_created

_ACTIVE = 1  # PQTRANS_ACTIVE, in both psycopg and psycopg2
_CONNECT_TIMEOUT_SECONDS = 1

# "cancelled" says that no earlier statement is still running. The others are about a later one.
StatementEvent = Literal["cancelled", "began", "ended"]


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
        results = [_try_to_cancel(connection) for connection in tracked]
        if all(results):
            self._report("cancelled")

    def _execute_and_report(self, execute: Callable[..., Any], *arguments: Any) -> Any:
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
    for connection in connections.all(initialized_only=True):
        _try_to_cancel(connection)


def _try_to_cancel(connection: Any) -> bool:
    """Cancel the connection's statement; return False if one may outlive this process."""
    try:
        return _cancel(connection)
    except Exception:  # noqa: BLE001 - the job must stop even if the server cannot be reached
        return False


def _cancel(connection: Any) -> bool:
    raw = connection.connection
    if raw is None or connection.vendor == "sqlite":
        return True
    if connection.vendor == "postgresql":
        if raw.info.transaction_status == _ACTIVE:
            raw.cancel()
        return True
    if connection.vendor == "mysql":
        params = connection.get_connection_params() | {"connect_timeout": _CONNECT_TIMEOUT_SECONDS}
        with contextlib.closing(connection.Database.connect(**params)) as other:
            other.cursor().execute("KILL QUERY %s", [raw.thread_id()])
        return True
    return False
