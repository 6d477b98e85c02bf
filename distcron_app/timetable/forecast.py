"""Count the upcoming occurrences per minute for many timetables at once.

Cron and interval occurrences are not enumerated. Each timetable becomes a few bitmaps with one bit
per minute, and the bitmaps are summed.
"""

import functools
import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import NamedTuple

from distcron_app.timetable import zone_walk
from distcron_app.timetable.calendars import Exclusions
from distcron_app.timetable.kinds import (
    MICROSECOND,
    Interval,
    Timetable,
    WallTimetable,
    as_utc,
    epoch_seconds,
    parts,
)

MAX_HOURS = 24 * 31
_MINUTE = timedelta(minutes=1)
# end_of_first() enumerates up to this many occurrences. For more, a binary search over the time
# range is faster.
_MAX_WALKED = 30


class Starts(NamedTuple):
    """One schedule's forecast: the minutes in which it has a run, and its ``total`` runs.

    ``minutes`` is a bitmap. Bit ``i`` is set if there is a run in minute ``i`` of the forecast.
    """

    minutes: int
    total: int


class Stretch(NamedTuple):
    """The occurrences of a timetable in (after, until], each of which is due ``delay`` later."""

    timetable: Timetable
    after: datetime
    until: datetime
    delay: timedelta = timedelta()

    @property
    def size(self) -> int:
        """Return the number of occurrences."""
        return self.timetable.count(self.after, self.until)

    def end_of_first(self, count: int) -> datetime:
        """Return the time up to which this stretch has exactly ``count`` occurrences.

        ``count`` must be from 1 to ``size``.
        """
        if count <= _MAX_WALKED:
            return max(self.timetable.between(self.after, self.until, limit=count))

        def until(seconds: int) -> datetime:
            return min(self.after + timedelta(seconds=seconds), self.until)

        # Occurrences are at least a second apart, so a search by whole seconds finds an exact
        # count.
        span = range(math.ceil((self.until - self.after).total_seconds()))
        return until(bisect_left(span, count, key=lambda n: self._replace(until=until(n)).size))

    def without(self, exclusions: Exclusions | None) -> Iterable[Stretch]:
        """Split this stretch into the parts that are not on excluded days, in order."""
        if exclusions is None:
            return (self,) if self.after < self.until else ()
        days = exclusions.allowed(self.after, self.until)
        return (Stretch(self.timetable, after, until, self.delay) for after, until in days)

    def due_times(self) -> Iterator[datetime]:
        """Yield the due times in order."""
        return (at + self.delay for at in self.timetable.between(self.after, self.until))


def end_of_runs(stretches: Iterable[Stretch], count: int) -> datetime | None:
    """Return the time up to which the stretches contain exactly ``count`` occurrences.

    ``count`` must be at least 1. Return None if the stretches have fewer occurrences.
    """
    for stretch in stretches:
        if (size := stretch.size) >= count:
            return stretch.end_of_first(count)
        count -= size
    return None


class MinuteCounter:
    """Counts the runs in each minute from ``start``, which begins a minute, up to ``end``."""

    def __init__(self, start: datetime, hours: int) -> None:
        """Raise ValueError if ``start`` is naive or ``hours`` is not from 1 to MAX_HOURS."""
        if not 1 <= hours <= MAX_HOURS:
            raise ValueError(f"Hours {hours!r}: must be from 1 to {MAX_HOURS}.")
        self.start = as_utc(start).replace(second=0, microsecond=0)
        self.end = self.start + timedelta(hours=hours)
        self._bitmaps: Counter[int] = Counter()
        self._listed = [0] * (hours * 60)
        # Cache the bitmap of each stretch, because many schedules share an expression.
        self._walk = functools.cache(self._wall_bitmap)

    def add(self, stretches: Iterable[Stretch], times: Iterable[datetime] = ()) -> Starts:
        """Count one schedule's runs, and return the minutes in which it starts.

        The runs are those of ``stretches`` plus the single due ``times``. All must lie between
        ``start`` and ``end``.
        """
        bitmaps: list[int] = []
        listed = list(times)
        for stretch in stretches:
            if isinstance(stretch.timetable, Interval):
                bitmaps += self._interval_bitmaps(stretch, stretch.timetable.seconds)
            elif all(isinstance(rule, WallTimetable) for rule in parts(stretch.timetable)):
                bitmaps.append(self._walk(stretch))
            else:
                listed += stretch.due_times()
        self._bitmaps.update(bitmaps)
        minutes, total = 0, len(listed)
        for bits in bitmaps:
            minutes |= bits
            total += bits.bit_count()
        for at in listed:
            minute = (at - self.start) // _MINUTE
            self._listed[minute] += 1
            minutes |= 1 << minute
        return Starts(minutes, total)

    def counts(self) -> list[int]:
        """Return the number of runs in each minute."""
        return _sum_into(self._listed[:], self._bitmaps)

    def _wall_bitmap(self, stretch: Stretch) -> int:
        after, until = epoch_seconds(stretch.after), epoch_seconds(stretch.until)
        origin = epoch_seconds(self.start - stretch.delay - MICROSECOND) + 1
        minutes = 0
        for rule in parts(stretch.timetable):
            assert isinstance(rule, WallTimetable)  # noqa: S101 - checked by the caller
            for second, bits in zone_walk.masks(rule.rule, rule.timezone, after, until):
                minutes |= bits << (second - origin) // 60
        return minutes

    def _interval_bitmaps(self, stretch: Stretch, seconds: int) -> list[int]:
        """Return bitmaps, with one bit per minute, that add up to an interval's occurrences.

        An interval can occur several times in a minute, so there is one bitmap for each second of
        the minute at which it occurs.
        """
        first = next(stretch.due_times(), None)
        if first is None:
            return []
        offset, size = epoch_seconds(first) - epoch_seconds(self.start), stretch.size
        # The number of occurrences after which the interval is back at the same second of the
        # minute.
        cycle = 60 // math.gcd(seconds, 60)
        return [
            _comb(len(range(index, size, cycle)), cycle * seconds // 60)
            << (offset + index * seconds) // 60
            for index in range(min(cycle, size))
        ]


def sum_bitmaps(bitmaps: Iterable[int], minutes: int) -> list[int]:
    """Return, for each minute, how many of the ``Starts.minutes`` bitmaps have its bit set."""
    return _sum_into([0] * minutes, Counter(bitmaps))


@functools.lru_cache(maxsize=256)
def _comb(count: int, distance: int) -> int:
    """Return ``count`` set bits, ``distance`` apart.

    >>> bin(_comb(3, 2))
    '0b10101'
    """
    return int("1" + ("1".zfill(distance) * (count - 1) if count > 1 else ""), 2)


def _sum_into(counts: list[int], bitmaps: Mapping[int, int]) -> list[int]:
    """Add each bitmap to the counts as often as the mapping says, and return them.

    ``planes[k]`` holds binary digit k of the count of each minute, one bit per minute, so
    that a bitmap is added to all minutes by a few operations on long integers.
    """
    planes = [0] * sum(bitmaps.values()).bit_length()
    for bits, times in bitmaps.items():
        for digit in range(times.bit_length()):
            power, carry = digit, bits if times >> digit & 1 else 0
            while carry:
                planes[power], carry = planes[power] ^ carry, planes[power] & carry
                power += 1
    for power, plane in enumerate(planes):
        for minute, bit in enumerate(f"{plane:b}"[::-1]):
            if bit == "1":
                counts[minute] += 1 << power
    return counts
