"""The lock backend interface, and the names of locks.

Locks only reduce contention between nodes. The database decides who owns a run, so a lost lock
wastes work but does not affect correctness.
"""

import abc
import dataclasses
import hashlib
import secrets
import weakref
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from distcron_app.clock import EPOCH
from distcron_app.platforms import after_fork

_MILLISECOND = timedelta(milliseconds=1)
_SCOPE_PREFIX = "scope:"
_LIVENESS_PREFIX = "running:"
# The number of digits in the largest 64-bit id. Ids must be shorter, so that they cannot overflow
# in the database.
_MAX_ID_DIGITS = 19

# The backends whose ``reset_after_fork()`` is called in a forked child.
reset_in_children: weakref.WeakSet[Any] = weakref.WeakSet()
after_fork(lambda: [backend.reset_after_fork() for backend in list(reset_in_children)])


# Lease is a NamedTuple for speed: one is created for nearly every run.
class Lease(NamedTuple):
    """A lock held until ``expires_at``, in ``Clock.monotonic()`` seconds.

    The expiry is counted from before the request was sent, so the backend never drops the lock
    earlier than the holder expects.
    """

    name: str
    owner_token: str
    expires_at: float


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockInfo:
    """A held lock, for display. Unknown values are None.

    ``note`` is the holder's label. ``ttl_ms`` is the remainder of ``granted_ms``, the TTL of the
    last grant. It is None for a key that another client left without an expiry, and for another
    node's database lock. ``age_ms`` and ``renewals`` count from the first grant.
    """

    name: str
    owner_token: str | None
    note: str
    ttl_ms: int | None
    granted_ms: int | None = None
    age_ms: int | None = None
    renewals: int | None = None

    @property
    def is_renewed(self) -> bool:
        """Return whether the holder seems to be renewing the lock.

        Renewals are due every third of the TTL, so one was missed if less than half of it remains.
        """
        if self.granted_ms is None or self.ttl_ms is None:
            return True
        return self.ttl_ms >= self.granted_ms / 2


@dataclasses.dataclass(slots=True)
class HeldLock:
    """A lock whose details this process keeps. ``since`` is the time of its first grant."""

    lease: Lease
    note: str
    since: float
    granted_ms: int
    renewals: int = 0

    def info(self, now: float) -> LockInfo:
        return LockInfo(
            name=self.lease.name,
            owner_token=self.lease.owner_token,
            note=self.note,
            ttl_ms=max(0, round((self.lease.expires_at - now) * 1000)),
            granted_ms=self.granted_ms,
            age_ms=round((now - self.since) * 1000),
            renewals=self.renewals,
        )


class LockBackend(abc.ABC):
    """Mutual exclusion between nodes, by name. Implementations must be thread-safe.

    Every method raises LockUnavailable if the backend is unreachable or rejects the request. The
    ownership of the locks is then unknown.
    """

    name: str
    # Circuit breaker state: "open" while calls fail fast.
    state: str = "closed"

    @abc.abstractmethod
    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        """Acquire the free locks in one round trip and return their leases by name.

        ``wanted`` maps each name to a fresh ``new_owner_token()``. A lock already held with the
        same token counts as acquired, so a caller may retry after a lost reply. After
        LockUnavailable, the backend releases these tokens as soon as it can.
        """

    @abc.abstractmethod
    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        """Extend the leases that are still held, and return them by name.

        A lease that is missing from the result is lost.
        """

    @abc.abstractmethod
    def release(self, leases: Collection[Lease]) -> set[str]:
        """Release the leases that are still held and return their names. Idempotent."""

    def reserve(self, lease: Lease, hold_ms: int, ttl_ms: int) -> None:
        """Keep the lock for at least ``hold_ms`` from now, even if this process dies.

        This implements ``hold_at_least``. Call it after every grant or renewal, because those set
        the lock's expiry to ``ttl_ms``. It does not extend the lease that the holder may rely on.
        """
        if hold_ms > ttl_ms:
            self.renew([lease], hold_ms)

    def release_after(self, lease: Lease, hold_ms: int) -> bool:
        """Give up the lease, but keep others out for ``hold_ms``; False if it was already lost."""
        return bool(self.renew([lease], hold_ms))

    @abc.abstractmethod
    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        """Return the details of each lock in ``names`` that is held."""

    @abc.abstractmethod
    def held(self) -> list[LockInfo]:
        """Return all held locks of this namespace, ordered by name."""

    @abc.abstractmethod
    def force_release(self, name: str) -> bool:
        """Release a lock regardless of its owner. Return True if it was held."""

    @abc.abstractmethod
    def ping(self) -> float:
        """Return the backend's response time in seconds."""

    def disconnect_if_idle(self) -> None:  # noqa: B027 - optional
        """Close the backend's database session if it holds no lock.

        Nodes keep their session open. Other processes call this method.
        """

    @abc.abstractmethod
    def close(self) -> None:
        """Free this object's resources in the current process."""


