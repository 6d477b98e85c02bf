"""Suggest five-field expressions for Quartz, Spring, AWS and Jenkins syntax, and typos.

Equivalents are only offered, never applied: six fields mean different times in different
schedulers, and only the user knows where the text came from.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.errors import TimetableError
from distcron_app.timetable.hashing import stable_number
from distcron_app.timetable.zones import parse_zone

type Validator = Callable[[str], bool]

_AWS = re.compile(r"cron ?\((.*)\)")
_RATE = re.compile(r"rate ?\(([0-9]{1,6}) (minute|hour|day)s?\)")
_RATE_SECONDS = {"minute": 60, "hour": 3600, "day": 86_400}
_YEARS = re.compile(r"\*|\*/[0-9]+|[0-9]{4}[0-9,/-]*")
_SECONDS = re.compile(r"[0-9*][0-9*,/-]*")
_HASHED = re.compile(r"(?<![^,])[hr](?:\(([0-9]{1,2})-([0-9]{1,2})\))?(?:/([0-9]{1,2}))?(?![^,])")
# The range of each field, from which a fixed value is suggested for Jenkins' H (a hashed time).
# Days stop at the 28th, so that the suggested day exists in every month.
_HASH_RANGES = ((0, 59), (0, 23), (1, 28), (1, 12), (0, 6))
_ZONE_PREFIX = re.compile(r"(?:cron_)?tz=(\S+) (.*)")
_DAILY_AT = re.compile(r"@daily (?:at )?([0-9]{1,2})[:.]([0-9]{2})")
_WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")


@dataclass(frozen=True, slots=True)
class Advice:
    """An error message, with the replacement ``expression`` if exactly one is equivalent."""

    message: str
    expression: str = ""
    # An alternative message for places that accept only a cron expression, where advice such as
    # "choose an interval" cannot be followed. See TimetableError.
    cron_only: str = ""


def advise(text: str, is_valid: Validator, *, spread_key: str = "") -> Advice | None:
    """Return advice on how to rewrite an invalid expression, or None if there is none.

    The fields of ``text`` must be separated by single spaces.
    """
    lower = text.lower()
    return (
        _jenkins(lower, is_valid, spread_key)
        or _respelled(lower, is_valid)
        or _aws(lower, is_valid)
        or _seconds_first(lower.split(), is_valid)
        or _extra_text(text, is_valid)
    )


def _jenkins(text: str, is_valid: Validator, spread_key: str) -> Advice | None:
    parts = text.split()
    if len(parts) != len(_HASH_RANGES):
        return None
    fixed = " ".join(
        _unhashed(part, _HASH_RANGES[index], f"{spread_key} {text} {index}")
        for index, part in enumerate(parts)
    )
    if not is_valid(fixed):
        return None
    message = _(
        "H (Jenkins) and R (random) are not supported because their times are not fixed. Write %r."
    )
    return Advice(message % fixed, fixed)


def _unhashed(part: str, bounds: tuple[int, int], key: str) -> str:
    """Replace Jenkins' H, H(1-5), H/15 and H(0-29)/10 with values hashed from ``key``."""
    bottom, top = bounds

    def replace(hashed: re.Match[str]) -> str:
        low, high, step = (int(group) if group else None for group in hashed.groups())
        first = low if low is not None and bottom <= low <= top else bottom
        last = high if high is not None and first <= high <= top else top
        if step and first + step <= last:
            return f"{first + stable_number(key, step)}-{last}/{step}"
        return str(first + stable_number(key, last - first + 1))

    return _HASHED.sub(replace, part)


def _respelled(text: str, is_valid: Validator) -> Advice | None:
    fixed = re.sub(r" (?:to|through|sampai|s/d) ", "-", text)
    fixed = re.sub(r" (?:and|dan) ", ",", fixed)
    fixed = re.sub(r" ?([,/-]) ?", r"\1", fixed)
    message = _("A cron field cannot contain spaces. Write %r.")
    if daily := _DAILY_AT.fullmatch(text):
        fixed = f"{int(daily[2])} {int(daily[1])} * * *"
        message = _("@daily always means midnight. Write %r.")
    return Advice(message % fixed, fixed) if is_valid(fixed) else None


def _aws(text: str, is_valid: Validator) -> Advice | None:
    if rate := _RATE.fullmatch(text):
        return _interval(int(rate[1]) * _RATE_SECONDS[rate[2]])
    wrapped = _AWS.fullmatch(text)
    parts = (wrapped[1] if wrapped else text).split()
    if len(parts) != 6 or not _YEARS.fullmatch(parts[5]):
        return None
    fixed = _five_fields(parts[:5], sunday=1)
    if not (wrapped or "?" in (parts[2], parts[4])) or not is_valid(fixed):
        return None
    message = _("This is an AWS expression, which ends with a year. Write five fields: %r.")
    return _with_limits(Advice(message % fixed, fixed), year=parts[5])


