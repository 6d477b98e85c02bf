"""Hold a process's database sessions between runs, and close those that stay unused."""

import contextlib
import math
import os
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Any

from distcron_app.clock import Clock
from distcron_app.database.failover import is_outdated
from distcron_app.database.reuse.session import Session

# How long a reset or a health check may take. TCP alone takes many minutes to give up on a silent
# server.
_RESPONSE_SECONDS = 3.0
# How long watch() waits between rounds: the first while there are idle sessions or deadlines to
# watch, and the second while there are none.
_WATCH_SECONDS, _REST_SECONDS = 1.0, 5.0


class IdleSessions:
    """The sessions that have been reset and await reuse, by alias. Shared by all threads.

    The most recently used session is taken first, so that the extra sessions of a burst can expire.
    """

    def __init__(self, clock: Clock, idle_seconds: float) -> None:
        self.clock = clock
        self._idle_seconds = idle_seconds
        self._pid = os.getpid()
        self._mutex = threading.Lock()
        self._closed = threading.Event()
        self._is_needed = threading.Event()
        self._deadlines: dict[Session, float] = {}
        self._overdue: set[Session] = set()
        self._by_alias: dict[str, deque[tuple[float, Session]]] = defaultdict(deque)

    @property
    def is_available(self) -> bool:
        """Whether sessions may be reused in this process.

        That is not so after ``close()``, or in a forked child, which shares its parent's sockets.
        """
        return os.getpid() == self._pid and not self._closed.is_set()

    def put(self, alias: str, session: Session) -> None:
        with self._mutex:
            self._by_alias[alias].append((self.clock.monotonic(), session))
            if not self._is_needed.is_set():
                self._is_needed.set()

    def take(self, connection: Any, params: dict[str, Any]) -> Session | None:
        """Return a working session that was opened with ``params``, if there is one."""
        alias = connection.alias
        while True:
            with self._mutex:
                if not self._by_alias[alias]:
                    return None
                idle_since, session = self._by_alias[alias].pop()
            idle_seconds = self.clock.monotonic() - idle_since
            is_suitable = session.was_opened_with(params) and not is_outdated(session.generation)
            with self.deadline(session):
                if is_suitable and session.is_usable(connection, idle_seconds):
                    return session
            session.close()

    @contextlib.contextmanager
    def deadline(self, session: Session) -> Iterator[None]:
        """Break the session's connection if the block takes more than a few seconds."""
        with self._mutex:
            self._deadlines[session] = self.clock.monotonic() + _RESPONSE_SECONDS
            if not self._is_needed.is_set():
                self._is_needed.set()
        try:
            yield
        finally:
            with self._mutex:
                del self._deadlines[session]

    def watch(self, on_round: Callable[[], None]) -> None:
        """Close expired sessions and enforce deadlines. Blocks until ``close`` is called.

        ``on_round`` is called at least every few seconds, and must not block.
        """
        while not self._closed.is_set():
            if self.clock.wait(self._is_needed, _REST_SECONDS):
                self.clock.wait(self._closed, _WATCH_SECONDS)
            self._interrupt_overdue()
            self._close_idle_for(self._idle_seconds)
            with self._mutex:
                if not (self._deadlines or any(self._by_alias.values())):
                    self._is_needed.clear()
            on_round()

    def clear(self) -> None:
        """Close the sessions that are idle now."""
        if self.is_available:
            self._close_idle_for(0)

    def close(self) -> None:
        self._closed.set()
        self._close_idle_for(0)

    def _interrupt_overdue(self) -> None:
        with self._mutex:
            for session in self._deadlines.keys() & self._overdue:
                if self._deadlines[session] <= self.clock.monotonic():
                    session.interrupt()
                    self._deadlines[session] = math.inf
            # Interrupt an overdue session only in the next round. Its thread may have been unable
            # to read the response because a job held the GIL.
            now = self.clock.monotonic()
            self._overdue = {each for each, at in self._deadlines.items() if at <= now}

    def _close_idle_for(self, seconds: float) -> None:
        expired = []
        with self._mutex:
            cutoff = self.clock.monotonic() - seconds
            for idle in self._by_alias.values():
                while idle and idle[0][0] <= cutoff:
                    expired.append(idle.popleft()[1])
        for session in expired:
            session.close()
