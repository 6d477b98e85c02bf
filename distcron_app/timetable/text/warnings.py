"""Warnings about a timetable or one of its occurrences, and fixes for them, translated.

Each has a code, so that callers need not match text. Statistics from the database are passed in.
"""

import calendar
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.timetable import grammar as cron_grammar
from distcron_app.timetable import kinds, zones
from distcron_app.timetable.calendars import Excluding
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import canonical, cron_lines
from distcron_app.timetable.kinds import CalendarInterval, Cron, Interval, Never, Timetable
from distcron_app.timetable.rules import ClockChange, clock_change
from distcron_app.timetable.text.outlines import outline
from distcron_app.timetable.text.phrases import (
    clock_time,
    describe_interval,
    format_ranges,
    join_or,
    long_date,
    ordinal,
    weekday_name,
)

RARE = timedelta(days=400)
HERD = 20  # warn if this many other schedules start in the same second

_SHORTEST_MONTH = 28
_FIFTH = 5
_DAY = 86_400
_FAR_FUTURE = datetime(9999, 1, 1, tzinfo=UTC)  # leaves room for any UTC offset
# The number of upcoming periods that are compared with the job's duration to warn of overlap.
_SAMPLE_SIZE = 10
# The number of values in the minute, hour, month and weekday fields, by field index.
_CYCLES = {0: 60, 1: 24, 3: 12, 4: 7}
# The start jitter to suggest if many schedules start in the same second (a "herd").
_SPREAD_SECONDS = 60
_LONGEST_DAY = "31"


@dataclass(frozen=True, slots=True, kw_only=True)
class TimetableWarning:
    """A translated ``text`` with a ``code`` that names its kind."""

    code: str
    text: str


def timetable_warnings(
    timetable: Timetable,
    at: datetime | None = None,
    *,
    after: datetime | None = None,
    herd: int = 0,
    p95: timedelta | None = None,
    timezone: str = "UTC",
) -> list[TimetableWarning]:
    """Return the warnings for the occurrence ``at``, or for the whole timetable if it is None.

    An occurrence can have the codes "gap", "fold" and "moved". A timetable can have "either",
    "both", "uneven" and "missing_days". With ``after``, the time from which to look ahead, it can
    also have "never", "rare", "drift", and "overlap" if the job's ``p95`` duration exceeds an
    upcoming period. ``herd`` is the number of other schedules that start in the same second.
    ``timezone`` is the schedule's time zone, in which an interval is checked for DST drift.
    """
    warnings = (
        _check_timetable(timetable, after, p95) if at is None else _check_occurrence(timetable, at)
    )
    text = drift_warning(timetable, timezone, after) if after and at is None else ""
    drift = [TimetableWarning(code="drift", text=text)] if text else []
    return [*dict.fromkeys(warnings), *drift, *_check_herd(herd)]


