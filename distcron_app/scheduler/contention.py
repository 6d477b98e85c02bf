"""Keep a locked or rejected row from blocking the rest of a batch.

A batch is first written whole, which costs nothing extra. If that runs into the lock timeout or
is rejected, the culprits are found and deferred, and the others are written without them.
"""

import collections
import logging
import operator
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

from django.db import DatabaseError

from distcron_app.clock import Clock
from distcron_app.database.error_kinds import is_lock_timeout
from distcron_app.database.rejections import Settle, write_apart
from distcron_app.database.rowlocks import locked_keys
from distcron_app.models import Run

logger = logging.getLogger("distcron.scheduler")


# The delays before a locked row is checked again and before a failed write is retried. The check is
# frequent because it never waits, whereas a write waits for the lock timeout.
CHECK_SECONDS = 0.5
RETRY_SECONDS = 10.0
_MAX_TIMEOUTS = 3  # The lock timeouts allowed per batch, before the loop moves on to other work.
_FORGET_SECONDS = 60.0
_RUN_ID = operator.attrgetter("run_id")


def locked_runs(run_ids: Collection[int]) -> set[int]:
    """Return those of the runs whose row another transaction has locked."""
    return locked_keys(Run.objects.filter(pk__in=run_ids))


class BlockedRows:
    """Writes batches, and defers the items whose row is locked or rejected. Not thread-safe.

    Items are identified by a key, such as a run id. ``find_locked`` returns the locked keys without
    waiting. If it finds none after a lock timeout, the lock is on a related row, and the batch is
    bisected.
    """

    def __init__(
        self, clock: Clock, find_locked: Callable[[Collection[Any]], set[Any]] = lambda keys: set()
    ) -> None:
        self._clock = clock
        self._find_locked = find_locked
        self._retry_at: dict[Any, float] = {}
        # The keys of the items that the database has rejected since the last successful write, and
        # that no ``settle`` callback could resolve.
        self.rejected: set[Any] = set()

    def waiting(self) -> set[Any]:
        """Return the keys that are not to be tried yet."""
        now = self._clock.monotonic()
        return {key for key, at in self._retry_at.items() if at > now}

    def defer(self, keys: Iterable[Any], seconds: float) -> None:
        """Do not try these keys for ``seconds``."""
        self._retry_at = self._recent() | dict.fromkeys(keys, self._clock.monotonic() + seconds)

    def write[T](
        self,
        items: Sequence[T],
        write: Callable[[Sequence[T]], object],
        key: Callable[[T], Any] = _RUN_ID,
        settle: Settle[T] | None = None,
    ) -> list[T]:
        """Call ``write`` with the items that are not blocked; return the items left unwritten.

        ``write`` may get the items in several parts, and must be safe to repeat after an error. If
        the database rejects an item, ``settle`` is called with it and the cause, to store something
        else instead. The item is deferred if that fails too. Other errors are raised.
        """
        batches = collections.deque([items])
        blocked: list[T] = []
        if self._retry_at:
            fresh, retried, blocked = self._classify(items, key)
            batches = collections.deque([fresh, retried])
        timeouts = 0
        while batches and timeouts < _MAX_TIMEOUTS:
            batch = batches.popleft()
            done: list[T] = []
            try:
                blocked += self._write_apart(batch, write, key, settle, done) if batch else []
            except DatabaseError as error:
                if not is_lock_timeout(error):
                    raise
                timeouts += 1
                done_keys = set(map(key, done))
                batch = [item for item in batch if key(item) not in done_keys]
                if culprits := self._defer_culprits([key(item) for item in batch]):
                    blocked += [item for item in batch if key(item) in culprits]
                    batches.append([item for item in batch if key(item) not in culprits])
                else:
                    batches += [batch[: len(batch) // 2], batch[len(batch) // 2 :]]
        if untried := [item for batch in batches for item in batch]:
            self.defer(map(key, untried), CHECK_SECONDS)
        return blocked + untried

    def call[T](self, key: Any, action: Callable[[], T], default: T) -> T:
        """Return the result of ``action``, or ``default`` if it meets a lock or is rejected.

        After such a failure, calls with the same ``key`` return ``default`` until a retry is due.
        """
        results = [default]
        self.write([key], lambda _batch: results.append(action()), key=lambda item: item)
        return results[-1]

    def _write_apart[T](
        self,
        batch: Sequence[T],
        write: Callable[[Sequence[T]], object],
        key: Callable[[T], Any],
        settle: Settle[T] | None,
        done: list[T],
    ) -> list[T]:
        """Write the batch, splitting it to find any items that the database rejects.

        Add the items that were written, or resolved by ``settle``, to ``done``. Defer and return
        the rest.
        """

        def write_part(part: Sequence[T]) -> None:
            write(part)
            done.extend(part)
            self.rejected.clear()

        def settle_item(item: T, cause: str) -> None:
            assert settle is not None  # noqa: S101 - otherwise this is not passed
            settle(item, cause)
            done.append(item)

        rejected = write_apart(batch, write_part, settle and settle_item)
        if keys := set(map(key, rejected)):
            self.rejected |= keys
            self.defer(keys, RETRY_SECONDS)
            logger.warning("write_blocked keys=%s", sorted(keys)[:10])
        return rejected

    def _recent(self) -> dict[Any, float]:
        oldest = self._clock.monotonic() - _FORGET_SECONDS
        return {key: at for key, at in self._retry_at.items() if at > oldest}

    def _classify[T](
        self, items: Sequence[T], key: Callable[[T], Any]
    ) -> tuple[list[T], list[T], list[T]]:
        """Return the items that were never blocked, are due for a retry, and are still blocked."""
        known = self._retry_at = self._recent()
        waiting = self.waiting()
        due = (known.keys() & map(key, items)) - waiting
        locked = self._find_locked(due) if due else set()
        self.defer(locked, CHECK_SECONDS)
        waiting |= locked
        due -= locked
        return (
            [item for item in items if key(item) not in known],
            [item for item in items if key(item) in due],
            [item for item in items if key(item) in waiting],
        )

    def _defer_culprits(self, keys: list[Any]) -> set[Any]:
        culprits, seconds = self._find_locked(keys), CHECK_SECONDS
        if not culprits and len(keys) == 1:
            culprits, seconds = set(keys), RETRY_SECONDS
        if culprits:
            self.defer(culprits, seconds)
            logger.warning("write_blocked keys=%s", sorted(culprits)[:10])
        return culprits