def leases_for(owners: Iterable[tuple[str, str]], expires_at: float) -> dict[str, Lease]:
    """Return a lease for each pair of lock name and owner token, by name."""
    return {name: Lease(name, token, expires_at) for name, token in owners}


def new_owner_token() -> str:
    """Return a fresh random owner token, 128 bits in hexadecimal."""
    return secrets.token_hex(16)


def new_owner_tokens(count: int) -> list[str]:
    """Return ``count`` fresh owner tokens, using one system call."""
    digits = secrets.token_hex(16 * count)
    return [digits[start : start + 32] for start in range(0, 32 * count, 32)]


def schedule_lock_name(schedule_id: int) -> str:
    """Return a schedule's lock name. It contains only the id, never user input.

    >>> schedule_lock_name(42)
    'schedule:42'
    """
    return f"schedule:{schedule_id:d}"


def occurrence_lock_name(schedule_id: int, instant: datetime) -> str:
    """Return the lock name of one occurrence, for schedules that allow overlap.

    >>> occurrence_lock_name(42, EPOCH + timedelta(seconds=1_800_000_000))
    'schedule:42@1800000000000'
    """
    # Truncated, not rounded, so that times one millisecond apart get different names.
    return f"{schedule_lock_name(schedule_id)}@{(instant - EPOCH) // _MILLISECOND}"


def scope_lock_name(concurrency_key: str) -> str:
    """Return the lock name of a concurrency key whose arguments are filled in.

    >>> scope_lock_name("invoices-acme")
    'scope:1475bbde093a02e8f8540036e6598252'
    """
    return f"{_SCOPE_PREFIX}{hashlib.sha256(concurrency_key.encode()).hexdigest()[:32]}"


def run_lock_name(
    schedule_id: int, due_at: datetime, key: str, *, is_exclusive: bool, run_id: int | None = None
) -> str:
    """Return the name of the lock for a stored run. ``key`` is its concurrency key, or "".

    An exclusive run uses the lock of its key or schedule. Runs that may overlap share a lock if
    they are due in the same millisecond, unless they have a ``run_id``.

    >>> run_lock_name(42, EPOCH + timedelta(seconds=1), "", is_exclusive=False, run_id=7)
    'schedule:42@1000#7'
    """
    if is_exclusive:
        return scope_lock_name(key) if key else schedule_lock_name(schedule_id)
    name = occurrence_lock_name(schedule_id, due_at)
    return name if run_id is None else f"{name}#{run_id:d}"


def is_run_lock(name: str) -> bool:
    """Return True if ``name`` is the lock of a schedule, an occurrence or a concurrency key."""
    return is_scope_lock(name) or schedule_id_of(name) is not None


def is_scope_lock(name: str) -> bool:
    """Return True if ``name`` is the lock of a concurrency key."""
    return name.startswith(_SCOPE_PREFIX)


def liveness_lock_name(run_id: int, fencing_token: int) -> str:
    """Return the name of the lock that shows that an attempt is still executing."""
    return f"{_LIVENESS_PREFIX}{run_id:d}:{fencing_token:d}"


def is_liveness_lock(name: str) -> bool:
    return name.startswith(_LIVENESS_PREFIX)


def schedule_id_of(name: str) -> int | None:
    """Return the schedule id in a lock name, or None for other kinds of lock.

    >>> schedule_id_of("schedule:42"), schedule_id_of("schedule:42@1"), schedule_id_of("name:42")
    (42, 42, None)
    """
    kind, _, rest = name.partition(":")
    digits = rest.partition("@")[0]
    is_id = digits.isascii() and digits.isdigit() and len(digits) < _MAX_ID_DIGITS
    is_schedule_lock = kind == "schedule" and is_id and str(int(digits)) == digits
    return int(digits) if is_schedule_lock else None


def named_lock_name(name: str) -> str:
    """Return the backend name for ``lock(name)``. It cannot collide with a schedule's lock.

    >>> named_lock_name("export")
    'name:export'
    """
    return f"name:{name}"


def validate_ttl(ttl_ms: int) -> int:
    """Return ``ttl_ms``, or raise ValueError if it is less than 1."""
    if ttl_ms < 1:
        raise ValueError(f"Lock TTL: got {ttl_ms} ms. It must be at least 1 ms.")
    return ttl_ms
