"""A dedicated database session for locks.

A session lock lasts as long as its session, so the ORM's connections cannot be used: they are
pooled, shared, recycled and closed. Django's database backend creates this session from the same
settings, and it runs only lock statements.
"""

import asyncio
import contextlib
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from django.db import Error, connections

from distcron_app.database.failover import current_primary, is_outdated
from distcron_app.database.identity import SERVER_SQL
from distcron_app.database.pooler import broken_after
from distcron_app.errors import LockUnavailable
from distcron_app.runtime.private_apis import has_private

BACKEND = "database"
APPLICATION = "distcron-lock"
_CONNECT_SECONDS = 3
# The client's limit for a response. It is longer than the server's statement timeout of 3 s.
_RESPONSE_SECONDS = 5
_KEEPALIVES: dict[str, object] = {
    "keepalives": 1,
    "keepalives_idle": 5,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}
_SESSION_ID_SQL = {"postgresql": "SELECT pg_backend_pid()", "mysql": "SELECT CONNECTION_ID()"}


class SessionLost(LockUnavailable):
    """The session has ended, and all its locks are lost."""


class SessionMoved(SessionLost):
    """A different server session responded, so there is a transaction pooler in between."""


class LockSession:
    """An open session of the database ``alias``, for locks only. Not thread-safe.

    ``label`` names the holder in PostgreSQL's application_name. ``id`` is the server's session id.
    Opening takes at most 3 s to connect and 5 s for the first response, and raises LockUnavailable
    on failure.
    """

    def __init__(self, alias: str, *, label: str = "") -> None:
        self._wrapper = _create_wrapper(alias, label)
        self._generation = current_primary().generation
        self.vendor: str = self._wrapper.vendor
        try:
            with self._wrapper.wrap_database_errors:
                self._wrapper.connection = _connect(self._wrapper)
            with self._timeout():
                # Set the session up directly, because Django's connect() would run more queries,
                # without a timeout.
                self._enable_autocommit()
                self.id = self._fetch_session_id()
        except Error as error:
            self.close()
            raise LockUnavailable(BACKEND, _describe(error)) from error

    def query(self, sql: str, params: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Execute one statement and return its rows. Blocks for at most 5 s.

        Raise SessionLost if the session has ended, or LockUnavailable if only the statement failed
        and the locks are still held.
        """
        try:
            with self._timeout():
                return self._execute(sql, params)
        except Error as error:
            raise self._classify_failure(_describe(error)) from error

    def was_left_behind(self) -> bool:
        """Return whether this session is still connected to the old server after a failover.

        It compares servers with a new session, because replacing a session needlessly would lose
        its locks. Raise LockUnavailable if this session does not answer.
        """
        if not is_outdated(self._generation):
            return False
        generation, sql = current_primary().generation, f"SELECT {SERVER_SQL[self.vendor]}"
        own = self.query(sql)
        with (
            # If the new session fails, the next call repeats the check.
            contextlib.suppress(LockUnavailable),
            contextlib.closing(LockSession(self._wrapper.alias, label="probe")) as new,
        ):
            if new.query(sql) != own:
                return True
            self._generation = generation
        return False

    def require_same(self, session_id: int) -> None:
        """Raise SessionMoved if ``session_id`` is not this session's id."""
        if session_id != self.id:
            self.close()
            raise SessionMoved(BACKEND, f"session {session_id} responded instead of {self.id}")

    def close(self) -> None:
        """End the session, which releases its locks."""
        connection, self._wrapper.connection = self._wrapper.connection, None
        # Closing a broken connection may fail.
        with contextlib.suppress(self._wrapper.Database.Error, OSError):
            if connection is not None:
                connection.close()

    def abandon(self) -> None:
        """Detach a forked child from its parent's session without notifying the server.

        The child's copy of the socket would keep the session alive after the parent dies, and the
        driver would end the session when its object is deleted.
        """
        with contextlib.suppress(Error, OSError):
            devnull = os.open(os.devnull, os.O_RDWR)
            os.dup2(devnull, self._descriptor(), inheritable=False)
            os.close(devnull)

    def _enable_autocommit(self) -> None:
        with self._wrapper.wrap_database_errors:
            if self.vendor == "postgresql":
                self._wrapper.connection.autocommit = True
            else:
                self._wrapper.connection.autocommit(True)

    def _execute(self, sql: str, params: Sequence[Any]) -> list[tuple[Any, ...]]:
        # Use the driver's cursor, because Django's records every statement when DEBUG is on.
        with self._wrapper.wrap_database_errors, self._wrapper.connection.cursor() as cursor:
            cursor.execute(sql, params or None)
            return list(cursor.fetchall()) if cursor.description else []

    def _fetch_session_id(self) -> int:
        ((number,),) = self._execute(_SESSION_ID_SQL[self.vendor], ())
        return int(number)

    def _classify_failure(self, cause: str) -> LockUnavailable:
        with contextlib.suppress(Error), self._timeout():
            if self._fetch_session_id() == self.id:
                return LockUnavailable(BACKEND, cause)
        self.close()
        return SessionLost(BACKEND, cause)

    def _descriptor(self) -> int:
        # Do not cache the descriptor: its number may be reused after the driver closes the socket.
        connection = self._wrapper.connection
        with self._wrapper.wrap_database_errors:
            if hasattr(connection, "fileno"):
                return int(connection.fileno())
            if has_private(connection, "_sock"):  # PyMySQL has no fileno()
                return int(connection._sock.fileno())
        raise OSError("The driver does not expose its socket.")

    def _timeout(self) -> contextlib.AbstractContextManager[None]:
        if self.vendor != "postgresql":
            return contextlib.nullcontext()  # MySQL drivers enforce their own read_timeout.
        return broken_after(_RESPONSE_SECONDS, self._descriptor())


def _connect(wrapper: Any) -> Any:
    params = wrapper.get_connection_params()
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        # Async code can use lock() too, but Django refuses to connect in an event loop's thread.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(wrapper.get_new_connection, params).result()
    return wrapper.get_new_connection(params)


def _create_wrapper(alias: str, label: str) -> Any:
    database = connections.settings[alias]
    template = connections[alias]
    options = {key: value for key, value in database["OPTIONS"].items() if key != "pool"}
    options["connect_timeout"] = _CONNECT_SECONDS
    if template.vendor == "postgresql":
        # Replace anything but printable ASCII with "?", as the server itself would.
        name = "".join(letter if " " <= letter <= "~" else "?" for letter in label)
        options |= _KEEPALIVES | {"application_name": f"{APPLICATION} {name}".strip()}
    else:
        options |= dict.fromkeys(("read_timeout", "write_timeout"), _RESPONSE_SECONDS)
    return type(template)({**database, "OPTIONS": options}, alias=alias)


def _describe(error: Error) -> str:
    return f"{type(error).__name__}: {' '.join(str(error).split())}"
