"""Lock backend based on session-level database locks.

The server releases a lock only when its session ends, so a paused process keeps its locks. That is
intentionally stricter than Redis. The holder honors the TTL: an expired lease cannot be renewed,
and the holder's next call releases it.

At most one session holds a name, provided that all nodes connect directly to one server.
Transaction poolers break this and are rejected. A failover ends all sessions and their locks.
Holders notice at their next renewal, and may overlap with a new holder until then.

PostgreSQL advisory locks are per database. GET_LOCK in MariaDB and MySQL is server-wide, so the
lock name includes the database name.
"""

import contextlib
import dataclasses
import threading
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.advisory import session_locks
from distcron_app.locks.base import (
    HeldLock,
    Lease,
    LockBackend,
    LockInfo,
    leases_for,
    reset_in_children,
    validate_ttl,
)
from distcron_app.locks.session import BACKEND, LockSession, SessionLost, SessionMoved

# Minimum interval between connection attempts, since each may take several seconds.
_RECONNECT_DELAY_SECONDS = 1.0
# How many times pooling_problem() repeats its test for a transaction pooler. A single test could
# miss a busy pooler, which may keep the two test clients on separate sessions by chance.
_PROBE_ROUNDS = 5


@dataclasses.dataclass(slots=True, kw_only=True)
class _SessionLock(HeldLock):
    key: Any


