"""Pings to an external dead man's switch, following the Healthchecks.io Pinging API.

Pings are not stored. A lost ping makes the monitor raise an alert, so it never hides a problem.
"""

import logging
import threading
import uuid
from collections import deque
from collections.abc import Collection
from datetime import timedelta

from django.db import Error

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.database.persistent_connection import connection_released
from distcron_app.models import NotificationLook, Run
from distcron_app.notifications import http

logger = logging.getLogger("distcron.notifications")

_RETRY_DELAYS_SECONDS = (1.0, 5.0)
_MAX_RETRY_DELAY_SECONDS = 60.0
# The maximum number of pending pings per schedule. The oldest are dropped while the monitor is
# unreachable.
_MAX_PENDING = 20
# Healthchecks.io answers with status 200 and one of these when it ignores a ping.
_IGNORED = ("OK (not found)", "OK (rate limited)")


def ping_fleet(config: Config) -> None:
    """Ping ``PING_URL``, unless another node has done so within ``PING_SECONDS``."""
    now = database_now()
    cursors = NotificationLook.objects
    cursor = cursors.here().first() or cursors.begin(NotificationLook.OFF)
    row = NotificationLook.objects.filter(pk=cursor.pk)
    recently = (DatabaseNow(timedelta(seconds=-config.ping_seconds)), DatabaseNow())
    if not row.exclude(pinged_at__range=recently).update(pinged_at=now):
        return
    with connection_released():
        response = _ping(config.ping_url, "fleet", Clock())
    if not response.status:
        # There was no response, so release the ping for another node, which may reach the monitor.
        row.filter(pinged_at=now).update(pinged_at=None)


class RunPinger:
    """Reports the runs of ``PING_SCHEDULES`` in the background, in order for each schedule."""

    def __init__(self, *, config: Config, clock: Clock) -> None:
        self._urls = dict(config.ping_schedules)
        self._clock = clock
        self._changed = threading.Condition()
        # The URLs that are waiting to be pinged, by schedule key. A schedule has an entry, and a
        # thread, for as long as it has pings to send.
        self._pending: dict[str, deque[str]] = {}

    @property
    def is_busy(self) -> bool:
        """Return True while a ping is being sent or retried."""
        return bool(self._pending)

    def started(self, key: str, run_id: int) -> None:
        """Report the start of an attempt."""
        self._enqueue(key, run_id, "start")

    def finished(self, key: str, run_id: int, state: str) -> None:
        """Report the final state of a run."""
        self._enqueue(key, run_id, "" if state == Run.State.SUCCEEDED else "fail")

    def interrupted(self, run_ids: Collection[int]) -> None:
        """Report runs that ended without an outcome from their worker. At most one query."""
        if not (self._urls and run_ids):
            return
        try:
            runs = Run.objects.monitored().own().filter(pk__in=run_ids)
            for key, pk in runs.values_list("schedule__key", "pk"):
                self._enqueue(key or "", pk, "fail")
        except Error as error:
            logger.warning("ping_failed runs=%d error=%s", len(run_ids), error)

    def flush(self, seconds: float = 2.0) -> None:
        """Wait up to ``seconds`` for pending pings, before the process exits."""
        with self._changed:
            self._changed.wait_for(lambda: not self._pending, seconds)

    def _enqueue(self, key: str, run_id: int, signal: str) -> None:
        if key not in self._urls:
            return
        # The monitor pairs a start with its end by "rid", which must be a UUID.
        rid = uuid.uuid5(uuid.NAMESPACE_URL, f"distcron:run:{run_id}")
        with self._changed:
            if key not in self._pending:
                threading.Thread(target=self._drain, args=(key,), name="ping", daemon=True).start()
                self._pending[key] = deque(maxlen=_MAX_PENDING)
            self._pending[key].append(http.extend_url(self._urls[key], signal, rid=str(rid)))

    def _drain(self, key: str) -> None:
        while url := self._next(key):
            try:
                _ping(url, key, self._clock)
            except Exception:
                # Keep this thread alive. If it ended, the schedule would never be reported again.
                logger.exception("ping_failed check=%s", key)

    def _next(self, key: str) -> str | None:
        with self._changed:
            if self._pending[key]:
                return self._pending[key].popleft()
            del self._pending[key]
            self._changed.notify_all()
            return None


def _ping(url: str, check: str, clock: Clock) -> http.Response:
    """Send one ping, retrying network errors, rate limits and server errors."""
    response = http.post(url, b"", headers={})
    for backoff in _RETRY_DELAYS_SECONDS:
        delay = max(backoff, response.retry_after_seconds)
        is_temporary = response.status in (0, 429) or response.status >= 500
        if not is_temporary or delay > _MAX_RETRY_DELAY_SECONDS:
            break
        clock.wait(threading.Event(), delay)
        response = http.post(url, b"", headers={})
    if not response.is_success or response.body.strip() in _IGNORED:
        logger.warning("ping_failed check=%s error=%s", check, response.summary)
    return response
