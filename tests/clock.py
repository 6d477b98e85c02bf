"""Clocks that a test controls."""

import re
from datetime import UTC, datetime, timedelta

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now

# Per vendor: the SQL that reads the server's clock, and the literal that replaces it.
_CLOCK_SQL = {
    "postgresql": (r"\b(?:statement|clock)_timestamp\(\)", "'{}+00'::timestamptz"),
    "mysql": (r"\bUTC_TIMESTAMP\(6\)", "TIMESTAMP '{}'"),
    "sqlite": (r"'now'", "'{}'"),
}


class ManualClock(Clock):
    """A clock whose monotonic time stands still until the test changes ``seconds``."""

    seconds = 100.0

    def monotonic(self) -> float:
        return self.seconds


class OffsetClock(Clock):
    """A running clock whose monotonic time is ``ahead`` seconds later than the real one."""

    ahead = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.ahead


class FrozenClock(Clock):
    """Wall, monotonic and database time, moved together by ``advance()``."""

    def __init__(self):
        self._start = datetime.now(UTC).replace(microsecond=250_000)
        self._monotonic_start = float(int(super().monotonic()))
        self._elapsed = timedelta()

    def now(self):
        return self._start + self._elapsed

    def monotonic(self):
        return self._monotonic_start + self._elapsed.total_seconds()

    def advance(self, seconds):
        self._elapsed += timedelta(seconds=seconds)

    def replace_all(self, monkeypatch):
        """Make every ``Clock`` of this process read this one."""
        monkeypatch.setattr(Clock, "now", lambda _: self.now())
        monkeypatch.setattr(Clock, "monotonic", lambda _: self.monotonic())

    def execute(self, execute, sql, params, many, context):
        """Run a statement at this clock's time; for ``connection.execute_wrapper()``."""
        pattern, literal = _CLOCK_SQL[context["connection"].vendor]
        now = literal.format(f"{self.now():%Y-%m-%d %H:%M:%S.%f}")
        return execute(re.sub(pattern, now, sql, flags=re.IGNORECASE), params, many, context)


def days_ago(days):
    return database_now() - timedelta(days=days)


def utc(text: str) -> datetime:
    return datetime.fromisoformat(text).replace(tzinfo=UTC)
