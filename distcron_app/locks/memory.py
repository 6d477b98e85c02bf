"""The lock backends that need nothing outside the process: "memory" and "none"."""

import threading
from collections.abc import Collection, Mapping

from distcron_app.clock import Clock
from distcron_app.locks.base import HeldLock, Lease, LockBackend, LockInfo, leases_for, validate_ttl


class MemoryLockBackend(LockBackend):
    """Mutual exclusion between the threads of one process.

    ``note`` is the holder's label. ``shared_with`` is another instance whose locks this one shares,
    so that holders with different labels exclude each other.
    """

    name = "memory"

    def __init__(
        self,
        *,
        note: str = "",
        clock: Clock | None = None,
        shared_with: MemoryLockBackend | None = None,
    ) -> None:
        self._note = note
        self._clock = clock or Clock()
        self._held: dict[str, HeldLock] = {}
        self._mutex = threading.RLock()
        if shared_with is not None:
            self._held, self._mutex = shared_with._held, shared_with._mutex

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        now = self._clock.monotonic()
        expires_at = now + validate_ttl(ttl_ms) / 1000
        with self._mutex:
            free = [each for each in wanted.items() if self._owner(each[0]) in (None, each[1])]
            acquired = leases_for(free, expires_at)
            for name, lease in acquired.items():
                held = self._held.setdefault(name, HeldLock(lease, self._note, now, ttl_ms))
                held.lease, held.granted_ms = lease, ttl_ms
        return acquired

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        with self._mutex:
            owned = {lease.name: lease.owner_token for lease in leases if self._owns(lease)}
            renewed = self.acquire(owned, ttl_ms)
            for name in renewed:
                self._held[name].renewals += 1
            return renewed

    def release(self, leases: Collection[Lease]) -> set[str]:
        with self._mutex:
            released = {lease.name for lease in leases if self._owns(lease)}
            for name in released:
                del self._held[name]
        return released

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        with self._mutex:
            held = [name for name in names if self._owner(name) is not None]
            return {name: self._held[name].info(self._clock.monotonic()) for name in held}

    def held(self) -> list[LockInfo]:
        with self._mutex:
            names = sorted(self._held)
        return list(self.inspect(names).values())

    def force_release(self, name: str) -> bool:
        with self._mutex:
            return self._owner(name) is not None and bool(self._held.pop(name))

    def ping(self) -> float:
        return 0.0

    def close(self) -> None:
        """Forget all locks."""
        with self._mutex:
            self._held.clear()

    def _owns(self, lease: Lease) -> bool:
        return self._owner(lease.name) == lease.owner_token

    def _owner(self, name: str) -> str | None:
        held = self._held.get(name)
        if held is None:
            return None
        if held.lease.expires_at <= self._clock.monotonic():
            del self._held[name]
            return None
        return held.lease.owner_token


class NoLockBackend(LockBackend):
    """Provides no mutual exclusion.

    More nodes then attempt the transaction that claims a run, and only one of them wins it.
    """

    name = "none"

    def __init__(self, *, clock: Clock | None = None) -> None:
        self._clock = clock or Clock()

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        return leases_for(wanted.items(), self._clock.monotonic() + validate_ttl(ttl_ms) / 1000)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        return self.acquire({lease.name: lease.owner_token for lease in leases}, ttl_ms)

    def release(self, leases: Collection[Lease]) -> set[str]:
        return {lease.name for lease in leases}

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        return {}

    def held(self) -> list[LockInfo]:
        return []

    def force_release(self, name: str) -> bool:
        return False

    def ping(self) -> float:
        return 0.0

    def close(self) -> None:
        """There is nothing to close."""
