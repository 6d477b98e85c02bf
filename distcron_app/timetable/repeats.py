"""Convert between cron expressions and the rules that a calendar's repeat dialog offers.

>>> Repeat(at=time(9), weekdays=(1, 2, 3, 4, 5)).text
'0 9 * * mon-fri'
>>> Repeat(at=time(9), until=time(17), step=15).text.splitlines()
['*/15 9-16 * * *', '0 17 * * *']
>>> read_repeat("30 2 1,L * *").days
(1, 0)
"""

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import time
from itertools import chain, groupby, islice

from distcron_app.errors import TimetableError
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import AND, FIELDS, cron_lines
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.text.outlines import Outline, even_step, outline
from distcron_app.timetable.text.phrases import MIN_RANGE_LENGTH, consecutive_ranges

# In ``Repeat.days``, this stands for the last day of the month. As ``Repeat.nth``, it stands for
# the last such weekday of the month.
LAST = 0
MAX_TIMES = MAX_CRON_LINES  # each time of day may need its own line
WEEK = (1, 2, 3, 4, 5, 6, 7)

_HOUR, _DAY = 60, 1440  # in minutes
_MONTH_NAMES, _WEEKDAY_NAMES = FIELDS[3].names, FIELDS[4].names
_LONGEST_MONTH = 31
# The maximum number of times of day that _periods() tries as the start of a repetition. Runs that
# really repeat from a start time to an end time have only one such start, so more are not worth
# trying.
_MAX_STARTS = 8

