"""Human-readable descriptions of timetables, warnings about them, and suggested fixes.

``outline()`` derives a structure from the same values that scheduling uses, and ``describe()``
renders it in distcron's own language. A test compares outlines with their expressions, so that a
description cannot differ from the actual times.
"""

import contextlib
from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import datetime

from django.utils.translation import gettext as _
from django.utils.translation import ngettext, pgettext

from distcron_app.text.language import in_own_language
from distcron_app.timetable import zones as time_zones
from distcron_app.timetable.calendars import Excluding
from distcron_app.timetable.fields import fields
from distcron_app.timetable.kinds import (
    CalendarInterval,
    Cron,
    Interval,
    Never,
    Once,
    Timetable,
    Union,
    WallTimetable,
)
from distcron_app.timetable.text.outlines import (
    Grid,
    Outline,
    Steps,
    Times,
    even_step,
    joined_outline,
    outline,
)
from distcron_app.timetable.text.phrases import (
    DAY_END,
    MAX_ITEMS,
    MIN_RANGE_LENGTH,
    clock_time,
    describe_interval,
    exact_time,
    format_ranges,
    join_and,
    join_or,
    long_date,
    month_name,
    nth_weekday,
    ordinal,
    weekday_name,
)

_SHORTEST_MONTH, _LONGEST_MONTH = 28, 31


@in_own_language()
def describe(timetable: Timetable, *, timezone: str = "UTC") -> str:
    """Return a short description without a final period.

    A one-off time is shown in ``timezone``. Wall-clock rules use their own zone, without naming it.
    """
    if isinstance(timetable, Cron):
        return _with_dst_policy(_cron_sentence(outline(timetable.expression)), timetable)
    if isinstance(timetable, CalendarInterval):
        return _with_dst_policy(_calendar_sentence(timetable), timetable)
    if isinstance(timetable, Interval):
        return describe_interval(timetable.seconds)
    if isinstance(timetable, Once):
        return _once_sentence(timetable, timezone)
    if isinstance(timetable, Never):
        return _("Manually or after another schedule")
    if isinstance(timetable, Union):
        return _union_sentence(timetable)
    if isinstance(timetable, Excluding):
        return _excluding_sentence(timetable, timezone)
    raise TypeError(f"Timetable {timetable!r}: unsupported type.")


def with_end(rule: str, ends_at: datetime | None, max_runs: int | None, timezone: str) -> str:
    """Append the end date and the run limit to a description."""
    if isinstance(ends_at, datetime):  # an unsaved schedule may hold text
        # An end date near datetime.max can overflow in the schedule's time zone. Such a date stands
        # for "no end", so the description omits it.
        with contextlib.suppress(OverflowError):
            at = ends_at.astimezone(time_zones.zone(timezone)) if ends_at.tzinfo else ends_at
            params = {"rule": rule, "date": long_date(at), "time": exact_time(at)}
            if params["time"] == DAY_END:
                rule = _("%(rule)s, until %(date)s") % params
            else:
                rule = _("%(rule)s, until %(time)s on %(date)s") % params
    if not isinstance(max_runs, int):
        return rule
    message = ngettext(
        "%(rule)s, at most %(count)d run", "%(rule)s, at most %(count)d runs", max_runs
    )
    return message % {"rule": rule, "count": max_runs}


def _with_dst_policy(sentence: str, timetable: WallTimetable) -> str:
    """Append the DST policy unless it is the default."""
    policy = timetable.rule.policy
    if isinstance(timetable, Cron) and fields(timetable.expression).wildcard:
        return sentence
    params = {"rule": sentence}
    if policy.second_pass:
        if policy.first_pass:
            sentence = _("%(rule)s, twice if DST repeats the time") % params
        else:
            sentence = _("%(rule)s, the second time if DST repeats it") % params
    if not policy.shifts:
        sentence = _("%(rule)s, unless DST skips the time") % {"rule": sentence}
    return sentence


def _calendar_sentence(timetable: CalendarInterval) -> str:
    start = timetable.start
    params = {
        "rhythm": _calendar_frequency(timetable),
        "time": clock_time(start.hour * 60 + start.minute),
        "weekday": weekday_name(start.isoweekday()),
        "day": ordinal(start.day),
        "start": long_date(start),
    }
    if timetable.unit == "weeks":
        return _("%(rhythm)s on %(weekday)s at %(time)s from %(start)s") % params
    if timetable.unit == "days":
        return _("%(rhythm)s at %(time)s from %(start)s") % params
    if start.day <= _SHORTEST_MONTH:
        return _("%(rhythm)s on the %(day)s at %(time)s from %(start)s") % params
    message = _("%(rhythm)s on the %(day)s or else the last day at %(time)s from %(start)s")
    return message % params


