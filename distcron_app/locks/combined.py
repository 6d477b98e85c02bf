"""A backend that combines others: a lock is held only if all of them grant it."""

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import Lease, LockBackend, LockInfo


class CombinedLockBackend(LockBackend):
    """Acquires a lock from each of the backends in ``parts``, in order.

    The cheapest backend comes first, so a node that does not get the lock there skips the expensive
    ones. A lease expires as soon as it expires in any of them. Lock details come from the first
    backend, which can list names.
    """

    def __init__(self, parts: Sequence[LockBackend]) -> None:
        self.name = "+".join(part.name for part in parts)
        self._parts = tuple(parts)

    @property
    def state(self) -> str:  # type: ignore[override]
        """Return "open" if any part's circuit breaker is open."""
        return "open" if any(part.state == "open" for part in self._parts) else "closed"

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        """Acquire the locks that every backend grants, and release those that only some granted."""
        won: list[dict[str, Lease]] = []
        remaining = dict(wanted)
        try:
            for part in self._parts:
                won.append(part.acquire(remaining, ttl_ms) if remaining else {})
                remaining = {name: token for name, token in remaining.items() if name in won[-1]}
        except LockUnavailable:
            self._roll_back(won, kept=())
            raise
        self._roll_back(won, kept=remaining)
        return _earliest(won, remaining)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        """Extend the leases that every part still grants.

        A lease that one part has lost is released in the other parts.
        """
        extended = [part.renew(leases, ttl_ms) for part in self._parts]
        kept = [
            lease.name
            for lease in leases
            if all(lease.name in part_leases for part_leases in extended)
        ]
        self._roll_back(extended, kept=kept)
        return _earliest(extended, kept)

    def release(self, leases: Collection[Lease]) -> set[str]:
        """Release in every part, in reverse order."""
        return set.union(*_try_all(reversed(self._parts), lambda part: part.release(leases)))

    def reserve(self, lease: Lease, hold_ms: int, ttl_ms: int) -> None:
        for part in self._parts:
            part.reserve(lease, hold_ms, ttl_ms)

    def release_after(self, lease: Lease, hold_ms: int) -> bool:
        """Call ``release_after()`` on every backend."""
        return any(_try_all(self._parts, lambda part: part.release_after(lease, hold_ms)))

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        """Return the locks held in any part, preferring the first part's details."""
        infos: dict[str, LockInfo] = {}
        for part in reversed(self._parts):
            infos |= part.inspect(names)
        return {name: infos[name] for name in names if name in infos}

    def held(self) -> list[LockInfo]:
        """Return the held locks that any part lists."""
        infos: dict[str, LockInfo] = {}
        for part in self._parts:
            # Call inspect() only so that this backend learns the names found so far. The database
            # backend can map a hashed key back to a name only after it has seen the name.
            part.inspect(infos)
            infos = {info.name: info for info in part.held()} | infos
        return [infos[name] for name in sorted(infos)]

    def force_release(self, name: str) -> bool:
        return any([part.force_release(name) for part in self._parts])

    def ping(self) -> float:
        """Return the sum of the parts' response times in seconds."""
        return sum(part.ping() for part in self._parts)

    def disconnect_if_idle(self) -> None:
        for part in self._parts:
            part.disconnect_if_idle()

    def close(self) -> None:
        """Do nothing: the parts are shared, and ``close_backends()`` closes them."""

    def _roll_back(self, won: Iterable[Mapping[str, Lease]], kept: Collection[str]) -> None:
        for part, leases in zip(self._parts, won, strict=False):
            stray = [lease for name, lease in leases.items() if name not in kept]
            if stray:
                # Ignore a failure, because a lock that cannot be released now expires with its TTL.
                with contextlib.suppress(LockUnavailable):
                    part.release(stray)


def _earliest(won: Sequence[Mapping[str, Lease]], names: Iterable[str]) -> dict[str, Lease]:
    return {
        name: min((leases[name] for leases in won), key=lambda lease: lease.expires_at)
        for name in names
    }


def _try_all[T](parts: Iterable[LockBackend], call: Callable[[LockBackend], T]) -> list[T]:
    """Return each backend's result. Raise the first failure only after trying all."""
    results, failures = [], []
    for part in parts:
        try:
            results.append(call(part))
        except LockUnavailable as error:
            failures.append(error)
    if failures:
        raise failures[0]
    return results
