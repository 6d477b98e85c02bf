"""Lock backend for a single Redis or Valkey server, a Sentinel service or a Cluster.

It bypasses the cache API, where ``cache.clear()`` releases locks, ``cache.add()`` hides a Redis
outage and values are pickled. See ``scripts`` for the storage format.

At most one owner token holds a name as long as Redis keeps its data. A restart without persistence
or a failover may lose locks; the database then prevents duplicate runs.
"""

import collections
import contextlib
import itertools
from collections.abc import Collection, Mapping
from typing import Any

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks import scripts
from distcron_app.locks.base import Lease, LockBackend, LockInfo, leases_for, validate_ttl
from distcron_app.locks.redis_connection import RedisConnection


class RedisLockBackend(LockBackend):
    """Holds locks in the Redis that ``source``, a URL or cache alias, refers to.

    ``note`` is stored as the holder's label. Each call takes one round trip. A Redis that is down
    or hung blocks for at most two socket timeouts, or one if the timeout exceeds 0.6 s.
    """

    name = "redis"

    def __init__(
        self, source: str, namespace: str, *, note: str = "", clock: Clock | None = None
    ) -> None:
        self._namespace = namespace
        self._note = note.encode("utf-8", "replace")
        self._clock = clock or Clock()
        self._connection = RedisConnection(source, self.name, self._clock)
        self._abandoned: collections.deque[scripts.Owner] = collections.deque(
            maxlen=scripts.MAX_ABANDONED
        )

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        sent_at = self._clock.monotonic()
        owners = list(wanted.items())
        try:
            replies = self._run(scripts.ACQUIRE, owners, str(validate_ttl(ttl_ms)), self._note)
        except LockUnavailable as error:
            # Redis may have granted the locks although no reply arrived. The tokens are released
            # with the next request, or at once if Redis is responding.
            self._abandoned.extend(owners)
            if error.refused:
                with contextlib.suppress(LockUnavailable):
                    self.release(())
            raise
        won = [reply == scripts.WON for reply in replies]
        return leases_for(itertools.compress(owners, won), sent_at + ttl_ms / 1000)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        sent_at = self._clock.monotonic()
        owners = scripts.owners_of(leases)
        granted = self._run(scripts.RENEW, owners, str(validate_ttl(ttl_ms)))
        return leases_for(itertools.compress(owners, granted), sent_at + ttl_ms / 1000)

    def release(self, leases: Collection[Lease]) -> set[str]:
        """Delete the keys that still hold the leases' tokens.

        If a reply is lost and the script is resent, a name may be released but missing from the
        result.
        """
        owners = scripts.owners_of(leases)
        released = self._run(scripts.RELEASE, owners)
        return {name for (name, _), done in zip(owners, released, strict=True) if done}

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        name_list = list(names)
        replies = self._run(scripts.INSPECT, [(name, "") for name in name_list])
        return scripts.parse_lock_infos(name_list, replies)

    def held(self) -> list[LockInfo]:
        """Return the locks of this namespace in two round trips, without KEYS or SCAN."""
        members = self._connection.evaluate(scripts.LIST_KEYS, scripts.index_key(self._namespace))
        names = sorted(scripts.lock_name(self._namespace, member) for member in members)
        return list(self.inspect(names).values())

    def force_release(self, name: str) -> bool:
        """Delete the key of ``name`` and its entry in the index, in two round trips."""
        info = self.inspect([name]).get(name)
        if info is None:
            return False
        # Delete by owner token if the value is one of our locks, so that a resent script cannot
        # delete the next holder's lock.
        script = scripts.FORCE_RELEASE if info.granted_ms is None else scripts.RELEASE
        (deleted,) = self._run(script, [(name, info.owner_token or "")])
        return bool(deleted)

    def ping(self) -> float:
        """Return the duration of one write in seconds.

        The ping is a write so that it fails on a read-only Redis, which cannot hold locks.
        """
        sent_at = self._clock.monotonic()
        key = scripts.probe_key(self._namespace)
        self._connection.evaluate(scripts.PROBE, key, self._note, str(scripts.PROBE_TTL_MS))
        return self._clock.monotonic() - sent_at

    def close(self) -> None:
        self._connection.close()

    def _run(
        self, script: scripts.Script, owners: list[scripts.Owner], *args: str | bytes
    ) -> list[Any]:
        """Run ``script`` for all owners in one round trip and return its flattened replies.

        The same round trip releases the tokens of earlier acquires with an unknown outcome.
        """
        calls = list(scripts.build_calls(script, self._namespace, owners, *args))
        abandoned = self._take_abandoned() if self._abandoned else []
        cleanup_calls = list(scripts.build_calls(scripts.RELEASE, self._namespace, abandoned))
        try:
            replies = self._connection.run([*cleanup_calls, *calls])
        except LockUnavailable:
            self._abandoned.extend(abandoned)
            raise
        return list(itertools.chain.from_iterable(replies[len(cleanup_calls) :]))

    def _take_abandoned(self) -> list[scripts.Owner]:
        # Pop the tokens one by one, so that a token that another thread adds meanwhile is not lost.
        taken = []
        with contextlib.suppress(IndexError):
            while self._abandoned:
                taken.append(self._abandoned.popleft())
        return taken
