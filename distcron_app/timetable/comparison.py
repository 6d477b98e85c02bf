"""Compare timetables by their occurrences, whatever their kind, spelling or time zone."""

from __future__ import annotations

import functools
from datetime import datetime

from distcron_app.timetable.kinds import Once, Timetable, epoch_seconds, mark_seconds, parts

_DAY = 86_400
# A year contains every month, and both changes of daylight saving time.
_COMPARED_DAYS = 366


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
    ones, others, start = list(parts(one)), list(parts(other)), epoch_seconds(first)
    return all(
        mark_seconds(ones, day, day + _DAY) == mark_seconds(others, day, day + _DAY)
        for day in range(start, start + _COMPARED_DAYS * _DAY, _DAY)
    )
