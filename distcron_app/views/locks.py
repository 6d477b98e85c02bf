"""The locks page."""

import dataclasses
from datetime import datetime
from typing import Any

from distcron_app.checks.doctor.redis import check_redis
from distcron_app.conf import get_config
from distcron_app.errors import ConfigurationError
from distcron_app.queries.findings import Finding, merge_passed
from distcron_app.queries.locks.report import held_locks
from distcron_app.queries.locks.types import HeldLock, LockReport
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import FAST_POLL_SECONDS, Page

_LOCKS_SHOWN = 300
# Keep the Redis latency sample short, because this page does not show its result.
_SAMPLE_SECONDS = 0.02
# Checks that determine whether a server can lose a granted lock.
_DURABILITY_CHECKS = {
    "redis.eviction",
    "redis.persistence",
    "redis.saving",
    "quorum.instances",
    "quorum.independent",
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _LevelSnapshot:
    """The locks that a lock level reported when it last responded. ``at`` is database time."""

    name: str
    at: datetime
    locks: tuple[HeldLock, ...]


_last_snapshots: dict[str, _LevelSnapshot] = {}


def _read_locks(now: datetime) -> tuple[LockReport, list[_LevelSnapshot]]:
    """Return the locks held now, and the last known locks of each unavailable lock level."""
    held = held_locks(now)
    for level in held.levels:
        if level.answers:
            locks = tuple(lock for lock in held.locks if lock.level == level.name)
            _last_snapshots[level.name] = _LevelSnapshot(name=level.name, at=now, locks=locks)
    earlier = (_last_snapshots.get(level.name) for level in held.unknown)
    return held, list(filter(None, earlier))


def _check_servers() -> list[Finding]:
    findings = check_redis(get_config(), latency_seconds=_SAMPLE_SECONDS)
    return list(merge_passed([each for each in findings if each.code in _DURABILITY_CHECKS]))


_locks = QueryCache(_read_locks, FAST_POLL_SECONDS * 0.75)
_servers = QueryCache(_check_servers, 10)


class LocksPage(Page):
    """Held locks with their owner, age and status."""

    permission = "view_lock"
    section = "locks"
    template = "distcron_app/locks.html"
    poll_seconds = FAST_POLL_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        if not self.is_poll:
            _locks.clear()  # A page load reads fresh data; polls share the cache.
        try:
            held, earlier = _locks.get(self.membership.now, changed=self.membership.changed).value
            findings = _servers.get().value
        except ConfigurationError as error:
            return {"problem": str(error)}
        return {
            "held": held,
            "earlier": earlier,
            "findings": findings,
            "locks": held.locks[:_LOCKS_SHOWN],
            "hidden_count": max(0, len(held.locks) - _LOCKS_SHOWN),
        }
