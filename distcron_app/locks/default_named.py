"""The backend of a default ``lock()`` without Redis, on a database server."""

import contextlib
import logging
from collections.abc import Collection, Mapping
from datetime import timedelta

from django.apps import apps
from django.db import Error

from distcron_app.database.connection import connection
from distcron_app.database.instants import database_now
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import Lease, LockBackend
from distcron_app.locks.combined import CombinedLockBackend
from distcron_app.locks.database import DatabaseLockBackend
from distcron_app.locks.session import SessionLost

logger = logging.getLogger("distcron.locks")


class DefaultNamedBackend(CombinedLockBackend):
    """A lock file for this host, and a database session lock for the others.

    Both are needed to acquire a lock, but it outlasts the session. The file stays locked, and a
    renewal retakes the session lock. The lock is lost if another holder has that by then, or if an
    operator has released it.
    """

    def __init__(self, file: LockBackend, database: DatabaseLockBackend) -> None:
        super().__init__([file, database])
        self._file, self._database = file, database

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        # The session of this process's other locks may have ended since their last renewal.
        with contextlib.suppress(SessionLost):
            return super().acquire(wanted, ttl_ms)
        return super().acquire(wanted, ttl_ms)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        kept = self._file.renew(leases, ttl_ms)
        ended = [lease for lease in leases if lease.name not in kept]
        try:
            alive = self._database.renew(leases, ttl_ms)
            dropped = {name: each.owner_token for name, each in kept.items() if name not in alive}
            retaken = self._database.acquire(dropped, ttl_ms) if dropped else {}
        except LockUnavailable as error:
            logger.warning("lock_renew_failed count=%d error=%s", len(kept), error)
        else:
            ended += [kept.pop(name) for name in dropped if self._was_released(name)]
            # If another host has the lock, leave the file locked, because the block still runs.
            kept = {name: each for name, each in kept.items() if name in alive or name in retaken}
        if ended:
            with contextlib.suppress(LockUnavailable):
                super().release(ended)
        return kept

    def release(self, leases: Collection[Lease]) -> set[str]:
        """Release the leases, and return those that no other holder has taken."""
        tokens = {lease.name: lease.owner_token for lease in leases}
        dropped, taken = set(tokens), set()
        with contextlib.suppress(LockUnavailable):
            dropped -= self._database.release(leases)
        with contextlib.suppress(LockUnavailable):
            holders = self._database.inspect(dropped)
            taken = {name for name, info in holders.items() if info.owner_token != tokens[name]}
        return super().release(leases) - taken

    def _was_released(self, name: str) -> bool:
        """Return whether an operator has released ``name`` since this process acquired it.

        From another host, a release only terminates the session, so only the audit log tells it
        from a restart, or from the release of another lock in that session.
        """
        entries = apps.get_model("distcron", "AuditEntry").objects.filter(verb="release_lock")
        try:
            now, info = database_now(), self._file.inspect([name]).get(name)
            since = now - timedelta(milliseconds=(info and info.age_ms) or 0)
            details = filter(None, entries.filter(at__gte=since).values_list("after", flat=True))
            return any(self._database.is_same_lock(name, each["lock"]) for each in details)
        except Error as error:
            logger.warning("lock_renew_failed count=1 error=%s", error)
            return False
        finally:
            # Nothing else closes a connection of the thread that renews locks.
            connection.close()