def drift_warning(timetable: Timetable, timezone: str, after: datetime) -> str:
    """Warn if DST will change the local time of an interval of whole days, or return "".

    The runs of the year that follows ``after`` are checked.
    """
    rule = _without_calendar(timetable)
    if not isinstance(rule, Interval) or rule.seconds % _DAY:
        return ""
    zone = zones.zone(timezone)
    times = rule.between(after, _FAR_FUTURE, limit=366 * _DAY // rule.seconds + 2)
    for old, new in pairwise(at.astimezone(zone) for at in times):
        if old.time() != new.time():
            message = _(
                "This interval counts elapsed time, so DST in %(zone)s moves its runs from %(old)s "
                "to %(new)s on %(date)s. To keep the time of day, repeat it by days or weeks "
                "instead (kind=calendar)."
            )
            clocks = {"old": f"{old:%H:%M}", "new": f"{new:%H:%M}"}
            return message % {"zone": timezone, "date": long_date(new), **clocks}
    return ""


def dst_warning(timetable: Timetable, at: datetime) -> str:
    """Describe how a DST change affects the occurrence ``at``, or return ""."""
    return next((warning.text for warning in _check_dst(timetable, at)), "")


def spelling_warnings(text: str) -> list[TimetableWarning]:
    """Return the warnings that depend on how valid cron text was typed.

    An example is a step that is larger than its range, which normalizing removes.
    """
    return [warning for line in cron_lines(text) for warning in _check_spelling(line)]


def cron_warnings(text: str) -> list[str]:
    """Return every warning about valid cron text as typed, which has one expression per line."""
    general = [warning for line in cron_lines(text) for warning in _check_cron(line)]
    return list(dict.fromkeys(warning.text for warning in [*spelling_warnings(text), *general]))


def _without_calendar(timetable: Timetable) -> Timetable:
    return timetable.timetable if isinstance(timetable, Excluding) else timetable


def _check_spelling(expression: str) -> Iterator[TimetableWarning]:
    columns = cron_grammar.typed_terms(expression)
    message = _(
        "%(field)s %(term)s matches only %(value)d, because the step is larger than the range. "
        "Choose an interval for a longer period."
    )
    for field, column in zip(cron_grammar.FIELDS, columns, strict=True):
        for term in column:
            if term.oversized:
                value = term.number or field.first
                params = {"field": field.label, "term": term.oversized, "value": value}
                yield TimetableWarning(code="oversized_step", text=message % params)
    if "?" in expression and any(term.text[0].isdigit() for term in columns[4]):
        text = _("Weekday 1 is Monday here, but Sunday in Quartz and AWS. Use names to be sure.")
        yield TimetableWarning(code="weekday_numbers", text=text)


def _check_occurrence(timetable: Timetable, at: datetime) -> Iterator[TimetableWarning]:
    yield from _check_dst(timetable, at)
    if not isinstance(timetable, Excluding) or timetable.timetable.matches(at):
        return
    if timetable.matches(at):
        yield TimetableWarning(code="moved", text=_("Moved here from an excluded day."))


def _check_dst(timetable: Timetable, at: datetime) -> Iterator[TimetableWarning]:
    for rule in kinds.parts(_without_calendar(timetable)):
        change = clock_change(rule, at)
        if change is not None and isinstance(rule, (Cron, CalendarInterval)):
            local = at.astimezone(zones.zone(rule.timezone))
            params = {
                "wall": clock_time(change.wall.hour * 60 + change.wall.minute),
                "date": long_date(change.wall),
                "zone": rule.timezone,
                "time": clock_time(local.hour * 60 + local.minute),
            }
            yield TimetableWarning(code=change.kind, text=_change_message(change) % params)
            return


def _change_message(change: ClockChange) -> str:
    if change.kind == "gap":
        return _("%(wall)s does not exist on %(date)s in %(zone)s (DST): runs at %(time)s instead.")
    if change.fold == "first":
        return _("%(wall)s happens twice on %(date)s in %(zone)s (DST): runs only the first time.")
    return _("%(wall)s happens twice on %(date)s in %(zone)s (DST): runs only the second time.")


def _check_timetable(
    timetable: Timetable, after: datetime | None, p95: timedelta | None
) -> Iterator[TimetableWarning]:
    inner = _without_calendar(timetable)
    for rule in kinds.parts(inner):
        if isinstance(rule, Cron):
            yield from _check_cron(rule.expression)
        elif isinstance(rule, CalendarInterval) and rule.unit == "months":
            yield from _check_short_months(rule)
    if after is not None and not isinstance(inner, Never):
        yield from _check_next_run(timetable, after)
        yield from _check_overlap(timetable, after, p95)


def _check_cron(expression: str) -> Iterator[TimetableWarning]:
    if outline(expression).dates == "either":
        text = _(
            "Runs on dates that match either the day or the weekday. To require both, put & "
            "before the weekday, as in &sat. For the first Saturday of a month, use sat#1 with "
            "* as the day."
        )
        yield TimetableWarning(code="either", text=text)
    columns = cron_grammar.terms(canonical(expression))
    if outline(expression).dates == "both" and cron_grammar.AND not in expression:
        text = _("Runs only on dates that match both the day and the weekday.")
        yield TimetableWarning(code="both", text=text)
    for index, column in enumerate(columns):
        for term in column:
            yield from _check_step(index, term.text)
    yield from _check_missing_days(expression)
    if any(term.nth == _FIFTH for term in columns[4]):
        text = _("Months in which this weekday occurs only four times are skipped.")
        yield TimetableWarning(code="missing_days", text=text)


def _check_step(index: int, term: str) -> Iterator[TimetableWarning]:
    """Warn about a step that does not divide its field evenly."""
    start, _slash, step = term.partition("/")
    field = cron_grammar.FIELDS[index]
    is_whole_field = start in ("*", f"{field.first}-{field.top}")
    if not is_whole_field or not step or int(step) in (1, field.top - field.first + 1):
        return
    params = {"field": field.label, "term": term, "step": int(step)}
    if index not in _CYCLES:
        message = _("%(field)s %(term)s starts over every month, so its last step is shorter.")
        yield TimetableWarning(code="uneven", text=message % params)
        return
    cycle = _CYCLES[index]
    if cycle % int(step):
        params["last"] = cycle - (cycle - 1) // int(step) * int(step)
        message = _("%(field)s %(term)s starts over: its last step is %(last)d, not %(step)d.")
        yield TimetableWarning(code="uneven", text=message % params)


def _check_missing_days(expression: str) -> Iterator[TimetableWarning]:
    """Warn about explicit days that some of the selected months do not have."""
    column = cron_grammar.terms(canonical(expression))[2]
    months = fields(expression).months
    days = sorted(
        {
            term.number
            for term in column
            if term.numeric.isdigit() and any(term.number > _min_days(month) for month in months)
        }
    )
    if days:
        message = _("Months without a %(days)s are skipped. Use L for the last day of the month.")
        params = {"days": format_ranges(days, ordinal, join_or)}
        yield TimetableWarning(code="missing_days", text=message % params)
    offset = max(term.before_last for term in column)
    if offset >= min(map(_min_days, months)):
        text = _("Months with %d days or fewer are skipped.") % offset
        yield TimetableWarning(code="missing_days", text=text)


def _min_days(month: int) -> int:
    return calendar.monthrange(2001, month)[1]


def _check_short_months(rule: CalendarInterval) -> Iterator[TimetableWarning]:
    if rule.start.day > _SHORTEST_MONTH:
        message = _("Runs on the last day in months without a %(day)s.")
        params = {"day": ordinal(rule.start.day)}
        yield TimetableWarning(code="missing_days", text=message % params)


def _check_next_run(timetable: Timetable, after: datetime) -> Iterator[TimetableWarning]:
    next_run = timetable.next_after(after)
    if next_run is None:
        yield TimetableWarning(code="never", text=_("Never runs again."))
    elif next_run - after > RARE:
        message = _("Runs rarely: next on %(date)s.")
        yield TimetableWarning(
            code="rare", text=message % {"date": long_date(_local(timetable, next_run))}
        )


def _local(timetable: Timetable, at: datetime) -> datetime:
    """Convert to the timetable's time zone."""
    for rule in kinds.parts(_without_calendar(timetable)):
        if isinstance(rule, (Cron, CalendarInterval)):
            return at.astimezone(zones.zone(rule.timezone))
    return at


def _check_overlap(
    timetable: Timetable, after: datetime, p95: timedelta | None
) -> Iterator[TimetableWarning]:
    if p95 is None:
        return
    starts = timetable.between(after, _FAR_FUTURE, limit=_SAMPLE_SIZE + 1)
    periods = [later - earlier for earlier, later in pairwise(starts)]
    if periods and min(periods) < p95:
        message = _("Runs take up to %(taken)d s, but the next one starts after %(period)d s.")
        params = {"taken": p95.total_seconds(), "period": min(periods).total_seconds()}
        yield TimetableWarning(code="overlap", text=message % params)


def _check_herd(others: int) -> Iterator[TimetableWarning]:
    if others >= HERD:
        message = ngettext(
            "%(count)d other schedule starts at the same second.",
            "%(count)d other schedules start at the same second.",
            others,
        )
        yield TimetableWarning(code="herd", text=message % {"count": others})


@dataclass(frozen=True, slots=True, kw_only=True)
class SuggestedFix:
    """A button label and the form values that it sets."""

    label: str
    values: Mapping[str, str]


def suggest_fix(code: str, timetable: Timetable) -> SuggestedFix | None:
    """Return the fix for a warning code, or None if there is no obvious one.

    Changes to the expression are suggested only if the schedule has a single cron expression.
    """
    if code == "herd":
        label = _("Add %(seconds)d s of start jitter") % {"seconds": _SPREAD_SECONDS}
        return SuggestedFix(label=label, values={"spread_seconds": str(_SPREAD_SECONDS)})
    if not isinstance(timetable, Cron):
        return None
    columns = canonical(timetable.expression).split(" ")
    if code == "either":
        weekdays = f"{cron_grammar.AND}{columns[4]}"
        return _cron_fix(_("Require both to match"), [*columns[:4], weekdays])
    if code == "uneven":
        return _use_interval(columns)
    return _use_last_day(columns) if code == "missing_days" else None


def _use_interval(columns: list[str]) -> SuggestedFix | None:
    """Suggest an interval instead of a step that does not divide the hour or day."""
    minute, hour, *days = columns
    if days != ["*"] * 3:
        return None
    seconds = 0
    if (step := re.fullmatch(r"(?:\*|0-59)/([0-9]+)", minute)) and hour == "*":
        seconds = int(step[1]) * 60
    elif (step := re.fullmatch(r"(?:\*|0-23)/([0-9]+)", hour)) and minute.isdigit():
        seconds = int(step[1]) * 3600
    values = {"kind": "interval", "interval_seconds": str(seconds)}
    return SuggestedFix(label=describe_interval(seconds), values=values) if seconds else None


def _use_last_day(columns: list[str]) -> SuggestedFix | None:
    """Suggest the last day or weekday instead of one that some months do not have."""
    days = columns[2].split(",")
    if _LONGEST_DAY in days:
        kept = [day for day in days if day not in (_LONGEST_DAY, "l")]
        day = ",".join([*kept, "L"])
        return _cron_fix(_("Last day of the month"), [*columns[:2], day, *columns[3:]])
    (term, *others) = cron_grammar.terms(" ".join(columns))[4]
    if others or term.nth != _FIFTH:
        return None
    label = _("Last %(weekday)s of the month") % {"weekday": weekday_name(term.number or 7)}
    return _cron_fix(label, [*columns[:4], f"L{term.number}"])


def _cron_fix(label: str, columns: list[str]) -> SuggestedFix:
    return SuggestedFix(label=label, values={"kind": "cron", "cron": " ".join(columns)})
