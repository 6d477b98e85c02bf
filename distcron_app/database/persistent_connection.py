"""A connection that stays open, so that its users can work while the server refuses new ones."""

import contextlib
import threading
from collections.abc import Iterator
from contextvars import ContextVar

from django.core.exceptions import SynchronousOnlyOperation
from django.db import Error, connections

from distcron_app.database.connection import db_alias
from distcron_app.database.error_kinds import is_read_only
from distcron_app.database.failover import follow_primary
from distcron_app.database.limits import response_deadline

_turn: ContextVar[tuple[KeptConnection, contextlib.ExitStack] | None] = ContextVar(
    "kept_connection", default=None
)


class KeptConnection:
    """One connection to distcron's database, which threads use in turn. It opens on first use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connection = connections.create_connection(db_alias())
        self._connection.inc_thread_sharing()

    @contextlib.contextmanager
    def borrowed(self) -> Iterator[None]:
        """Wait for the connection, and make it this thread's connection for the block."""
        with self._take() as stack, _turn.set((self, stack)):
            try:
                yield
            except Error as error:
                if is_read_only(error):
                    self._close()
                raise

    def keep_open(self) -> None:
        """Keep the server from dropping the connection as idle, and reopen it if it has."""
        with self.borrowed(), contextlib.suppress(Error):
            self._connection.ensure_connection()

    def close(self) -> None:
        """Close the connection unless it is in use. Never waits."""
        if self._lock.acquire(blocking=False):
            try:
                self._close()
            except SynchronousOnlyOperation:
                # Close the driver's connection directly. Garbage collection can call this method in
                # an event loop, where Django refuses to close a connection.
                driver, self._connection.connection = self._connection.connection, None
                if driver is not None:
                    with contextlib.suppress(Error), self._connection.wrap_database_errors:
                        driver.close()
            finally:
                self._lock.release()

    def _take(self) -> contextlib.ExitStack:
        """Lock the connection and install it for this thread, until the returned stack closes."""
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._lock)
            stack.callback(connections.__setitem__, db_alias(), connections[db_alias()])
            connections[db_alias()] = self._connection
            stack.enter_context(response_deadline())
            self._check()
            return stack.pop_all()

    def _check(self) -> None:
        if self._connection.connection is None:
            return
        try:
            follow_primary()
            # Send a query instead of calling is_usable(), in which PyMySQL would silently reconnect
            # without the session's settings.
            with self._connection.cursor() as cursor:
                cursor.execute("SELECT 1 AS keepalive")
        except Error:
            self._close()

    def _close(self) -> None:
        with contextlib.suppress(Error):
            self._connection.close()


@contextlib.contextmanager
def connection_released() -> Iterator[None]:
    """Let other threads use a borrowed connection during a slow call outside a transaction.

    Queries in the block use this thread's own connection. Does nothing if none is borrowed.
    """
    if (turn := _turn.get()) is None:
        yield
        return
    kept, stack = turn
    stack.close()
    try:
        with _turn.set(None):
            yield
    finally:
        stack.enter_context(kept._take())
