"""Probe whether a PostgreSQL connection goes through a pooler or proxy, such as PgBouncer."""

import contextlib
import socket
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

# A busy pooler gives a connection the same session twice in about one of ten tries.
_PROBE_ROUNDS = 6

_is_direct: weakref.WeakKeyDictionary[Any, bool] = weakref.WeakKeyDictionary()


def is_direct(driver: Any) -> bool:
    """Return whether the driver's connection is known to have a server session to itself.

    A pooler invents the process id that it reports at login, so that id differs from the server's
    own. So does a proxy that keeps one session for each connection. The first call for a connection
    makes a query.
    """
    if driver not in _is_direct:
        with driver.cursor() as cursor:
            pid = driver.info.backend_pid
            cursor.execute("SELECT WHERE pg_catalog.pg_backend_pid() = %s", [pid])
            _is_direct[driver] = cursor.rowcount == 1
    return _is_direct[driver]


@contextlib.contextmanager
def brief_connection(connection: Any, seconds: int) -> Iterator[Any]:
    """Open another driver connection like Django's ``connection``, and break it after ``seconds``.

    A full pooler accepts a connection, but keeps its first query waiting.
    """
    params = connection.get_connection_params() | {"connect_timeout": seconds}
    with contextlib.closing(connection.Database.connect(**params)) as raw:
        raw.autocommit = True
        with broken_after(seconds, raw.fileno()):
            yield raw


@contextlib.contextmanager
def broken_after(seconds: float, descriptor: int) -> Iterator[None]:
    """Shut a socket down if the block takes too long, which unblocks the driver that uses it."""
    with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
        timer = threading.Timer(seconds, shut_down, [duplicate.fileno()])
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()


def shut_down(descriptor: int) -> None:
    """Make all calls on a socket fail, also those that other threads are blocked in."""
    # Borrow the descriptor, because a process that has run out of them could not duplicate it.
    with contextlib.suppress(OSError):
        borrowed = socket.socket(fileno=descriptor)
        try:
            borrowed.shutdown(socket.SHUT_RDWR)
        finally:
            borrowed.detach()


def shares_sessions(first: Callable[[str], Any], second: Callable[[str], Any]) -> bool:
    """Return whether two idle connections have the same server session, or change theirs.

    Each argument executes SQL on one connection, and returns its rows. The probe changes nothing.
    """
    sessions: tuple[set[int], set[int]] = set(), set()
    for _round in range(_PROBE_ROUNDS):
        # Ask twice in a row, because a pooler may take turns between two sessions.
        for query, seen in zip((first, second), sessions, strict=True):
            seen.update(query("SELECT pg_catalog.pg_backend_pid()")[0][0] for _ in range(2))
    return sessions[0] == sessions[1] or any(len(seen) > 1 for seen in sessions)