def _calendar_frequency(timetable: CalendarInterval) -> str:
    count = timetable.every
    if timetable.unit == "days":
        return describe_interval(count * 86_400)
    if timetable.unit == "weeks":
        one, many = (
            _("Every week"),
            ngettext("Every %(count)d week", "Every %(count)d weeks", count),
        )
    else:
        one = _("Every month")
        many = ngettext("Every %(count)d month", "Every %(count)d months", count)
    return one if count == 1 else many % {"count": count}


def _union_sentence(timetable: Union) -> str:
    if joined := _joined(timetable):
        return _with_dst_policy(_cron_sentence(joined[0]), joined[1])
    return pgettext("between the rules of one timetable", "; ").join(map(describe, timetable.rules))


def _joined(timetable: Timetable) -> tuple[Outline, Cron] | None:
    """Merge cron rules that differ only in their times into one outline, or return None.

    The outline is returned with one of the rules, which supplies the time zone and DST policy.
    """
    if isinstance(timetable, Cron):
        return outline(timetable.expression), timetable
    if not isinstance(timetable, Union) or not timetable.rules:
        return None
    joined = joined_outline([rule.expression for rule in timetable.rules])
    fixed = min(timetable.rules, key=lambda rule: fields(rule.expression).wildcard)
    return None if joined is None else (joined, fixed)


def _working_day_sentence(timetable: Excluding) -> str:
    """Describe a timetable as "first working day" or "last working day", or return "".

    That applies if a calendar moves the 1st of the month forward, or the last day of the month
    back.
    """
    joined, exclusions = _joined(timetable.timetable), timetable.exclusions
    if joined is None or not exclusions.weekdays or joined[1].timezone != exclusions.timezone:
        return ""
    summary, rule = joined
    days = {
        ((1,), False, "next"): _("first working day"),
        ((), True, "previous"): _("last working day"),
    }.get((summary.days, summary.last_day, timetable.action))
    if days is None or summary.dates != "days" or summary.before_last:
        return ""
    params = {"time": _time_words(summary.time), "days": days}
    return _with_dst_policy(_day_sentence(replace(summary, last_day=True), params), rule)


def _excluding_sentence(timetable: Excluding, timezone: str) -> str:
    if working_day := _working_day_sentence(timetable):
        return working_day
    params = {"rule": describe(timetable.timetable, timezone=timezone)}
    if timetable.action == "next":
        return _("%(rule)s, on excluded days moved to the next allowed day") % params
    if timetable.action == "previous":
        return _("%(rule)s, on excluded days moved to the previous allowed day") % params
    return _("%(rule)s, not on excluded days") % params


def _cron_sentence(summary: Outline) -> str:
    sentence = _with_days(summary, _time_words(summary.time))
    if summary.months and summary.dates != "days":
        params = {"rule": sentence, "months": _month_words(summary.months)}
        return _("%(rule)s, in %(months)s") % params
    return sentence


def _with_days(summary: Outline, time: str) -> str:
    """Add the days on which a rule runs to ``time``, the phrase for its times of day.

    The months are added too if the rule selects only days of the month.
    """
    params = {"time": time, "days": "", "weekdays": "", "months": ""}
    if summary.dates == "all":
        is_obvious = not isinstance(summary.time, Times)
        return time if is_obvious else _("%(time)s every day") % params
    if summary.dates == "weekdays":
        return _weekday_sentence(summary, params)
    params["days"] = _day_words(summary, join_and)
    if summary.dates == "days":
        if len(summary.before_last) == 1 and not (summary.days or summary.last_day):
            return _before_last_sentence(summary, time)
        return _day_sentence(summary, params)
    params["weekdays"] = _weekday_words(summary, join_or)
    if summary.dates == "both":
        message = _("%(time)s on the %(days)s, only if that is %(weekdays)s")
    elif summary.weekdays:
        message = _("%(time)s on the %(days)s or any %(weekdays)s")
    else:
        message = _("%(time)s on the %(days)s or the %(weekdays)s")
    return message % params


