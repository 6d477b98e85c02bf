"""Pause a lane whose poll has failed, so that the node's other lanes keep their pace."""

from __future__ import annotations

import logging

from django.db import DatabaseError

from distcron_app.clock import Clock
from distcron_app.database.error_kinds import (
    describe_failure,
    is_contention,
    is_lock_timeout,
    is_rejection,
    is_sqlite_locked,
)
from distcron_app.database.rejections import escaped

logger = logging.getLogger("distcron.scheduler")

_MIN_PAUSE_SECONDS, _MAX_PAUSE_SECONDS = 0.5, 60.0
# The share of its time that a node may spend on polls that keep failing.
_FAILING_SHARE = 0.2


class LaneFailures:
    """``cause`` is the error of the lane's last poll, or "". The node shows it as an alert."""

    def __init__(self, clock: Clock) -> None:
        self.cause = ""
        self._clock = clock
        # 0 unless the lane has been paused since it last succeeded.
        self._resume_at = 0.0

    @property
    def pause_seconds(self) -> float:
        return max(0.0, self._resume_at - self._clock.monotonic())

    def record(self, error: DatabaseError, started_at: float) -> None:
        """Pause the lane. If it fails again, pause it for longer the more time its poll took."""
        now = self._clock.monotonic()
        pause = (now - started_at) / _FAILING_SHARE if self._resume_at else 0.0
        self._resume_at = now + min(max(pause, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)
        before, self.cause = self.cause, escaped(describe_failure(error))
        if self.cause != before:
            logger.error("poll_failed cause=%s", self.cause)

    def end_pause(self) -> None:
        self._resume_at = 0.0

    def clear(self) -> None:
        self.cause, self._resume_at = "", 0.0


def affects_every_lane(error: DatabaseError) -> bool:
    """Return False if the error may be due to one statement, such as its timeout."""
    if is_lock_timeout(error) or is_sqlite_locked(error):
        return True
    return not (is_contention(error) or is_rejection(error))