class DatabaseLockBackend(LockBackend):
    """Locks in a dedicated session of the database ``alias``, opened on first use.

    If the session ends, all its locks are lost together. A call takes one round trip, or two if a
    lease has expired. An unresponsive server blocks for 5 s. A failed connection attempt blocks for
    3 s, after which calls fail immediately for one second.
    """

    name = BACKEND

    def __init__(
        self, alias: str, namespace: str, *, note: str = "", clock: Clock | None = None
    ) -> None:
        self._alias = alias
        self._note = note
        self._clock = clock or Clock()
        self._locks = session_locks(alias, namespace)
        self._session: LockSession | None = None
        self._is_direct = False
        self._last_failure: tuple[float, str] | None = None
        self._held: dict[str, _SessionLock] = {}
        # Serializes the use of the session, which the scheduler loop and the heartbeat thread
        # share.
        self._mutex = threading.Lock()
        reset_in_children.add(self)

    @property
    def state(self) -> str:  # type: ignore[override]
        """Return "open", like a circuit breaker, during the backoff after a failed connection."""
        return "closed" if self._recent_failure() is None else "open"

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        expires_at = self._clock.monotonic() + validate_ttl(ttl_ms) / 1000
        leases = leases_for(wanted.items(), expires_at)
        with self._operation():
            reacquired = self._still_held([lease for lease in leases.values() if self._owns(lease)])
            won = self._acquire_new([name for name in leases if name not in self._held])
            for name, key in won.items():
                now = self._clock.monotonic()
                self._held[name] = _SessionLock(leases[name], self._note, now, ttl_ms, key=key)
            for name in reacquired:
                self._held[name].lease = leases[name]
                self._held[name].granted_ms = ttl_ms
        return {name: lease for name, lease in leases.items() if name in won or name in reacquired}

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        """Extend the unexpired leases whose locks the session still holds.

        If the session has ended or its connection has failed, all leases are lost. They are not
        reacquired in a new session, because another holder may have had the lock in between. Raise
        LockUnavailable only if the session is alive but the query failed; the locks are then still
        held.
        """
        expires_at = self._clock.monotonic() + validate_ttl(ttl_ms) / 1000
        try:
            with self._operation():
                alive = self._still_held([lease for lease in leases if self._owns(lease)])
                for name in alive:
                    held = self._held[name]
                    held.lease = held.lease._replace(expires_at=expires_at)
                    held.granted_ms = ttl_ms
                    held.renewals += 1
                return {
                    lease.name: self._held[lease.name].lease
                    for lease in leases
                    if lease.name in alive
                }
        except SessionLost:
            return {}

    def release(self, leases: Collection[Lease]) -> set[str]:
        with self._operation():
            return self._release([lease.name for lease in leases if self._owns(lease)])

    def reserve(self, lease: Lease, hold_ms: int, ttl_ms: int) -> None:
        """Do nothing: a session lock cannot outlive its process."""

    def release_after(self, lease: Lease, hold_ms: int) -> bool:
        """Release the lock now, since the server would never expire it."""
        return bool(self.release([lease]))

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        """Return the held locks among ``names``.

        Only the holder knows the owner token, TTL and age. For other sessions' locks, the server
        provides just the node label (PostgreSQL) or the user and host (MariaDB).
        """
        with self._operation():
            keys = {name: self._locks.key(name) for name in names if name not in self._held}
            others = self._locks.holders(self._get_session(), keys.values()) if keys else {}
            notes = {name: others[key] for name, key in keys.items() if key in others}
            return {
                name: self._info(name, notes.get(name, ""))
                for name in names
                if name in self._held or name in notes
            }

    def held(self) -> list[LockInfo]:
        """Return this namespace's held locks, as far as the server can list them.

        PostgreSQL lists schedule locks by name, and others as "#" and a number unless this process
        has seen the name. MariaDB cannot list locks, so only this object's are returned.
        """
        with self._operation():
            listed = self._locks.all_holders(self._get_session())
            own = {held.key for held in self._held.values()}
            names = {self._locks.name(key): note for key, note in listed.items() if key not in own}
            names |= dict.fromkeys(self._held, "")
            return [self._info(name, names[name]) for name in sorted(names)]

    def force_release(self, name: str) -> bool:
        """Terminate the session that holds ``name``, which releases all locks of that node.

        There is no other way to take a lock from a session. It requires the same database user or
        an administrator. A lock held by this object is simply released.
        """
        with self._operation():
            if name in self._held:
                return name in self._release([name])
            return self._locks.terminate_holder(self._get_session(), self._locks.key(name))

    def is_same_lock(self, name: str, other: str) -> bool:
        """Return whether two names mean one lock. ``held()`` lists some only by a number."""
        return bool(self._locks.key(name) == self._locks.key(other))

    def ping(self) -> float:
        with self._operation():
            session = self._get_session()
            started = self._clock.monotonic()
            session.query("SELECT 1")
            return self._clock.monotonic() - started

    def disconnect_if_idle(self) -> None:
        # Close the session explicitly. Django does not know about it, so if it stayed open, the
        # test runner could not drop the database.
        with self._mutex:
            if not self._held:
                self._close_session()

    def close(self) -> None:
        """Release everything that this object holds, and end its session."""
        with self._mutex:
            # Release explicitly: the server may take a moment to notice the disconnect.
            with contextlib.suppress(LockUnavailable):
                self._release(list(self._held))
            self._close_session()

    def reset_after_fork(self) -> None:
        """Detach a forked child from the session. The parent keeps it and its locks."""
        self._mutex = threading.Lock()
        self._held.clear()
        inherited, self._session = self._session, None
        if inherited is not None:
            inherited.abandon()

    def _acquire_new(self, names: Collection[str]) -> dict[str, Any]:
        # Skip names whose key this session already holds. Session locks are reentrant, so the
        # server would grant that key a second time.
        taken = {held.key for held in self._held.values()}
        wanted: dict[Any, str] = {}
        for name in names:
            key = self._locks.key(name)
            if key not in taken:
                wanted.setdefault(key, name)
        if not wanted:
            return {}
        session = self._get_session()
        try:
            won = self._locks.acquire(session, wanted)
        except SessionLost:
            raise
        except LockUnavailable:
            # Release any locks that the server granted before the statement failed.
            try:
                self._locks.release(session, wanted)
            except LockUnavailable as error:
                raise SessionLost(self.name, error.cause) from error
            raise
        return {name: key for key, name in wanted.items() if key in won}

    def _still_held(self, leases: Collection[Lease]) -> set[str]:
        """Return the names that the session still holds, and forget the others."""
        if not leases or self._session is None:
            return set()
        keys = {lease.name: self._held[lease.name].key for lease in leases}
        held = self._locks.held(self._session, keys.values())
        for name in [name for name, key in keys.items() if key not in held]:
            del self._held[name]
        return {name for name, key in keys.items() if key in held}

    def _release(self, names: Collection[str]) -> set[str]:
        if not names or self._session is None:
            return set()
        keys = {name: self._held[name].key for name in names}
        freed = self._locks.release(self._session, keys.values())
        for name in keys:
            del self._held[name]
        return {name for name, key in keys.items() if key in freed}

    def _owns(self, lease: Lease) -> bool:
        held = self._held.get(lease.name)
        return held is not None and held.lease.owner_token == lease.owner_token

    def _info(self, name: str, note: str) -> LockInfo:
        if name in self._held:
            return self._held[name].info(self._clock.monotonic())
        return LockInfo(name=name, owner_token=None, note=note, ttl_ms=None)

    @contextlib.contextmanager
    def _operation(self) -> Iterator[None]:
        with self._mutex:
            try:
                if self._session is not None and self._session.was_left_behind():
                    self._close_session()
                now = self._clock.monotonic()
                self._release([n for n, held in self._held.items() if held.lease.expires_at <= now])
                yield
            except SessionLost:
                self._close_session()
                raise

    def _get_session(self) -> LockSession:
        if self._session is None:
            failure = self._recent_failure()
            if failure is not None:
                raise LockUnavailable(self.name, failure)
            try:
                self._session = self._open_session()
            except LockUnavailable as error:
                self._last_failure = (self._clock.monotonic(), error.cause)
                raise
        return self._session

    def _recent_failure(self) -> str | None:
        """Return the last connection error while the backoff lasts, otherwise None."""
        if self._last_failure is None:
            return None
        failed_at, cause = self._last_failure
        return cause if self._clock.monotonic() - failed_at < _RECONNECT_DELAY_SECONDS else None

    def _open_session(self) -> LockSession:
        if not self._is_direct:
            # Check for a pooler here and not only at node startup, because other processes take
            # locks too.
            problem = pooling_problem(self._alias)
            if problem:
                raise LockUnavailable(self.name, problem)
            self._is_direct = True
        session = LockSession(self._alias, label=self._note)
        try:
            self._locks.prepare(session)
        except LockUnavailable:
            session.close()
            raise
        return session

    def _close_session(self) -> None:
        if self._session is not None:
            self._session.close()
        self._session = None
        self._held.clear()


