"""Track the availability of the database and the lock backends, and log each change once."""

import logging
import random
import threading
from collections.abc import Callable, Mapping
from uuid import UUID

from django.db import DatabaseError, InterfaceError
from django.utils.translation import gettext as _

from distcron_app.clock import Clock, backoff_seconds
from distcron_app.conf.defaults import CLOCK_OFFSET_ALERT_MS
from distcron_app.database.connection import atomic, connection
from distcron_app.database.error_kinds import (
    describe_failure,
    is_contention,
    is_outage,
    is_unwritable,
)
from distcron_app.database.limits import short_sqlite_waits
from distcron_app.database.rejections import escaped
from distcron_app.errors import ConfigurationError
from distcron_app.models import Node
from distcron_app.scheduler.claiming.lock_gate import REMEMBER_SECONDS, Sharing
from distcron_app.scheduler.liveness.leases import FindLevel
from distcron_app.scheduler.liveness.systemd import LivenessNotifier
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.logging.event_text import describe_lock_outage, describe_shared_locks

logger = logging.getLogger("distcron.scheduler")

BACKOFF_SECONDS = (0.2, 2.0)
# How long timeouts and deadlocks may block the loop before the node counts as stalled. The limit is
# high because a migration can hold a lock for minutes.
CONTENTION_SECONDS = 300.0

# After this wait a woken node fails, so that its parent sends an alert. The parent restarts a
# node that has run this long without a backoff. The restart also rereads the settings, in case they
# caused the error.
_WAIT_SECONDS = 60.0
_POLL_SECONDS = 1.0


