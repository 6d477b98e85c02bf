"""Localized phrases for lists, dates, times, numbers and intervals."""

import functools
from collections.abc import Callable, Iterable, Sequence
from datetime import date, datetime, timedelta, tzinfo
from itertools import groupby

from django.utils import formats
from django.utils.translation import get_language, ngettext, pgettext
from django.utils.translation import gettext as _

from distcron_app.text.language import MONTHS, WEEKDAYS, in_own_language

# The times that are implied if a start or an end is given as a date only.
DAY_START, DAY_END = "00:00:00", "23:59:59"
MAX_ITEMS = 5  # longer lists end in "and N more"
_UNITS = ("B", "KB", "MB", "GB", "TB")
MIN_RANGE_LENGTH = 3  # This many consecutive numbers, or more, are written as a range: "1 to 3".


def format_ranges(
    numbers: Sequence[int],
    name: Callable[[int], str],
    join: Callable[[Iterable[str]], str],
    *,
    more: Sequence[str] = (),
) -> str:
    """Format numbers as a list in words, with consecutive ones as a range such as "1 to 3".

    ``name`` formats a number, ``join`` joins the items, and ``more`` has extra items for the end.
    Beyond MAX_ITEMS items, the list ends in "and N more".
    """
    ranges = consecutive_ranges(numbers)
    kept = (
        ranges[: max(0, MAX_ITEMS - len(more))] if len(ranges) + len(more) > MAX_ITEMS else ranges
    )
    items = [_format_range(name, first, last) for first, last in kept] + list(more[:MAX_ITEMS])
    rest = sum(last - first + 1 for first, last in ranges[len(kept) :])
    rest += max(0, len(more) - MAX_ITEMS)
    if not rest:
        return join(items)
    params = {"items": ", ".join(items), "count": rest}
    return ngettext("%(items)s and %(count)d more", "%(items)s and %(count)d more", rest) % params


def consecutive_ranges(numbers: Iterable[int]) -> list[tuple[int, int]]:
    """Group consecutive numbers as (first, last). Short ranges stay separate numbers."""
    ranges: list[tuple[int, int]] = []
    for _offset, pairs in groupby(enumerate(numbers), key=lambda pair: pair[1] - pair[0]):
        run = [number for _index, number in pairs]
        ranges += [(run[0], run[-1])] if len(run) >= MIN_RANGE_LENGTH else [(n, n) for n in run]
    return ranges


def _format_range(name: Callable[[int], str], first: int, last: int) -> str:
    if first == last:
        return name(first)
    return _("%(first)s to %(last)s") % {"first": name(first), "last": name(last)}


def join_and(items: Iterable[str]) -> str:
    *before, last = items
    if not before:
        return last
    if len(before) == 1:
        return _("%(first)s and %(last)s") % {"first": before[0], "last": last}
    return _("%(items)s and %(last)s") % {"items": ", ".join(before), "last": last}


def join_or(items: Iterable[str]) -> str:
    *before, last = items
    if not before:
        return last
    if len(before) == 1:
        return _("%(first)s or %(last)s") % {"first": before[0], "last": last}
    return _("%(items)s or %(last)s") % {"items": ", ".join(before), "last": last}


def ordinal(day: int) -> str:
    if day % 10 == 1 and day != 11:
        message = pgettext("day of the month", "%(day)dst")
    elif day % 10 == 2 and day != 12:
        message = pgettext("day of the month", "%(day)dnd")
    elif day % 10 == 3 and day != 13:
        message = pgettext("day of the month", "%(day)drd")
    else:
        message = pgettext("day of the month", "%(day)dth")
    return message % {"day": day}


def weekday_name(weekday: int) -> str:
    return str(WEEKDAYS[weekday - 1])


def cache_per_language[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Cache a pure function of hashable arguments separately for each language."""

    @functools.lru_cache(4096)
    def cached(_language: str | None, *args: P.args, **kwargs: P.kwargs) -> T:
        return function(*args, **kwargs)

    @functools.wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        return cached(get_language(), *args, **kwargs)  # type: ignore[arg-type]

    return wrapper


@cache_per_language
@in_own_language()
def format_day(day: date, date_format: str) -> str:
    """Format a date with a Django format string such as ``j M``."""
    return formats.date_format(day, date_format)


def group_digits(number: int) -> str:
    """Add thousands separators: ``1,003``, or ``1.003`` in Indonesian."""
    if 0 <= number < 1000:
        return str(number)
    return formats.number_format(number, use_l10n=True, force_grouping=True)


def data_size(count: float) -> str:
    """Format a byte count: ``812 B``, ``1.0 KB``, ``12.4 MB``."""
    power = 0
    while count >= 1000 and power < len(_UNITS) - 1:
        count, power = count / 1024, power + 1
    return f"{formats.number_format(round(count, 1), min(power, 1))} {_UNITS[power]}"


def nth_weekday(nth: int, weekday: int) -> str:
    messages = (
        _("last %(weekday)s"),
        _("first %(weekday)s"),
        _("second %(weekday)s"),
        _("third %(weekday)s"),
        _("fourth %(weekday)s"),
        _("fifth %(weekday)s"),
    )
    return messages[nth] % {"weekday": weekday_name(weekday)}


def clock_time(minute: int) -> str:
    """Format a minute of the day as "09:30".

    The format is the same in every language, to match timestamps, charts and time inputs.
    """
    return f"{minute // 60:02d}:{minute % 60:02d}"


def exact_time(at: datetime) -> str:
    return f"{at:%H:%M:%S}" if at.second else f"{at:%H:%M}"


def long_date(day: datetime) -> str:
    params = {"day": day.day, "month": MONTHS[day.month], "year": day.year}
    return pgettext("date", "%(day)d %(month)s %(year)d") % params


def describe_interval(seconds: int) -> str:
    """Describe an interval, such as "Every 5 minutes", in the largest unit that divides it."""
    if seconds % 86_400 == 0:
        one, count = _("Every day"), seconds // 86_400
        many = ngettext("Every %(count)d day", "Every %(count)d days", count)
    elif seconds % 3600 == 0:
        one, count = _("Every hour"), seconds // 3600
        many = ngettext("Every %(count)d hour", "Every %(count)d hours", count)
    elif seconds % 60 == 0:
        one, count = _("Every minute"), seconds // 60
        many = ngettext("Every %(count)d minute", "Every %(count)d minutes", count)
    else:
        one, count = _("Every second"), seconds
        many = ngettext("Every %(count)d second", "Every %(count)d seconds", count)
    return one if count == 1 else many % {"count": count}


def month_name(month: int) -> str:
    """Return the name of a month, 1 to 12."""
    return str(MONTHS[month])


def describe_zone(timezone: tzinfo, now: datetime) -> str:
    """Return the abbreviation, the offset and the time of a zone: "WIB, UTC+7, now 14:03"."""
    local = now.astimezone(timezone)
    minutes = (local.utcoffset() or timedelta()) // timedelta(minutes=1)
    hours, rest = divmod(abs(minutes), 60)
    offset = "UTC" if not minutes else f"UTC{'+' if minutes > 0 else '−'}{hours}"
    name = local.tzname() or ""
    params = {
        "offset": f"{offset}:{rest:02d}" if rest else offset,
        "time": clock_time(local.hour * 60 + local.minute),
    }
    # A zone without an abbreviation has its offset as its name, such as "+03". Leave that out.
    if name.isalpha() and name != offset:
        return _("%(name)s, %(offset)s, now %(time)s") % (params | {"name": name})
    return _("%(offset)s, now %(time)s") % params
