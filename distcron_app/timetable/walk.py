"""Find the wall-clock times that a rule matches, ignoring time zones and DST.

A "wall minute" is a naive local time in minutes since 1970, which avoids arithmetic on aware
datetimes. ``zone_walk`` converts it to UTC. All classes are thread-safe.
"""

import abc
import calendar
import functools
from array import array
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from datetime import date

from distcron_app.clock import EPOCH
from distcron_app.timetable.grammar import CronFields

EPOCH_ORDINAL = EPOCH.toordinal()
DAY_MINUTES = 1440
# The search limit, 50 years. It must exceed the longest wait for a valid expression: 29 February
# falls on a given weekday up to 40 years apart.
_MAX_MONTHS = 600
_MAX_YEAR = 9990  # later dates could overflow when converted to a time zone
_MIN_MONTH = 12 * 2  # January of year 2; earlier dates could overflow likewise
type _MonthKey = tuple[int, int, int]  # month 1..12, weekday of its first day, number of days


@dataclass(frozen=True, slots=True, kw_only=True)
class DstPolicy:
    """How a rule handles local times that a clock change of under three hours affects.

    ``shifts`` moves skipped times to the end of the gap. A repeated time occurs twice, and
    ``first_pass`` and ``second_pass`` select which of the two run.
    """

    shifts: bool
    first_pass: bool
    second_pass: bool


# A rule that matches wall minutes. Rules are compared by identity, which makes them cache keys.
type WallRule = CronRule | EveryDays | EveryMonths


class CronRule:
    """A cron expression compiled to bitmaps.

    Thread-safe: the only mutable state is the ``_masks`` cache, whose writes are idempotent.
    """

    __slots__ = ("_fields", "_masks", "_times", "_times_mask", "policy")

    def __init__(self, expanded: CronFields, policy: DstPolicy) -> None:
        self._fields = expanded
        self.policy = policy
        minutes = sorted(expanded.minutes)
        hours = sorted(expanded.hours)
        self._times = array("H", [hour * 60 + minute for hour in hours for minute in minutes])
        hour_mask = sum(1 << minute for minute in minutes)
        self._times_mask = sum(hour_mask << hour * 60 for hour in hours)
        # Caches the bitmap of matching days for each kind of month. There are at most 91 kinds.
        self._masks: dict[_MonthKey, int] = {}

    def next_wall(self, minute: int) -> int | None:
        """Return the first matching wall minute >= ``minute``; None if 50 years have none."""
        day, rest = divmod(minute, DAY_MINUTES)
        if self._has_day(day):
            index = bisect_left(self._times, rest)
            if index < len(self._times):
                return day * DAY_MINUTES + self._times[index]
        found = self.next_day(day + 1)
        return None if found is None else found * DAY_MINUTES + self._times[0]

    def previous_wall(self, minute: int) -> int | None:
        """Return the last matching wall minute <= ``minute``; None if 50 years have none."""
        day, rest = divmod(minute, DAY_MINUTES)
        if self._has_day(day):
            index = bisect_right(self._times, rest)
            if index:
                return day * DAY_MINUTES + self._times[index - 1]
        found = self.previous_day(day - 1)
        return None if found is None else found * DAY_MINUTES + self._times[-1]

    def next_day(self, day: int) -> int | None:
        """Return the first matching day >= ``day``; None if 50 years have none."""
        number, month, key = _day(day)
        mask = self._mask(key) >> number << number
        if mask:
            return day - number + (mask & -mask).bit_length() - 1
        for later in range(month + 1, min(month + _MAX_MONTHS + 1, _MAX_YEAR * 12)):
            if later % 12 + 1 not in self._fields.months:
                continue
            first, key = _month(later)
            mask = self._mask(key)
            if mask:
                return first + (mask & -mask).bit_length() - 2
        return None

    def previous_day(self, day: int) -> int | None:
        """Return the last matching day <= ``day``; None if 50 years have none."""
        number, month, key = _day(day)
        mask = self._mask(key) & ((2 << number) - 1)
        if mask:
            return day - number + mask.bit_length() - 1
        for earlier in range(month - 1, max(month - _MAX_MONTHS, _MIN_MONTH) - 1, -1):
            first, key = _month(earlier)
            mask = self._mask(key)
            if mask:
                return first + mask.bit_length() - 2
        return None

    def count_walls(self, first: int, last: int) -> int:
        """Return how many wall minutes match in first..last, both included."""
        if last < first:
            return 0
        start, end = divmod(first, DAY_MINUTES), divmod(last + 1, DAY_MINUTES)
        whole = self._count_days(start[0], end[0]) * len(self._times)
        return whole - self._count_before(*start) + self._count_before(*end)

    def day_times(self, day: int) -> int:
        """Return a bitmap of the matching minutes of ``day``, in which bit 0 is midnight."""
        return self._times_mask if self._has_day(day) else 0

    def _count_before(self, day: int, rest: int) -> int:
        return bisect_left(self._times, rest) if self._has_day(day) else 0

    def _count_days(self, first: int, end: int) -> int:
        """Return how many days match in first..end, the end excluded."""
        (start, start_month, start_key), (stop, stop_month, stop_key) = _day(first), _day(end)
        months = range(start_month, stop_month)
        total = sum(self._mask(_month(month)[1]).bit_count() for month in months)
        total -= (self._mask(start_key) & ((1 << start) - 1)).bit_count()
        return total + (self._mask(stop_key) & ((1 << stop) - 1)).bit_count()

    def _has_day(self, day: int) -> int:
        number, _month_number, key = _day(day)
        return self._mask(key) >> number & 1

    def _mask(self, key: _MonthKey) -> int:
        """Return a bitmap of the matching days of a month, in which bit 1 is the first day.

        ``key`` is the month's number, its first weekday and its length.
        """
        mask = self._masks.get(key)
        if mask is None:
            month, weekday, length = key
            mask = _day_mask(self._fields, weekday, length) if month in self._fields.months else 0
            self._masks[key] = mask
        return mask


