"""All access to the host's clocks, so that tests can control time.

Wall time is for display and storage. Waits and local deadlines use the monotonic clock. Due and
expiry checks use the database clock, in SQL.
"""

import threading
import time
from datetime import UTC, datetime

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

# The clock that keeps counting during suspend: CLOCK_BOOTTIME on Linux, CLOCK_MONOTONIC on macOS.
_UPTIME_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
# Limit the exponent, because larger powers overflow. By then, the delay has reached any maximum.
_MAX_DOUBLINGS = 40


class Clock:
    """The system clock. Tests substitute a subclass."""

    def now(self) -> datetime:
        """Return the host's wall time, aware UTC."""
        return datetime.now(UTC)

    def monotonic(self) -> float:
        """Return seconds from an arbitrary start that never go backwards.

        Time asleep counts too, so that a suspended host finds its leases expired when it wakes.
        """
        return time.monotonic() if _UPTIME_CLOCK is None else time.clock_gettime(_UPTIME_CLOCK)

    def wait(self, event: threading.Event, seconds: float) -> bool:
        """Wait up to ``seconds`` for ``event``, and return whether it is set."""
        return event.wait(max(0.0, seconds))


def utc_now() -> datetime:
    """Return the host's time as aware UTC, regardless of USE_TZ. Used as a field default."""
    return Clock().now()


def backoff_seconds(doublings: int, first: float, longest: float) -> float:
    """Return a delay that starts at ``first`` and has doubled so many times, up to ``longest``.

    >>> [backoff_seconds(doublings, 1.0, 5.0) for doublings in (0, 1, 2, 9999)]
    [1.0, 2.0, 4.0, 5.0]
    """
    return min(longest, first * 2.0 ** min(doublings, _MAX_DOUBLINGS))