def pooling_problem(alias: str) -> str:
    """Return why the database ``alias`` cannot hold session locks, or "".

    Behind a transaction pooler, a session lock is not tied to a client. To detect one, a client
    takes a lock and a second client occupies a server session with a transaction. The first must
    still be in the same session, the second must not get the lock, and the first must be able to
    release it.

    The probe opens two sessions and does not change their settings. It may leave one unused lock
    behind for each session of a pooler. Raise LockUnavailable if the database is unreachable or
    does not allow two sessions at once.
    """
    locks = session_locks(alias, "distcron-probe")
    with (
        contextlib.closing(LockSession(alias, label="probe")) as first,
        contextlib.closing(LockSession(alias, label="probe")) as second,
    ):
        # Concurrent probes need different keys. A random one would add a lock with each probe.
        keys = [locks.key(f"probe:{first.id}")]
        try:
            is_direct = locks.acquire(first, keys) != set()
            for _round in range(_PROBE_ROUNDS):
                second.query("BEGIN")
                is_direct &= locks.held(first, keys) != set()
                is_direct &= locks.acquire(second, keys) == set()
                second.query("ROLLBACK")
            is_direct &= locks.release(first, keys) != set()
        except SessionMoved:
            is_direct = False
    if is_direct:
        return ""
    return _(
        "database %r is behind a transaction pooler, such as PgBouncer in transaction "
        "mode, so two nodes could hold the same lock. Use session pooling, or set "
        "DISTCRON['LOCK_DATABASE'] to an alias with a direct connection."
    ) % (alias)
