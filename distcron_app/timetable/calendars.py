"""Holiday calendars (``Exclusions``) and timetables that respect them (``Excluding``)."""

import functools
import itertools
from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from operator import attrgetter

from django.utils.translation import gettext as _

from distcron_app.clock import EPOCH
from distcron_app.errors import TimetableError
from distcron_app.text.language import WEEKDAYS
from distcron_app.timetable import zone_walk
from distcron_app.timetable.events import Event
from distcron_app.timetable.kinds import MICROSECOND, Timetable, WallTimetable, as_utc, parts
from distcron_app.timetable.rules import clock_change
from distcron_app.timetable.walk import DstPolicy
from distcron_app.timetable.zones import check_timezone, zone

ACTIONS = ("skip", "next", "previous")
# How far a holiday calendar may move an occurrence. If no allowed day is this close, the occurrence
# is skipped.
MAX_SHIFT_DAYS = 366

_DAY = timedelta(days=1)
# Searches give up after 50 years, as they do for cron expressions.
_SEARCH_LIMIT = timedelta(days=50 * 366)
# These bounds keep the search from overflowing the datetime range.
_EARLIEST = datetime(60, 1, 1, tzinfo=UTC)
_LATEST = datetime(9940, 1, 1, tzinfo=UTC)
_NAIVE_EPOCH = EPOCH.replace(tzinfo=None)
_CACHED_DAYS = 64
_SHIFT_FIRST = DstPolicy(shifts=True, first_pass=True, second_pass=False)


@dataclass(frozen=True, kw_only=True)
class Exclusions:
    """Excluded local days of ``timezone``: weekdays (Monday = 1 to Sunday = 7) and events.

    Raise TimetableError for a weekday that is not 1 to 7.
    """

    weekdays: frozenset[int] = frozenset()
    timezone: str = "UTC"
    events: tuple[Event, ...] = ()

    def __post_init__(self) -> None:
        check_timezone(self.timezone)
        for weekday in self.weekdays:
            if weekday not in range(1, 8):
                message = _("Weekday %(weekday)r: must be from 1 (Monday) to 7 (Sunday).")
                raise TimetableError("weekdays", message % {"weekday": str(weekday)[:40]})

    def excluded(self, at: datetime) -> str:
        """Return the translated reason why a time is excluded, or ""."""
        return self.excluded_day(self.day_of(at))

    def excluded_day(self, day: date) -> str:
        """Return the translated reason why a local date is excluded, or ""."""
        params: dict[str, object] = {"date": day.isoformat()}
        if event := self._covering(day):
            if event.summary:
                return _("%(date)s is excluded: %(name)s") % (params | {"name": event.summary})
            params |= {"first": event.first.isoformat(), "last": event.last.isoformat()}
            return _("%(date)s is excluded: %(first)s to %(last)s") % params
        if day.isoweekday() in self.weekdays:
            params["weekday"] = WEEKDAYS[day.weekday()]
            return _("%(date)s is excluded: every %(weekday)s") % params
        return ""

    def allows(self, day: date) -> bool:
        """Return whether a local day is not excluded."""
        return not (day.isoweekday() in self.weekdays or self._covering(day))

    def allowed(self, after: datetime, until: datetime) -> Iterator[tuple[datetime, datetime]]:
        """Split the range (after, until] by local day, and yield the parts on allowed days."""
        day = self.day_of(after + MICROSECOND)
        while after < until:
            midnight = datetime.combine(day + _DAY, time(), zone(self.timezone)).astimezone(UTC)
            last = min(until, midnight - MICROSECOND)
            if self.allows(day):
                yield after, last
            day, after = day + _DAY, last

    def day_of(self, at: datetime) -> date:
        """Return the date in the calendar's time zone."""
        return as_utc(at).astimezone(zone(self.timezone)).date()

    def _covering(self, day: date) -> Event | None:
        """Return an event that the day is in, or None."""
        firsts, latest_ending = self._index
        index = bisect_right(firsts, day) - 1
        return latest_ending[index] if index >= 0 and day <= latest_ending[index].last else None

    @functools.cached_property
    def _index(self) -> tuple[list[date], list[Event]]:
        """The events' first days in order, and for each the event that ends last up to there.

        One binary search then finds a covering event even if events overlap.
        """
        ordered = sorted(self.events)
        later_ending = functools.partial(max, key=attrgetter("last"))
        return [each.first for each in ordered], list(itertools.accumulate(ordered, later_ending))


