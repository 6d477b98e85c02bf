"""Summarize a cron expression as a language-independent, testable structure."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from distcron_app.timetable.fields import fields
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.text.phrases import MAX_ITEMS

_DAY_MINUTES = 1440


@dataclass(frozen=True, slots=True, kw_only=True)
class Times:
    """A few times of day, in minutes since midnight."""

    minutes: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Steps:
    """Every ``step`` minutes from the minute of day ``first`` to ``last``, both included."""

    step: int
    first: int
    last: int

    @property
    def is_whole_day(self) -> bool:
        """Whether the steps start at midnight and divide the day evenly."""
        return self.first == 0 and self.last + self.step == _DAY_MINUTES


@dataclass(frozen=True, slots=True, kw_only=True)
class Grid:
    """Times of day that combine each of ``minutes`` with each of ``hours``."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outline:
    """The summary of a cron expression. Weekdays count from Monday = 1 to Sunday = 7.

    ``dates`` says which day fields apply: "all" (every day), "days", "weekdays", "either" (OR) or
    "both" (AND). Empty ``months`` means every month.
    """

    time: Times | Steps | Grid
    dates: str
    days: tuple[int, ...]
    last_day: bool
    weekdays: tuple[int, ...]
    nth_weekdays: tuple[tuple[int, int], ...]
    last_weekdays: tuple[int, ...]
    months: tuple[int, ...]
    nearest_weekdays: tuple[int, ...] = ()
    before_last: tuple[int, ...] = ()


def outline(expression: str) -> Outline:
    """Summarize a cron expression. Raise TimetableError if it is invalid."""
    parsed = fields(expression)
    any_day, any_weekday = len(parsed.days) == 31, len(parsed.weekdays) == 7
    if parsed.day_or:
        dates = "all" if any_day or any_weekday else "either"
    elif any_day or any_weekday:
        dates = "all" if any_day and any_weekday else "weekdays" if any_day else "days"
    else:
        dates = "both"
    return Outline(
        time=_time(sorted(parsed.minutes), sorted(parsed.hours)),
        dates=dates,
        days=tuple(sorted(parsed.days)),
        last_day=parsed.last_day,
        weekdays=tuple(sorted(map(_from_monday, parsed.weekdays))),
        nth_weekdays=tuple(sorted((_from_monday(day), nth) for day, nth in parsed.nth_weekdays)),
        last_weekdays=tuple(sorted(map(_from_monday, parsed.last_weekdays))),
        months=tuple(sorted(parsed.months)) if len(parsed.months) < 12 else (),
        nearest_weekdays=tuple(sorted(parsed.nearest_weekdays)),
        before_last=tuple(sorted(parsed.before_last, reverse=True)),
    )


def joined_outline(expressions: Sequence[str]) -> Outline | None:
    """Return one outline for several expressions, or None if they cannot be merged.

    They must have the same days, and their combined times must be few or evenly spaced.
    """
    parsed = [fields(expression) for expression in expressions]
    times = sorted({h * 60 + m for each in parsed for h in each.hours for m in each.minutes})
    step = even_step(times)
    time: Times | Steps = Times(minutes=tuple(times))
    if len(times) > MAX_ITEMS and step:
        time = Steps(step=step, first=times[0], last=times[-1])
    elif len(times) > MAX_CRON_LINES:
        return None
    first, *others = {replace(outline(expression), time=time) for expression in expressions}
    return None if others else first


def _from_monday(weekday: int) -> int:
    return weekday or 7


def _time(minutes: Sequence[int], hours: Sequence[int]) -> Times | Steps | Grid:
    times = [hour * 60 + minute for hour in hours for minute in minutes]
    if len(times) <= MAX_ITEMS:
        return Times(minutes=tuple(times))
    step = even_step(times)
    # "At minute 15 of every hour" is clearer than "every hour from 00:15 to 23:15".
    is_few_of_every_hour = len(hours) == 24 and len(minutes) <= MAX_ITEMS and minutes[0] > 0
    if step and not is_few_of_every_hour:
        return Steps(step=step, first=times[0], last=times[-1])
    return Grid(minutes=tuple(minutes), hours=tuple(hours))


def even_step(numbers: Sequence[int]) -> int:
    """Return the step if the numbers are evenly spaced, otherwise 0."""
    steps = {later - earlier for earlier, later in pairwise(numbers)}
    return steps.pop() if len(steps) == 1 else 0
