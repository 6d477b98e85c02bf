"""A client-side deadline for replies from PostgreSQL.

A stuck pooler or proxy keeps its connections open and acknowledges every packet, so neither
TCP keepalives nor server-side timeouts end the wait, and libpq has no read timeout. The MySQL
drivers have one; see ``limits``.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any

from django.db import connections

from distcron_app.db import db_alias

logger = logging.getLogger("distcron.database")

# Longer than the statement timeout, so that a server that is only slow reports its own timeout
# first.
RESPONSE_SECONDS = 15.0
_CHECKS = 10
_WAITING_FOR_REPLY = 1  # PQTRANS_ACTIVE, in both psycopg and psycopg2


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
    # Add and remove the wrapper directly. On exit, execute_wrapper() removes whichever wrapper was
    # added last, which may be a different one.
    connection.execute_wrappers.insert(0, monitor.note_statement)
    try:
        yield
    finally:
        connection.execute_wrappers.remove(monitor.note_statement)
        monitor.finished.set()


def interrupt(connection: Any, driver: Any) -> None:
    """Make the current and later calls on a PostgreSQL connection fail. Safe from any thread."""
    if connection.vendor == "postgresql" and connection.connection is driver:
        with (
            contextlib.suppress(OSError, connection.Database.Error),
            socket.fromfd(driver.fileno(), socket.AF_INET, socket.SOCK_STREAM) as duplicate,
        ):
            duplicate.shutdown(socket.SHUT_RDWR)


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