@dataclass(frozen=True, kw_only=True)
class Excluding(Timetable):
    """A timetable combined with a holiday calendar.

    The ``action`` "skip" drops occurrences on excluded days. "next" and "previous" move them to the
    same local time on the nearest allowed day within MAX_SHIFT_DAYS, using the timetable's DST
    policy. Occurrences that coincide are merged.

    Moving enumerates the occurrences of the adjacent excluded days; the result is cached per day.
    """

    timetable: Timetable
    exclusions: Exclusions
    action: str = "skip"
    _cache: dict[date, list[datetime]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def __post_init__(self) -> None:
        if self.action not in ACTIONS:
            message = _("Action %(action)r: unknown value. Choose one of %(allowed)s.")
            params = {"action": str(self.action)[:40], "allowed": ", ".join(ACTIONS)}
            raise TimetableError("exclusion_action", message % params)

    def next_after(self, after: datetime) -> datetime | None:
        """Return the first occurrence strictly after ``after``; None beyond 50 years."""
        after = max(as_utc(after), _EARLIEST)
        if after >= _LATEST:
            return None
        day = self.exclusions.day_of(after) - _DAY
        # Look at the previous and the next day too. If DST repeats the time around midnight, the
        # occurrences of two days are interleaved, so the first one after ``after`` may belong to
        # either.
        days = [self._occurrences_on(day + later * _DAY) for later in range(3)]
        near = [times[bisect_right(times, after)] for times in days if times and times[-1] > after]
        if near:
            return min(near)
        return next((self._occurrences_on(one)[0] for one in self._days(day + 2 * _DAY, 1)), None)

    def previous_before(self, before: datetime) -> datetime | None:
        """Return the last occurrence strictly before ``before``; None beyond 50 years."""
        before = min(as_utc(before), _LATEST)
        if before <= _EARLIEST:
            return None
        day = self.exclusions.day_of(before) + _DAY
        near = [
            at for back in range(3) for at in self._occurrences_on(day - back * _DAY) if at < before
        ]
        if near:
            return max(near)
        return next((self._occurrences_on(one)[-1] for one in self._days(day - 2 * _DAY, -1)), None)

    def _days(self, day: date, sign: int) -> Iterator[date]:
        """Yield the days with occurrences after ``day`` if ``sign`` is 1, or before it if -1."""
        return (found for found in self._candidates(day, sign) if self._occurrences_on(found))

    def _candidates(self, day: date, sign: int) -> Iterator[date]:
        """Yield the allowed days that may have occurrences, moving away from ``day``.

        ``sign`` is 1 to search forward and -1 to search backward.
        """
        last = min(max(day + sign * _SEARCH_LIMIT, _EARLIEST.date()), _LATEST.date())
        if self._shift == sign and not self.exclusions.allows(day):
            # The search starts on an excluded day, whose occurrences move in the direction of the
            # search. The loop below would not see them, so yield the allowed day that they move to.
            target = self._target(day)
            if target is not None:
                yield target
                day = target
        while (last - day).days * sign > 0:
            at = self._first_beyond(day, sign)
            if at is None:
                return
            found = self.exclusions.day_of(at)
            target = found if self.exclusions.allows(found) else self._target(found)
            if target is not None and (target - day).days * sign > 0:
                yield target
                day = target
            else:
                # The occurrence is dropped or moves to a day already visited. The same applies to
                # the rest of these consecutive excluded days, so jump over them.
                day = found + sign * self._excluded_beyond(found, sign) * _DAY

    @property
    def _shift(self) -> int:
        return {"skip": 0, "next": 1, "previous": -1}[self.action]

    def _target(self, day: date) -> date | None:
        """Return the day that the occurrences of an excluded day are moved to, or None."""
        distance = self._excluded_beyond(day, self._shift) + 1 if self._shift else 0
        return day + self._shift * distance * _DAY if 0 < distance <= MAX_SHIFT_DAYS else None

    def _excluded_beyond(self, day: date, sign: int) -> int:
        """Count the excluded days in a row after ``day`` if ``sign`` is 1, or before it if -1.

        The count stops at MAX_SHIFT_DAYS.
        """
        for count in range(MAX_SHIFT_DAYS):
            if self.exclusions.allows(day + sign * (count + 1) * _DAY):
                return count
        return MAX_SHIFT_DAYS

    def _first_beyond(self, day: date, sign: int) -> datetime | None:
        """Return the wrapped timetable's nearest occurrence on a local day other than ``day``.

        ``sign`` is 1 to search forward and -1 to search backward.
        """
        step = self.timetable.next_after if sign > 0 else self.timetable.previous_before
        before, after = self._around_midnight(day + _DAY if sign > 0 else day)
        at = step(before if sign > 0 else after)
        # If DST repeats the time around midnight, the first result can still belong to ``day``.
        # Step on until the local date is beyond it.
        while at is not None and (self.exclusions.day_of(at) - day).days * sign <= 0:
            at = step(at)
        return at

    def _occurrences_on(self, day: date) -> list[datetime]:
        """Return the sorted occurrences of a local day, including those moved to that day."""
        found = self._cache.get(day)
        if found is None:
            found = []
            if self.exclusions.allows(day):
                found = sorted({*self._base_occurrences(day, day), *self._moved(day)})
            if len(self._cache) >= _CACHED_DAYS:
                self._cache.clear()
            self._cache[day] = found
        return found

    def _moved(self, day: date) -> Iterator[datetime]:
        """Yield the occurrences that are moved to an allowed local day."""
        back = -self._shift
        if not back:
            return
        excluded_days = self._excluded_beyond(day, back)
        if not excluded_days:
            return
        first, last = sorted((day + back * _DAY, day + back * excluded_days * _DAY))
        times = {self._wall_time(at) for at in self._base_occurrences(first, last)}
        policy = _policy_of(self.timetable)
        for at in times:
            wall = datetime.combine(day, at.replace(microsecond=0)) - _NAIVE_EPOCH
            second = wall // timedelta(seconds=1)
            for found in zone_walk.wall_to_utc(self.exclusions.timezone, second, policy):
                yield EPOCH + timedelta(seconds=found, microseconds=at.microsecond)

    def _base_occurrences(self, first: date, last: date) -> list[datetime]:
        """Return the occurrences on the local days ``first`` to ``last``, ignoring holidays."""
        start, end = self._around_midnight(first)[0], self._around_midnight(last + _DAY)[1]
        return [
            at
            for at in self.timetable.between(start, end)
            if first <= self.exclusions.day_of(at) <= last
        ]

    def _wall_time(self, at: datetime) -> time:
        """Return an occurrence's local time, before any shift out of a DST gap."""
        for rule in parts(self.timetable):
            is_local = isinstance(rule, WallTimetable) and rule.timezone == self.exclusions.timezone
            change = clock_change(rule, at) if is_local else None
            if change is not None and change.kind == "gap":
                return change.wall.time()
        return at.astimezone(zone(self.exclusions.timezone)).time()

    def _around_midnight(self, day: date) -> tuple[datetime, datetime]:
        """Return the microsecond before the local day first begins, and when it last begins.

        A day begins twice if a DST change repeats midnight.
        """
        wall = (day - _NAIVE_EPOCH.date()).days * 86_400
        first, last = zone_walk.utc_bounds(self.exclusions.timezone, wall)
        return EPOCH + timedelta(seconds=first) - MICROSECOND, EPOCH + timedelta(seconds=last)


def _policy_of(timetable: Timetable) -> DstPolicy:
    for rule in parts(timetable):
        if isinstance(rule, WallTimetable):
            return rule.rule.policy
    return _SHIFT_FIRST