# A set of (days, minute of the day) pairs. ``days`` is a weekday number, or an Outline if the days
# are not simply weekly.
type _Runs = frozenset[tuple[Hashable, int]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Repeat:
    """A rule of the repeat dialog: run ``at`` a time of day, on certain days.

    The days must meet every condition that is set. ``weekdays`` count from Monday = 1; with
    ``nth``, only the nth such weekday of each month counts. ``days`` are days of the month, counted
    back from LAST if negative. ``nearest`` moves a single day to the nearest Monday to Friday.
    ``also_at`` holds more times on the same days.

    With ``until``, the run repeats every ``step`` minutes up to and including that time. Such a
    period has no condition but ``weekdays``, which are the days on which it starts.
    """

    at: time
    also_at: tuple[time, ...] = ()
    until: time | None = None
    step: int = 0
    weekdays: tuple[int, ...] = ()
    nth: int | None = None
    days: tuple[int, ...] = ()
    nearest: bool = False
    months: tuple[int, ...] = ()

    @property
    def text(self) -> str:
        """The equivalent cron expressions, one per line.

        With ``until``, there may be more lines than a schedule accepts.
        """
        hours_by_rest: dict[tuple[str, str], list[int]] = defaultdict(list)
        # Do not write the minutes of a list of fixed times with *. That would make the expression a
        # wildcard, to which the schedule's DST policy does not apply.
        spell = _list_text if self.until is None else _minute_text
        for hour, minutes in groupby(self._minutes(), key=lambda minute: minute // _HOUR):
            listed = spell([minute % _HOUR for minute in minutes])
            hours_by_rest[listed, self._date_text(days_later=hour // 24)].append(hour % 24)
        return "\n".join(
            f"{minutes} {_list_text(hours, size=24)} {dates}"
            for (minutes, dates), hours in hours_by_rest.items()
        )

    @property
    def length(self) -> int:
        """The minutes from ``at`` to ``until``, or 0 if ``until`` is not set."""
        return 0 if self.until is None else (_minute_of(self.until) - _minute_of(self.at)) % _DAY

    def _minutes(self) -> Sequence[int]:
        """Return the run times in minutes since midnight. Times on the next day exceed 1439."""
        if self.until is None:
            return sorted({*map(_minute_of, (self.at, *self.also_at))})
        first = _minute_of(self.at)
        return range(first, first + self.length + 1, self.step or 1)

    def _date_text(self, days_later: int) -> str:
        day = _list_text([day for day in self.days if day > LAST])
        if from_end := ",".join(f"L{day or ''}" for day in sorted(self.days) if day <= LAST):
            day = from_end if day == "*" else f"{day},{from_end}"
        weekday = self._weekday_text(days_later)
        if "*" not in (day, weekday):
            weekday = AND + weekday
        month = _list_text(self.months, size=12, name=lambda month: _MONTH_NAMES[month - 1])
        return f"{day}{'W' if self.nearest else ''} {month} {weekday}"

    def _weekday_text(self, days_later: int) -> str:
        if self.nth is None:
            weekdays = [(day - 1 + days_later) % 7 + 1 for day in self.weekdays]
            return _list_text(weekdays, size=7, name=_weekday_name)
        if self.nth == LAST:
            return ",".join(f"L{day % 7}" for day in self.weekdays)
        return ",".join(f"{_weekday_name(day)}#{self.nth}" for day in self.weekdays)


def read_repeat(text: str) -> Repeat | None:
    """Return the Repeat that has the same times as the cron expressions, or None."""
    runs = _runs(text)
    if not runs:
        return None
    minutes = sorted({minute for _days, minute in runs})
    listed = [_on_days(outline(cron_lines(text)[0]), minutes)] if len(minutes) <= MAX_TIMES else []
    periods = _periods(runs, minutes)
    # Any two times can also be read as a repetition from the first until the second, so prefer a
    # plain list of times for up to two.
    candidates = chain(listed, periods) if len(minutes) <= 2 else chain(periods, listed)
    return next((each for each in candidates if _runs(each.text) == runs), None)


def have_same_times(one: str, other: str) -> bool:
    """Return whether two valid cron texts name the same local times."""
    runs = _runs(one)
    return bool(runs) and runs == _runs(other)


def _runs(text: str) -> _Runs:
    """Return the runs of cron text in a form that is independent of its spelling.

    The result is empty if the text is invalid.
    """
    lines = cron_lines(text)
    try:
        return frozenset(
            (days, hour * _HOUR + minute)
            for line in (lines if len(lines) <= MAX_CRON_LINES else ())
            for days in _day_rules(outline(line))
            for hour in fields(line).hours
            for minute in fields(line).minutes
        )
    except TimetableError:
        return frozenset()


def _day_rules(found: Outline) -> Sequence[Hashable]:
    is_weekly = found.dates == "weekdays" and not (found.nth_weekdays or found.last_weekdays)
    if found.months or not (is_weekly or found.dates == "all"):
        return [dataclasses.replace(found, time=None)]  # type: ignore[arg-type]
    return found.weekdays if is_weekly else WEEK


def _on_days(found: Outline, minutes: list[int]) -> Repeat:
    """Build a Repeat that runs at ``minutes`` of the day, on the days of ``found``.

    The result may not be equivalent, so the caller must compare their runs.
    """
    at, *others = map(_time_of, minutes)
    repeat = Repeat(at=at, also_at=tuple(others), months=found.months)
    if found.dates == "all":
        return repeat
    if found.dates == "weekdays":
        nths = [*found.nth_weekdays, *((weekday, LAST) for weekday in found.last_weekdays)]
        weekdays = (nths[0][0],) if nths else found.weekdays
        return dataclasses.replace(repeat, weekdays=weekdays, nth=nths[0][1] if nths else None)
    nearest = tuple(LAST if day == _LONGEST_MONTH else day for day in found.nearest_weekdays)
    days = (*found.days, LAST) if found.last_day else found.days
    days += tuple(LAST - offset for offset in found.before_last)
    return dataclasses.replace(repeat, days=nearest or days, nearest=bool(nearest))


def _periods(runs: _Runs, minutes: list[int]) -> Iterator[Repeat]:
    """Yield the Repeats with ``until`` and ``step`` that might produce these runs."""
    week = sorted((day - 1) * _DAY + minute for day, minute in runs if isinstance(day, int))
    after_gaps = (
        now % _DAY
        for before, now, after in zip(week[-1:] + week, week, week[1:] + week[:1], strict=False)
        if (now - before) % (7 * _DAY) > (after - now) % (7 * _DAY)
    )
    for first in dict.fromkeys([*islice(after_gaps, _MAX_STARTS), minutes[0]]):
        offsets = sorted((minute - first) % _DAY for minute in minutes)
        if step := even_step(offsets):
            weekdays = tuple(day for day in WEEK if (day, first) in runs)
            last = _time_of(first + offsets[-1])
            yield Repeat(at=_time_of(first), until=last, step=step, weekdays=weekdays)


def _minute_text(minutes: Sequence[int]) -> str:
    step = even_step(minutes)
    if step > 1 and minutes[0] == 0 and minutes[-1] + step == _HOUR:
        return f"*/{step}"
    if step > 1 and len(minutes) > MIN_RANGE_LENGTH and minutes[-1] - minutes[0] < _HOUR - 1:
        return f"{minutes[0]}-{minutes[-1]}/{step}"
    return _list_text(minutes, size=_HOUR)


def _list_text(
    numbers: Iterable[int], size: int | None = None, name: Callable[[int], str] = str
) -> str:
    """Return the numbers as a cron list with ranges, or * if there are none or all ``size``."""
    ordered = sorted(set(numbers))
    if len(ordered) in (0, size):
        return "*"
    ranges = consecutive_ranges(ordered)
    return ",".join(name(a) if a == b else f"{name(a)}-{name(b)}" for a, b in ranges)


def _weekday_name(weekday: int) -> str:
    return _WEEKDAY_NAMES[weekday % 7]


def _minute_of(at: time) -> int:
    return at.hour * _HOUR + at.minute


def _time_of(minute: int) -> time:
    return time(*divmod(minute % _DAY, _HOUR))
