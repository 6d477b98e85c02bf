"""Cancel the SQL statements of a job that is being stopped.

A server does not notice that its client is gone while it executes a statement. The statement
would keep its locks and its connection, and each later run would queue up behind it.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from typing import Any

from django.db import connections
from django.db.backends.signals import connection_created

_ACTIVE = 1  # PQTRANS_ACTIVE, in both psycopg and psycopg2
_CONNECT_TIMEOUT_SECONDS = 1


class StatementCanceller:
    """Tracks the connections of all threads, in order to cancel their statements.

    Use it only in a process whose jobs all have to stop.
    """

    def __init__(self) -> None:
        self._connections = weakref.WeakSet[Any](connections.all(initialized_only=True))
        self._lock = threading.Lock()
        self._is_done = False
        connection_created.connect(self._track)

    def cancel_once(self) -> None:
        """Cancel the running statements, or wait until another thread has done so.

        Later calls do nothing, so the statements of the job's clean-up code are not affected.
        """
        with self._lock:
            if self._is_done:
                return
            self._is_done = True
            self._cancel_all()

    def cut_off(self) -> None:
        """Cancel the running statements and block later ones, because the process will now exit.

        Cancelling raises an error in the job, which could catch it and send the statement again.
        """
        for connection in list(self._connections):
            connection.execute_wrappers.insert(0, lambda *_call: threading.Event().wait())
        self._cancel_all()

    def _cancel_all(self) -> None:
        for connection in list(self._connections):
            # Ignore errors, because the job must be stopped even if the server cannot be reached.
            with contextlib.suppress(Exception):
                _cancel(connection)

    def _track(self, *, connection: Any, **_: Any) -> None:
        self._connections.add(connection)


def _cancel(connection: Any) -> None:
    raw = connection.connection
    if raw is None:
        return
    if connection.vendor == "postgresql" and raw.info.transaction_status == _ACTIVE:
        raw.cancel()
    elif connection.vendor == "mysql":
        params = connection.get_connection_params() | {"connect_timeout": _CONNECT_TIMEOUT_SECONDS}
        with contextlib.closing(connection.Database.connect(**params)) as other:
            other.cursor().execute("KILL QUERY %s", [raw.thread_id()])