class _Every(abc.ABC):
    """The base of rules that repeat at a fixed step from the wall minute ``start``.

    Their occurrences are numbered from 0.
    """

    __slots__ = ("_every", "_start", "policy")

    def __init__(self, *, every: int, start: int, policy: DstPolicy) -> None:
        self._every = every
        self._start = start
        self.policy = policy

    def next_wall(self, minute: int) -> int | None:
        """Return the first wall minute >= ``minute``; None beyond year 9990."""
        return self._wall(self._number(minute - 1) + 1)

    def previous_wall(self, minute: int) -> int | None:
        """Return the last wall minute <= ``minute``; None before the start."""
        number = self._number(minute)
        return None if number < 0 else self._wall(number)

    def count_walls(self, first: int, last: int) -> int:
        """Return how many wall minutes are in first..last, both included."""
        return max(0, self._number(last) - self._number(first - 1))

    def day_times(self, day: int) -> int:
        """Return a bitmap with a bit for the minute at which ``day`` has its occurrence, or 0."""
        wall = self.next_wall(day * DAY_MINUTES)
        return 0 if wall is None or wall // DAY_MINUTES != day else 1 << wall % DAY_MINUTES

    @abc.abstractmethod
    def _number(self, minute: int) -> int:
        """Return the number of the last wall minute <= ``minute``; -1 before the start."""

    @abc.abstractmethod
    def _wall(self, number: int) -> int | None:
        """Return the wall minute with this sequence number, or None beyond year 9990."""


class EveryDays(_Every):
    """Every N days from the wall minute ``start``."""

    __slots__ = ()

    def _number(self, minute: int) -> int:
        return max(-1, (minute - self._start) // (self._every * DAY_MINUTES))

    def _wall(self, number: int) -> int | None:
        wall = self._start + number * self._every * DAY_MINUTES
        return wall if wall < _LAST_WALL else None


class EveryMonths(_Every):
    """Every N months from the wall minute ``start``. Shorter months use their last day.

    Each date is computed from the start, so that 31 January, 28 February, 31 March does not drift
    to the 28th.
    """

    __slots__ = ("_day", "_month", "_time")

    def __init__(self, *, every: int, start: int, policy: DstPolicy) -> None:
        super().__init__(every=every, start=start, policy=policy)
        day, self._time = divmod(start, DAY_MINUTES)
        local_date = date.fromordinal(day + EPOCH_ORDINAL)
        self._day = local_date.day
        self._month = local_date.year * 12 + local_date.month - 1

    def _number(self, minute: int) -> int:
        local_date = date.fromordinal(minute // DAY_MINUTES + EPOCH_ORDINAL)
        number = (local_date.year * 12 + local_date.month - 1 - self._month) // self._every
        wall = self._wall(number) if number >= 0 else None
        return max(-1, number if wall is not None and wall <= minute else number - 1)

    def _wall(self, number: int) -> int | None:
        month = self._month + number * self._every
        if month >= _MAX_YEAR * 12:
            return None
        first, (_month_number, _weekday, length) = _month(month)
        return (first + min(self._day, length) - 1) * DAY_MINUTES + self._time


def _day_mask(expanded: CronFields, first_weekday: int, length: int) -> int:
    by_day = by_weekday = 0
    for day in range(1, length + 1):
        weekday = (first_weekday + day - 1) % 7
        if day in expanded.days or (expanded.last_day and day == length):
            by_day |= 1 << day
        if (
            weekday in expanded.weekdays
            or (weekday, (day + 6) // 7) in expanded.nth_weekdays
            or (weekday in expanded.last_weekdays and day + 7 > length)
        ):
            by_weekday |= 1 << day
    by_day |= sum(1 << (length - days) for days in expanded.before_last if days < length)
    for day in expanded.nearest_weekdays:
        by_day |= 1 << _nearest_weekday(min(day, length), first_weekday, length)
    return by_day | by_weekday if expanded.day_or else by_day & by_weekday


def _nearest_weekday(day: int, first_weekday: int, length: int) -> int:
    """Return the Monday to Friday closest to ``day`` within the same month."""
    weekday = (first_weekday + day - 1) % 7
    if weekday == 6:
        return day - 1 if day > 1 else day + 2
    if weekday == 0:
        return day + 1 if day < length else day - 2
    return day


@functools.lru_cache(maxsize=8192)
def _month(month: int) -> tuple[int, _MonthKey]:
    """Return a month's first day, in days since 1970, and its key.

    ``month`` is counted from January of year 0.
    """
    year, index = divmod(month, 12)
    weekday, length = calendar.monthrange(year, index + 1)
    first = date(year, index + 1, 1).toordinal() - EPOCH_ORDINAL
    return first, (index + 1, (weekday + 1) % 7, length)


@functools.lru_cache(maxsize=16_384)
def _day(day: int) -> tuple[int, int, _MonthKey]:
    """Convert days since 1970 to (day of the month, months since year 0, month key)."""
    local_date = date.fromordinal(day + EPOCH_ORDINAL)
    month = local_date.year * 12 + local_date.month - 1
    return local_date.day, month, _month(month)[1]


_LAST_WALL = (date(_MAX_YEAR, 1, 1).toordinal() - EPOCH_ORDINAL) * DAY_MINUTES
