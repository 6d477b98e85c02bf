"""The timetable classes: Cron, CalendarInterval, Interval, Once, Never and Union.

All are immutable and thread-safe, and their caches are bounded.
"""

import abc
import functools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from distcron_app.clock import EPOCH
from distcron_app.timetable import zone_walk
from distcron_app.timetable.fields import fields
from distcron_app.timetable.walk import CronRule, DstPolicy, EveryDays, EveryMonths, WallRule

GAPS = ("shift", "skip")
FOLDS = ("first", "second", "both")
UNITS = ("days", "weeks", "months")
MICROSECOND = timedelta(microseconds=1)

# The size of the cache of next occurrences, which is keyed by rule, zone and time. When full, it
# takes less than 20 MB.
_CACHE_SIZE = 32_768
_DAY = 86_400
_DIGITS = bytes.maketrans(b"01", b"\x00\x01")
# A year contains every month, and both changes of daylight saving time.
_COMPARED_DAYS = 366


class Timetable(abc.ABC):
    """A set of scheduled times. Results are in UTC; naive arguments raise ValueError."""

    __slots__ = ()

    @abc.abstractmethod
    def next_after(self, after: datetime) -> datetime | None:
        """Return the first occurrence strictly after ``after``, or None."""

    @abc.abstractmethod
    def previous_before(self, before: datetime) -> datetime | None:
        """Return the last occurrence strictly before ``before``, or None."""

    def count(self, start: datetime, end: datetime) -> int:
        """Count the occurrences in (start, end], by enumerating them unless overridden."""
        return sum(1 for _at in self.between(start, end))

    def between(
        self, start: datetime, end: datetime, *, limit: int | None = None
    ) -> Iterator[datetime]:
        """Yield up to ``limit`` occurrences in (start, end], in order."""
        end = as_utc(end)
        occurrence = self.next_after(start)
        while occurrence is not None and occurrence <= end and limit != 0:
            yield occurrence
            limit = None if limit is None else limit - 1
            occurrence = self.next_after(occurrence)

    def matches(self, at: datetime) -> bool:
        """Return whether ``at`` is exactly one of the occurrences."""
        at = as_utc(at)
        return self.next_after(at - MICROSECOND) == at

    def period_after(self, after: datetime) -> timedelta | None:
        """Return the time between the next two occurrences, or None if there are fewer."""
        first = self.next_after(after)
        second = first and self.next_after(first)
        return second - first if first and second else None


