"""Suggest form changes that resolve a timetable warning."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from django.utils.translation import gettext as _

from distcron_app.timetable import grammar as cron_grammar
from distcron_app.timetable.grammar import canonical
from distcron_app.timetable.kinds import Cron, Timetable
from distcron_app.timetable.text.phrases import describe_interval, weekday_name

# The start jitter to suggest if many schedules start in the same second (a "herd").
SPREAD_SECONDS = 60
_FIFTH = 5
_LONGEST_DAY = "31"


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
        label = _("Add %(seconds)d s of start jitter") % {"seconds": SPREAD_SECONDS}
        return SuggestedFix(label=label, values={"spread_seconds": str(SPREAD_SECONDS)})
    if not isinstance(timetable, Cron):
        return None
    columns = canonical(timetable.expression).split(" ")
    if code == "either":
        return _require_both(columns)
    if code == "uneven":
        return _use_interval(columns)
    return _use_last_day(columns) if code == "missing_days" else None


def _require_both(columns: list[str]) -> SuggestedFix:
    weekdays = f"{cron_grammar.AND}{columns[4]}"
    return _cron_fix(_("Require both to match"), [*columns[:4], weekdays])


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
