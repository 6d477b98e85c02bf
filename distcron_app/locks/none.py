"""A lock backend that grants every request."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from distcron_app.clock import Clock
from distcron_app.locks.base import Lease, LockBackend, LockInfo, validate_ttl


class NoLockBackend(LockBackend):
    """Provides no mutual exclusion.

    More nodes then attempt the transaction that claims a run, and only one of them wins it.
    """

    name = "none"

    def __init__(self, *, clock: Clock | None = None) -> None:
        self._clock = clock or Clock()

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        expires_at = self._clock.monotonic() + validate_ttl(ttl_ms) / 1000
        return {
            name: Lease(name=name, owner_token=token, expires_at=expires_at)
            for name, token in wanted.items()
        }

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
