"""Translate cron expressions from Celery's and croniter's dialects, and into Debian cron's."""

import contextlib
import itertools
import re
from collections.abc import Collection, Sequence
from typing import Any

from croniter import croniter
from django.utils.translation import gettext as _

from distcron_app.errors import TimetableError
from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import AND, FIELDS, MAX_TEXT, Field, canonical

_DAY, _WEEKDAY = 2, 4
# Not anchored at the end, because Celery matches a prefix of each term and ignores the rest.
_CELERY_RANGE = re.compile(r"(?:(\w+?)-(\w+)|\*(?=/|$))(?:/(\w*))?")


def from_celery(parts: Sequence[str]) -> str:
    """Translate the five fields of a Celery crontab. Raise TimetableError if one is invalid.

    Celery requires both the day and the weekday to match, and its ranges wrap around.

    >>> from_celery(["0", "9", "1-7", "*", "mon"])
    '0 9 1-7 * &mon'
    """
    texts = []
    for index, (field, part) in enumerate(zip(FIELDS, parts, strict=True)):
        text = re.sub(r"\s*,\s*", ",", part.strip())
        try:
            numbers = {number for term in text.split(",") for number in _celery_term(field, term)}
        except ValueError:
            message = _("%(field)s %(value)r is not valid in a Celery crontab.")
            values = {"field": field.label, "value": part[:40]}
            raise TimetableError("cron", message % values) from None
        texts.append(_spelling(index, numbers, text))
    if not (texts[_DAY].startswith("*") or texts[_WEEKDAY].startswith("*")):
        texts[_WEEKDAY] = AND + texts[_WEEKDAY]
    return " ".join(texts)


def _celery_term(field: Field, term: str) -> list[int]:
    match = _CELERY_RANGE.match(term)
    if match is None:
        return [_celery_number(field, term)]
    numbers = list(range(field.first, field.top + 1))
    if match[1]:
        first, last = _celery_number(field, match[1]), _celery_number(field, match[2])
        start = first - field.first
        numbers = (numbers * 2)[start : start + (last - first) % len(numbers) + 1]
    return numbers[:: 1 if match[3] is None else int(match[3])]


def _celery_number(field: Field, word: str) -> int:
    name = word[:3].lower()
    number = field.first + field.names.index(name) if name in field.names else int(word)
    if not field.first <= number <= field.top:
        raise ValueError(word)
    return number


def from_croniter(expression: str) -> str:
    """Translate an expression as croniter reads it. Raise TimetableError if that is not possible.

    If both the day and the weekday are restricted, croniter accepts either, even after ``*/``.

    >>> from_croniter("0 3 */2 * 1")
    '0 3 1-31/2 * 1'
    """
    parts = expression.lower().split()
    is_random = any(re.match(r"[hr]\b", part) for part in parts)
    if len(parts) < len(FIELDS) or len(expression) > MAX_TEXT or is_random:
        return canonical(expression)
    try:
        expanded: Any = croniter.expand(expression)
    except ValueError as error:
        raise TimetableError("cron", str(error)) from None
    columns, nth_weekdays = expanded
    if columns[len(FIELDS) :] not in ([], [[0]], [[0], ["*"]]):
        message = _("%r sets seconds or years. Use five fields, or an interval schedule.")
        raise TimetableError("cron", message % expression)
    is_either = "*" not in (columns[_DAY][0], columns[_WEEKDAY][0])
    special = {_DAY: "w" in parts[_DAY], _WEEKDAY: bool(nth_weekdays)}
    if is_either and any(special.values()):
        message = _("%r restricts both day and weekday and uses #, L or W. Rewrite it manually.")
        raise TimetableError("cron", message % expression)
    texts = [
        parts[index]
        if special.get(index)
        else _croniter_field(index, columns[index], parts[index], is_either and index in special)
        for index in range(len(FIELDS))
    ]
    return " ".join(texts)


def _croniter_field(index: int, column: Sequence[Any], text: str, avoid_star: bool) -> str:
    if "*" in column:
        return "*"
    numbers = {number for number in column if isinstance(number, int)}
    if "l" in column:
        return f"{_compact(numbers)},L".lstrip(",")
    if avoid_star and text.startswith(("*", "?")):
        return _compact(numbers)
    return _spelling(index, numbers, text)


def to_debian(expression: str) -> str | None:
    """Return an equivalent that Debian cron understands, or None if there is none.

    >>> to_debian("0 3 13 * &fri") is None
    True
    """
    parts = canonical(expression).split()
    if re.search(r"[lw#]", re.sub(r"[a-z]{3,}", "", " ".join(parts))):
        return None
    texts = []
    for index, part in enumerate(parts):
        text = part.removeprefix(AND).replace("?", "*")
        is_portable = all(_is_portable(FIELDS[index], term) for term in text.split(","))
        texts.append(text if is_portable else _compact(_numbers(index, text)))
    result = " ".join(texts)
    return result if fields(result).day_or == fields(expression).day_or else None


def _is_portable(field: Field, term: str) -> bool:
    span, _slash, step = term.partition("/")
    if span == "*":
        return True
    ends = [
        field.first + field.names.index(end[:3]) if end.isalpha() else int(end)
        for end in span.split("-")
    ]
    return ends[0] < ends[1] if len(ends) == 2 else not step


def _spelling(index: int, numbers: set[int], text: str) -> str:
    """Return ``text`` if, as cron field ``index``, it matches exactly ``numbers``.

    Otherwise, return the numbers as a list or range.
    """
    with contextlib.suppress(TimetableError):
        if re.fullmatch(r"[\w*,/-]+", text) and _numbers(index, text) == numbers:
            return text
    return _compact(numbers)


def _numbers(index: int, text: str) -> frozenset[int]:
    parsed = fields(" ".join(text if i == index else "*" for i in range(len(FIELDS))))
    return (parsed.minutes, parsed.hours, parsed.days, parsed.months, parsed.weekdays)[index]


def _compact(numbers: Collection[int]) -> str:
    """Write numbers as a stepped range, or as a list of ranges."""
    ordered = sorted(numbers)
    steps = {second - first for first, second in itertools.pairwise(ordered)}
    if len(ordered) > 3 and len(steps) == 1 and steps != {1}:
        return f"{ordered[0]}-{ordered[-1]}/{steps.pop()}"
    starts = (number for number in ordered if number - 1 not in numbers)
    ends = (number for number in ordered if number + 1 not in numbers)
    return ",".join(str(a) if a == b else f"{a}-{b}" for a, b in zip(starts, ends, strict=True))
