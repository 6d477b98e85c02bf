"""Expand a cron expression into the values of each field.

croniter only receives one validated, numeric field at a time, and never computes dates.
"""

import functools

lazy import croniter

lazy from distcron_app.timetable import grammar

# All results share these empty sets, because most expressions need several and each new frozenset
# takes 216 bytes.
_NONE: frozenset[int] = frozenset()
_NO_PAIRS: frozenset[tuple[int, int]] = frozenset()


@functools.lru_cache(maxsize=16_384)
def fields(expression: str) -> grammar.CronFields:
    """Return the values that the expression matches. Raise TimetableError if it is invalid."""
    columns = grammar.terms(grammar.canonical(expression))
    minutes, hours, days, months, weekdays = map(_numbers, range(5), columns, strict=False)
    starts_with_star = [column[0].numeric.startswith("*") for column in columns]
    day = columns[2][0]
    requires_both = day.is_nearest or columns[4][0].text.startswith(grammar.AND)
    return grammar.CronFields(
        minutes=minutes,
        hours=hours,
        days=days,
        months=months,
        weekdays=weekdays,
        last_day=any(term.nth == 0 for term in columns[2]),
        nth_weekdays=frozenset((term.number, term.nth) for term in columns[4] if term.nth)
        or _NO_PAIRS,
        last_weekdays=frozenset(term.number for term in columns[4] if term.nth == 0) or _NONE,
        wildcard=starts_with_star[0] or starts_with_star[1],
        day_or=not (starts_with_star[2] or starts_with_star[4] or requires_both),
        nearest_weekdays=frozenset({day.number}) if day.is_nearest else _NONE,
        before_last=frozenset(term.before_last for term in columns[2] if term.before_last) or _NONE,
    )


def _numbers(index: int, column: tuple[grammar.Term, ...]) -> frozenset[int]:
    """Return the plain numbers that field ``index`` matches, ignoring L, W and # terms."""
    text = ",".join(term.numeric for term in column if term.numeric)
    return _expanded(index, text) if text else frozenset()


@functools.lru_cache(maxsize=4096)
def _expanded(index: int, text: str) -> frozenset[int]:
    """Return the numbers of one numeric field, as croniter expands it."""
    field = grammar.FIELDS[index]
    texts = ["*"] * len(grammar.FIELDS)
    texts[index] = text
    columns, _nth = croniter.croniter.expand(" ".join(texts))
    # croniter returns "*" unexpanded, both for "*" and for a list such as "0,*".
    if "*" in columns[index]:
        return frozenset(range(field.first, field.top + 1))
    return frozenset(map(int, columns[index]))
