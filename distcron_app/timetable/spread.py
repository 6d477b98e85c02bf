"""Start jitter: delay occurrences so that schedules do not all start at once.

Offsets come from a hash rather than a random generator, so every node computes the same one.
"""

from datetime import datetime, timedelta
from typing import Any

from django.utils.translation import gettext_lazy as _

from distcron_app.clock import EPOCH
from distcron_app.errors import TimetableError
from distcron_app.timetable.hashing import stable_fraction
from distcron_app.timetable.kinds import MICROSECOND, as_utc

SPREADS = ("random", "hashed")
MAX_OFFSET_SECONDS = 86_400


def offset_seconds(kind: str, limit: float, key: str, scheduled_at: datetime) -> float:
    """Return an occurrence's start jitter in seconds, in [0, limit).

    "hashed" gives a constant offset per ``key``; "random" varies it for each occurrence. Raise
    TimetableError for an unknown kind or a limit outside 0 to MAX_OFFSET_SECONDS.
    """
    if kind not in SPREADS:
        message = _("Start jitter %(kind)r: unknown value. Choose one of %(allowed)s.")
        params: dict[str, object] = {"kind": str(kind)[:40], "allowed": ", ".join(SPREADS)}
        raise TimetableError("spread", message % params)
    if not 0 <= limit <= MAX_OFFSET_SECONDS:
        message = _("Start jitter of %(limit)s s: must be from 0 to %(largest)d seconds.")
        params = {"limit": str(limit)[:40], "largest": MAX_OFFSET_SECONDS}
        raise TimetableError("spread_seconds", message % params)
    at = "" if kind == "hashed" else str((as_utc(scheduled_at) - EPOCH) // MICROSECOND)
    return stable_fraction(kind, key, at) * limit


def with_jitter(options: Any, pk: int | None, at: datetime) -> datetime:
    """Return the scheduled time ``at`` plus a schedule's start jitter, in whole milliseconds.

    ``options`` has the schedule's ``spread_*`` fields. Its id ``pk`` seeds the jitter if
    ``spread_key`` is empty.
    """
    if not options.spread_seconds:
        return at
    key = options.spread_key or str(pk)
    seconds = offset_seconds(options.spread_by, options.spread_seconds, key, at)
    return at + timedelta(milliseconds=int(seconds * 1000))