class NodeHealth:
    """The loop's backoff after database errors, and the alert that is shown beside the node.

    The loop has stalled if SQL errors have stopped it for ``stall_seconds``. An unreachable or
    read-only database does not count: a restart would only interrupt the running jobs. Neither does
    SQLite's only write lock, which one of those jobs may be holding.
    """

    def __init__(
        self, find_level: FindLevel, log: EventLog, *, clock: Clock, stall_seconds: float
    ) -> None:
        self._clock = clock
        self._stall_seconds = stall_seconds
        self._failing_since: float | None = None
        self.is_stalled = False
        self._last_error = ""
        self._rejected_count = 0
        self._find_level = find_level
        self._log = log
        self._failure_count = 0
        self._is_unreachable = False
        self._unavailable_locks: dict[str, str] = {}
        # By lock level, the latest lock of another database that blocked a run.
        self._sharing: dict[str, Sharing] = {}
        self.database_error = ""

    def database_succeeded(self, *, has_swept: bool, rejected_count: int) -> None:
        """Record an iteration without an error.

        The iteration counts as progress only if the last sweep was completed. ``rejected_count`` is
        the number of runs in a row for which the database rejected every write.
        """
        self._failure_count, self.database_error = 0, ""
        self._rejected_count = rejected_count
        if has_swept:
            self._last_error = ""
            # If the database keeps rejecting the writes of several runs, count that as a lack of
            # progress. A stalled node exits to be restarted, which one bad row does not justify.
            self._record_progress(self._stall_seconds if rejected_count > 1 else None)
        if self._is_unreachable:
            self._is_unreachable = False
            self._log("database_back")

    def database_failed(self, error: Exception) -> float:
        """Close the connection; return how many seconds to back off, with jitter."""
        connection.close()
        if is_outage(error):
            self.database_error = str(error).strip().partition("\n")[0] or repr(error)
            if not self._is_unreachable:
                self._is_unreachable = True
                self._log("database_away", cause=self.database_error)
        else:
            cause = self.database_error = describe_failure(error)
            if cause != self._last_error:
                self._last_error = cause
                logger.error("database_error cause=%s", cause)
                self._log("database_error", cause=cause)
        is_file_locked = connection.vendor == "sqlite" and is_contention(error)
        if is_outage(error) or is_unwritable(error) or is_file_locked:
            self._record_progress(None)
        else:
            self._record_progress(
                CONTENTION_SECONDS if is_contention(error) else self._stall_seconds
            )
        self._failure_count += 1
        delay = backoff_seconds(self._failure_count, *BACKOFF_SECONDS)
        return delay * random.uniform(0.5, 1.0)  # noqa: S311

    @property
    def lock_errors(self) -> str:
        return "; ".join(f"{name}: {cause}" for name, cause in self._unavailable_locks.items())

    def update_locks(self, unavailable: Mapping[str, str]) -> None:
        """Record the unavailable lock levels, given as name to cause."""
        before, self._unavailable_locks = self._unavailable_locks, dict(unavailable)
        for name in unavailable.keys() - before.keys():
            self._log("locks_away", level=name, cause=unavailable[name], waits=self._waits(name))
        for name in before.keys() - unavailable.keys():
            self._log("locks_back", level=name)

    def update_sharing(self, *sightings: Sharing | None) -> None:
        """Record the locks of another database that blocked runs. Each is reported for a minute."""
        oldest, before = self._clock.monotonic() - REMEMBER_SECONDS, self._sharing
        latest = [*before.values(), *filter(None, sightings)]
        self._sharing = {each.level.name: each for each in latest if each.seen_at > oldest}
        for name in self._sharing.keys() - before.keys():
            holder, waits = self._sharing[name].holder, self._waits(name)
            cause = describe_shared_locks(name, holder, waits=waits)
            self._log("locks_shared", lock_level=name, holder=holder, waits=waits, cause=cause)

    def alert(self, *, clock_offset_ms: int, broker_error: str, connection_error: str = "") -> str:
        """Return the node's problems as one line, or "" if it has none."""
        problems = [
            self._outage_code(name) + describe_lock_outage(name, cause, waits=self._waits(name))
            for name, cause in self._unavailable_locks.items()
        ]
        problems += [
            escaped(describe_shared_locks(name, each.holder, waits=each.level.is_strict))
            for name, each in self._sharing.items()
        ]
        if self._last_error:
            # Escape the error, so that the database cannot reject the heartbeat that stores it.
            problems.append(escaped(self._last_error))
        if self._rejected_count:
            problems.append(_("the database rejects changes to runs; see the node's log"))
        if connection_error:
            problems.append(
                _("the database refuses new connections: %s") % escaped(connection_error)
            )
        if abs(clock_offset_ms) > CLOCK_OFFSET_ALERT_MS:
            problems.append(_("host clock is off by %d ms") % clock_offset_ms)
        if broker_error:
            problems.append(broker_error)
        return "; ".join(problems)

    def _record_progress(self, stall_seconds: float | None) -> None:
        """Mark the loop as stalled after ``stall_seconds`` without progress.

        Passing None records progress and resets the timer.
        """
        if stall_seconds is None:
            self._failing_since = None
            return
        now = self._clock.monotonic()
        self._failing_since = since = now if self._failing_since is None else self._failing_since
        if now - since >= stall_seconds and not self.is_stalled:
            self.is_stalled = True
            cause = self.database_error or "every write was rejected"
            logger.error("loop_stalled seconds=%.0f cause=%s", now - since, cause)

    def _outage_code(self, name: str) -> str:
        """Return the prefix that marks a lock outage for the health checks, or "".

        The circuit breaker decides this, because the level's last error may be out of date.
        """
        try:
            is_open = self._find_level(name).backend.state == "open"
        except ConfigurationError:
            return ""
        return f"[{Node.LOCKS_FAILED}] " if is_open else ""

    def _waits(self, name: str) -> bool:
        """Return True if the level's schedules stay due until its lock is available."""
        try:
            return self._find_level(name).is_strict
        except ConfigurationError:
            return True


def wait_for_database(
    node_id: UUID, clock: Clock, *, log: EventLog, on_poll: Callable[[], None]
) -> None:
    """Wait up to a minute while the database is temporarily unavailable.

    This is for a ``--sleep`` node that wakes during an outage. If it failed instead, its parent
    would restart it with a backoff, and so notice late that the database is back. An error that
    remains is not raised; the node's start reports it.
    """
    ends_at = clock.monotonic() + _WAIT_SECONDS
    cause = _transient_error(node_id)
    if not cause:
        return
    log("database_away", cause=cause)
    liveness = LivenessNotifier(clock, log)
    while clock.monotonic() < ends_at:
        on_poll()
        liveness.alive(cause)
        clock.wait(threading.Event(), _POLL_SECONDS)
        if not _transient_error(node_id):
            log("database_back")
            return


def _transient_error(node_id: UUID) -> str:
    """Probe the database; return the error if it is a temporary one, or else ""."""
    try:
        with short_sqlite_waits(), atomic():
            # Lock the row to detect a standby that awaits promotion, which refuses locks as it does
            # writes.
            list(Node.objects.filter(pk=node_id).select_for_update().values_list("pk"))
    except (DatabaseError, InterfaceError) as error:
        connection.close()
        if is_outage(error) or is_unwritable(error) or is_contention(error):
            return str(error).strip().partition("\n")[0] or repr(error)
    return ""