def _seconds_first(parts: list[str], is_valid: Validator) -> Advice | None:
    year = parts[6] if len(parts) == 7 else "*"
    if len(parts) not in (6, 7) or not _SECONDS.fullmatch(parts[0]) or not _YEARS.fullmatch(year):
        return None
    readings = {}
    if "?" in parts or len(parts) == 7:
        readings["Quartz"] = _five_fields(parts[1:6], sunday=1)
    if len(parts) == 6:
        readings["Spring"] = _five_fields(parts[1:6], sunday=0)
    readings = {name: fixed for name, fixed in readings.items() if is_valid(fixed)}
    if not readings:
        return None
    fixed, *others = dict.fromkeys(readings.values())
    step = re.fullmatch(r"\*|[*0]/([1-9][0-9]?)", parts[0])
    if step and fixed == "* * * * *" and year == "*":
        return _interval(int(step[1] or 1))
    if others:
        message = _(
            "The first field is seconds, and Quartz and Spring number weekdays differently. "
            "Write five fields: %(Quartz)r for Quartz, or %(Spring)r for Spring."
        )
        return _with_limits(Advice(message % readings), seconds=parts[0])
    message = _("In Quartz and Spring the first field is seconds. Write five fields: %r.") % fixed
    advice = _with_limits(Advice(message, fixed), seconds=parts[0], year=year)
    first_five = " ".join(parts[:5])
    if "Quartz" not in readings and _SECONDS.fullmatch(parts[5]) and is_valid(first_five):
        other = _("If the last field is the extra one, as in croniter, write %r.") % first_five
        return Advice(f"{advice.message} {other}", advice.expression, advice.cron_only)
    return advice


def _five_fields(parts: list[str], *, sunday: int) -> str:
    """Translate another dialect's minute, hour, day, month and weekday to an expression.

    ``sunday`` is the number that the dialect gives to Sunday.
    """
    minute, hour, day, month, weekday = ("*" if part == "?" else part for part in parts)
    weekday = ",".join(_weekday_term(term, sunday) for term in weekday.split(","))
    # Spring requires both the day and the weekday to match, which "&" expresses.
    both = "&" if day != "*" and weekday != "*" else ""
    return f"{minute} {hour} {day} {month} {both}{weekday}"


def _weekday_term(term: str, sunday: int) -> str:
    if term == "l" and sunday:
        return "sat"
    if not sunday and (stepped := re.fullmatch(r"([*1-6])(/[0-9]+)", term)):
        # Spring counts steps through a week that runs from Monday (1) to Sunday (7).
        term = f"{stepped[1].replace('*', '1')}-7{stepped[2]}"
    if not sunday and term.startswith("0-7"):
        return term
    named = re.sub(
        r"(?<![#/0-9])[0-7](?![0-9])",
        # Quartz numbers weekdays from 1. Replace a 0 with "", so that the translation fails
        # validation and is not suggested.
        lambda digit: _WEEKDAYS[(int(digit[0]) - sunday) % 7] if int(digit[0]) >= sunday else "",
        term,
    )
    is_last = named.endswith("l") and named[:-1] in _WEEKDAYS
    return f"L{_WEEKDAYS.index(named[:-1])}" if is_last else named


def _with_limits(advice: Advice, *, seconds: str = "0", year: str = "*") -> Advice:
    """Add notes about the seconds and the year, which five fields cannot express.

    If a note is needed, the replacement expression is dropped, because it is not equivalent.
    """
    notes = []
    if seconds.strip("0"):
        message = _("That runs at second 0, not at %r; use an interval to run at other seconds.")
        notes.append(message % seconds[:40])
        notes.append(_("An interval runs all day, so check any hours or days in the job."))
    if year != "*":
        notes.append(_("Set the schedule's start and end to limit it to %s.") % year[:40])
    return Advice(" ".join([advice.message, *notes]), cron_only=advice.message) if notes else advice


def _interval(seconds: int) -> Advice:
    message = ngettext(
        "This is a rate, not a five-field expression. Choose an interval of %d second.",
        "This is a rate, not a five-field expression. Choose an interval of %d seconds.",
        seconds,
    )
    cron_only = _("This is a rate. Write five fields: minute hour day month weekday.")
    return Advice(message % seconds, cron_only=cron_only)


def _extra_text(text: str, is_valid: Validator) -> Advice | None:
    parts = text.split()
    count = 1 if text.startswith("@") else 5
    expression, extra = " ".join(parts[:count]), " ".join(parts[count:])
    if prefix := _ZONE_PREFIX.fullmatch(text.lower()):
        extra, expression = prefix.groups()
    if not extra or not is_valid(expression):
        return None
    unexpected = _(
        "Unexpected text %(extra)r next to the cron expression %(expression)r. "
        "Write five fields only: minute hour day month weekday."
    ) % {"expression": expression, "extra": extra[:40]}
    try:
        zone = parse_zone(extra.strip("()"))
    except TimetableError:
        return Advice(unexpected)
    message = _(
        "A cron expression cannot contain a time zone. "
        "Write %(expression)r and set the schedule's time zone to %(extra)s."
    )
    return Advice(message % {"expression": expression, "extra": zone[:40]}, cron_only=unexpected)