class WallTimetable(Timetable):
    """A timetable defined in a zone's wall-clock time. Occurrences are whole seconds."""

    __slots__ = ()

    timezone: str

    @property
    @abc.abstractmethod
    def rule(self) -> WallRule:
        """The rule that matches wall-clock minutes."""

    def next_after(self, after: datetime) -> datetime | None:
        """Return the first occurrence strictly after ``after``; None beyond 50 years."""
        return _next(self.rule, self.timezone, epoch_seconds(after))

    def previous_before(self, before: datetime) -> datetime | None:
        """Return the last occurrence strictly before ``before``; None beyond 50 years."""
        second = -(-(as_utc(before) - EPOCH) // timedelta(seconds=1))
        found = zone_walk.previous_second(self.rule, self.timezone, second)
        return None if found is None else _instant(found)

    def count(self, start: datetime, end: datetime) -> int:
        """Count the occurrences in (start, end], in time proportional to the months covered."""
        return zone_walk.count_seconds(
            self.rule, self.timezone, epoch_seconds(start), epoch_seconds(end)
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Cron(WallTimetable):
    """A canonical cron expression in a time zone.

    ``gap`` handles times that DST skips ("shift" to the end of the gap, or "skip"), and ``fold``
    times that it repeats ("first", "second" or "both"). Both are ignored if the minute or hour
    starts with ``*``.
    """

    expression: str
    timezone: str
    gap: str = "shift"
    fold: str = "first"

    @property
    def rule(self) -> WallRule:
        return _cron_rule(self.expression, self.gap, self.fold)


@dataclass(frozen=True, slots=True, kw_only=True)
class CalendarInterval(WallTimetable):
    """Every N days, weeks or months from ``start``, a naive local time on a whole minute.

    A month that is too short uses its last day, without affecting later months. ``gap`` and
    ``fold`` work as in ``Cron``.
    """

    every: int
    unit: str
    start: datetime
    timezone: str
    gap: str = "shift"
    fold: str = "first"

    @property
    def rule(self) -> WallRule:
        return _calendar_rule(self.every, self.unit, self.start, self.gap, self.fold)


@dataclass(frozen=True, slots=True, kw_only=True)
class Interval(Timetable):
    """Every ``seconds`` of elapsed time, starting at ``anchor``. Independent of time zones."""

    seconds: int
    anchor: datetime

    def next_after(self, after: datetime) -> datetime | None:
        return self._instant(self._index(as_utc(after)) + 1)

    def previous_before(self, before: datetime) -> datetime | None:
        index = self._index(as_utc(before) - MICROSECOND)
        return None if index < 0 else self._instant(index)

    def count(self, start: datetime, end: datetime) -> int:
        return max(0, self._index(as_utc(end)) - self._index(as_utc(start)))

    def _instant(self, index: int) -> datetime | None:
        try:
            return as_utc(self.anchor) + index * timedelta(seconds=self.seconds)
        except OverflowError:
            return None

    def _index(self, at: datetime) -> int:
        """Return the number of the newest occurrence at or before ``at``; -1 before the anchor."""
        return max(-1, (at - as_utc(self.anchor)) // timedelta(seconds=self.seconds))


@dataclass(frozen=True, slots=True, kw_only=True)
class Once(Timetable):
    """A single occurrence."""

    at: datetime

    def next_after(self, after: datetime) -> datetime | None:
        at = as_utc(self.at)
        return at if at > as_utc(after) else None

    def previous_before(self, before: datetime) -> datetime | None:
        at = as_utc(self.at)
        return at if at < as_utc(before) else None


@dataclass(frozen=True, slots=True)
class Never(Timetable):
    """The timetable of a schedule that only runs manually or in a chain."""

    def next_after(self, after: datetime) -> datetime | None:
        return None

    def previous_before(self, before: datetime) -> datetime | None:
        return None


@dataclass(frozen=True, slots=True)
class Union(Timetable):
    """The occurrences of a schedule's cron expressions, without duplicates.

    All ``rules`` have the same time zone and DST policy.
    """

    rules: tuple[Cron, ...]

    def next_after(self, after: datetime) -> datetime | None:
        found = (rule.next_after(after) for rule in self.rules)
        return min((occurrence for occurrence in found if occurrence is not None), default=None)

    def previous_before(self, before: datetime) -> datetime | None:
        found = (rule.previous_before(before) for rule in self.rules)
        return max((occurrence for occurrence in found if occurrence is not None), default=None)

    def count(self, start: datetime, end: datetime) -> int:
        """Count the occurrences in (start, end], in time proportional to the days covered."""
        first, last = epoch_seconds(start), epoch_seconds(end)
        return sum(
            _mark_seconds(self.rules, since, min(since + _DAY, last)).count(1)
            for since in range(first, last, _DAY)
        )


def as_utc(at: datetime) -> datetime:
    """Convert to UTC. Raise ValueError for a naive datetime."""
    if at.tzinfo is None or at.utcoffset() is None:
        raise ValueError(f"Datetime {at!r}: has no time zone. Pass an aware datetime.")
    return at.astimezone(UTC)


def epoch_seconds(at: datetime) -> int:
    """Return the Unix timestamp, rounded down."""
    if at.tzinfo is not UTC:
        at = as_utc(at)
    elapsed = at - EPOCH
    return elapsed.days * _DAY + elapsed.seconds


@functools.lru_cache(maxsize=_CACHE_SIZE)
def _next(rule: WallRule, timezone: str, after: int) -> datetime | None:
    found = zone_walk.next_second(rule, timezone, after)
    return None if found is None else _instant(found)


def _instant(second: int) -> datetime:
    if second >= 0:  # fromtimestamp() rejects negative timestamps on some systems
        return datetime.fromtimestamp(second, UTC)
    return EPOCH + timedelta(seconds=second)


@functools.lru_cache(maxsize=16_384)
def _cron_rule(expression: str, gap: str, fold: str) -> CronRule:
    expanded = fields(expression)
    if expanded.wildcard:
        gap, fold = "skip", "both"
    return CronRule(expanded, _policy(gap, fold))


@functools.lru_cache(maxsize=4096)
def _calendar_rule(every: int, unit: str, start: datetime, gap: str, fold: str) -> WallRule:
    minute = (start - EPOCH.replace(tzinfo=None)) // timedelta(minutes=1)
    policy = _policy(gap, fold)
    if unit == "months":
        return EveryMonths(every=every, start=minute, policy=policy)
    days = every * 7 if unit == "weeks" else every
    return EveryDays(every=days, start=minute, policy=policy)


@functools.lru_cache(maxsize=16)
def _policy(gap: str, fold: str) -> DstPolicy:
    return DstPolicy(
        shifts=gap == "shift",
        first_pass=fold in ("first", "both"),
        second_pass=fold in ("second", "both"),
    )


def parts(timetable: Timetable) -> tuple[Timetable, ...]:
    """Return the rules of a union, or any other timetable itself."""
    return timetable.rules if isinstance(timetable, Union) else (timetable,)


def _mark_seconds(rules: Iterable[Timetable], start: int, end: int) -> bytearray:
    """Return a byte for each second from start + 1 to end: 1 where a repeating rule occurs."""
    marks = bytearray(end - start)
    by_phase: dict[int, int] = {}
    for rule in rules:
        if isinstance(rule, WallTimetable):
            for second, bits in zone_walk.masks(rule.rule, rule.timezone, start, end):
                minute, phase = divmod(second - start - 1, 60)
                by_phase[phase] = by_phase.get(phase, 0) | bits << minute
    # ``phase`` is the second within each minute at which a rule occurs. Each phase writes every
    # 60th byte from its own offset, so the assignments do not overwrite each other.
    for phase, bits in by_phase.items():
        ones = f"{bits:b}"[::-1].encode().translate(_DIGITS)
        marks[phase : phase + 60 * (len(ones) - 1) + 1 : 60] = ones
    for rule in rules:
        if isinstance(rule, Interval):
            anchor = epoch_seconds(rule.anchor) - start - 1
            first = anchor if anchor >= 0 else anchor % rule.seconds
            marks[first :: rule.seconds] = b"\x01" * len(range(first, end - start, rule.seconds))
    return marks


def have_same_times(one: Timetable, other: Timetable, now: datetime) -> bool:
    """Return whether both have the same next occurrence, and the same ones for a year from then.

    Neither timetable may have a holiday calendar.
    """
    first = one.next_after(now)
    if first is None or first != other.next_after(now):
        return False
    return one == other or _agree_from(one, other, first)


@functools.lru_cache(maxsize=1024)
def _agree_from(one: Timetable, other: Timetable, first: datetime) -> bool:
    if isinstance(one, Once) or isinstance(other, Once):
        return one.next_after(first) == other.next_after(first)
    ones, others, start = parts(one), parts(other), epoch_seconds(first)
    return all(
        _mark_seconds(ones, day, day + _DAY) == _mark_seconds(others, day, day + _DAY)
        for day in range(start, start + _COMPARED_DAYS * _DAY, _DAY)
    )