def _weekday_sentence(summary: Outline, params: dict[str, str]) -> str:
    params["weekdays"] = _weekday_words(summary, join_and)
    if not summary.weekdays:
        message = _("%(time)s on the %(weekdays)s of the month")
    elif len(summary.weekdays) > 1:
        message = _("%(time)s, %(weekdays)s")
    elif isinstance(summary.time, Times):
        message = _("%(time)s every %(weekdays)s")
    else:
        message = _("%(time)s on %(weekdays)s")
    return message % params


def _day_sentence(summary: Outline, params: dict[str, str]) -> str:
    if summary.months:
        params["months"] = _month_words(summary.months)
        return _("%(time)s on the %(days)s of %(months)s") % params
    if summary.last_day or summary.before_last or {1, _LONGEST_MONTH} & {*summary.nearest_weekdays}:
        return _("%(time)s on the %(days)s of the month") % params
    return _("%(time)s on the %(days)s") % params


def _before_last_sentence(summary: Outline, time: str) -> str:
    (count,) = summary.before_last
    message = ngettext(
        "%(time)s, %(count)d day before the last day of %(months)s",
        "%(time)s, %(count)d days before the last day of %(months)s",
        count,
    )
    months = (
        _month_words(summary.months) if summary.months else pgettext("last day of", "the month")
    )
    return message % {"time": time, "count": count, "months": months}


def _time_words(time: Times | Steps | Grid) -> str:
    if isinstance(time, Times):
        return _("At %(times)s") % {"times": join_and(map(clock_time, time.minutes))}
    if isinstance(time, Grid):
        return _grid_words(time)
    every = describe_interval(time.step * 60)
    if time.is_whole_day:
        return every
    params = {"rhythm": every, "first": clock_time(time.first), "last": clock_time(time.last)}
    return _("%(rhythm)s from %(first)s to %(last)s") % params


def _grid_words(grid: Grid) -> str:
    step = even_step(grid.minutes)
    if step and grid.minutes[0] == 0 and grid.minutes[-1] + step == 60:
        minutes = describe_interval(step * 60)
    else:
        numbers = format_ranges(grid.minutes, str, join_and)
        minutes = _("At minute %(minutes)s") % {"minutes": numbers}
    return _grid_sentence(minutes, grid.hours)


def _grid_sentence(minutes: str, hours: tuple[int, ...]) -> str:
    step = even_step(hours)
    params = {"minutes": minutes, "first": f"{hours[0]:02d}", "last": f"{hours[-1]:02d}"}
    if len(hours) == 24:
        return _("%(minutes)s of every hour") % params
    if step == 1 and len(hours) >= MIN_RANGE_LENGTH:
        return _("%(minutes)s of every hour from %(first)s to %(last)s") % params
    if step and len(hours) > MAX_ITEMS:
        message = _("%(minutes)s, every %(step)d hours from %(first)s to %(last)s")
        return message % (params | {"step": step})
    params["hours"] = format_ranges(hours, "{:02d}".format, join_and)
    return (
        ngettext("%(minutes)s in hour %(hours)s", "%(minutes)s in hours %(hours)s", len(hours))
        % params
    )


def _day_words(summary: Outline, join: Callable[[Iterable[str]], str]) -> str:
    last = [_("%s day before the last day") % ordinal(days) for days in summary.before_last]
    last += [pgettext("day of the month", "last day")] if summary.last_day else []
    named = {1: _("first weekday"), _LONGEST_MONTH: _("last weekday")}
    last += [
        named.get(day) or _("weekday nearest the %s") % ordinal(day)
        for day in summary.nearest_weekdays
    ]
    words = format_ranges(summary.days, ordinal, join, more=last)
    # Translators: %s lists days of the month, such as "1st and 15th". Add a noun such as "date" if
    # your language needs one. A list of only named days, such as "last day", does not use this.
    return pgettext("numbered days of the month", "%s") % words if summary.days else words


def _weekday_words(summary: Outline, join: Callable[[Iterable[str]], str]) -> str:
    special = [nth_weekday(nth, weekday) for weekday, nth in summary.nth_weekdays]
    special += [nth_weekday(0, weekday) for weekday in summary.last_weekdays]
    return format_ranges(summary.weekdays, weekday_name, join, more=special)


def _month_words(months: tuple[int, ...]) -> str:
    return format_ranges(months, month_name, join_and)


def _once_sentence(once: Once, zone: str) -> str:
    at = once.at.astimezone(time_zones.zone(zone))
    params = {"time": exact_time(at), "date": long_date(at), "zone": zone}
    return _("Once at %(time)s on %(date)s (%(zone)s)") % params
