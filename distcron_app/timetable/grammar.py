"""Parse, validate and normalize cron expressions.

    rule    = minute hour day month weekday        five fields, blanks between
            | @hourly @daily @midnight @weekly @monthly @yearly @annually
    field   = term ("," term)*
    term    = ("*" | number | number "-" number) ["/" step]
    number  = digits, or the name of a month or weekday
    day     also "?", "L" (last day), "L-3" (three days before it), "15W" (nearest weekday)
            and "LW" (last weekday)
    weekday also "?", "L5" (last Friday) and "5#3" (third Friday); it may begin with "&":
            then a date must match the day field as well, as in "13 * &fri"

The canonical form has only ascending ranges, steps that fit their range and three-letter
names. Versions 6 to 8 of croniter expand that subset alike. An expression has at most MAX_TEXT
characters, which bounds the cost of handling it. This module uses neither the settings nor the
clock.
"""

import dataclasses
import functools
import re
from dataclasses import dataclass
from typing import NoReturn

from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from distcron_app.errors import TimetableError
from distcron_app.timetable.dialects import advise
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.limits import MAX_TEXT as MAX_TEXT
from distcron_app.timetable.typography import plain_text

_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
_WEEKDAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
_LONG_NAMES = {
    name: short
    for shorts, names in (
        (_MONTHS[:6], "january february march april may june"),
        (_MONTHS[6:], "july august september october november december"),
        (_MONTHS[:6], "januari februari maret april mei juni"),
        (_MONTHS[6:], "juli agustus september oktober november desember"),
        (_WEEKDAYS, "sunday monday tuesday wednesday thursday friday saturday"),
        (_WEEKDAYS, "minggu senin selasa rabu kamis jumat sabtu"),
        (["sep", "tue", "thu", "thu"], "sept tues thur thurs"),
    )
    for short, name in zip(shorts, names.split(), strict=True)
}
_QUOTES = "\"'`\u2018\u2019\u201c\u201d"
_LEADING_ZERO = re.compile(r"\b0(?=[0-9]\b)")
_UNEXPECTED = re.compile(r"[^ \ta-zA-Z0-9*,/#?@&-]")
AND = "&"  # A weekday field with this prefix requires both the day and the weekday to match.
_TERM = re.compile(r"(\*|[0-9a-z]+)(?:-([0-9a-z]+))?(?:/([0-9]+))?")
_NEAREST = re.compile(r"([0-9]+|l)w|w([0-9]+)")
_BEFORE_LAST = re.compile(r"l-([0-9]+)")
MAX_BEFORE_LAST = 30  # The largest n in "L-n", which is the same as in Quartz.
_EVERY = re.compile(r"@every (?:([0-9]{1,5})h)?(?:([0-9]{1,6})m)?(?:([0-9]{1,8})s)?")
_SPECIAL = re.compile(r"l([0-7])?|([0-9a-z]+(?:-[0-9a-z]+)?)#([0-9]+)")


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A cron field's label and value range.

    Compared by identity, because comparing lazy labels would translate them.
    """

    label: object
    first: int
    last: int
    names: tuple[str, ...] = ()

    @property
    def top(self) -> int:
        """The highest distinct value; weekday 7 is an alias of 0."""
        return 6 if self.last == 7 else self.last


FIELDS = (
    Field(_("Minute"), 0, 59),
    Field(_("Hour"), 0, 23),
    Field(_("Day"), 1, 31),
    Field(_("Month"), 1, 12, tuple(_MONTHS)),
    Field(_("Weekday"), 0, 7, tuple(_WEEKDAYS)),
)
_DAY, _WEEKDAY = FIELDS[2], FIELDS[4]


@dataclass(frozen=True, slots=True, kw_only=True)
class Term:
    """One validated item of a cron field's comma-separated list.

    ``numeric`` is its text with names replaced by digits, and is empty for L, W, L5 and 5#3.
    ``nth`` is the n of ``5#3``, 0 for the last (``L``, ``L5``), and otherwise None. ``oversized``
    is the term as typed if its step is larger than its range. ``before_last`` is the 3 of ``L-3``.
    """

    text: str
    numeric: str = ""
    number: int = 0
    nth: int | None = None
    is_nearest: bool = False
    oversized: str = ""
    before_last: int = 0


@dataclass(frozen=True, slots=True)
class _Token:
    """A part of the expression and its position, for error messages."""

    field: Field
    text: str
    position: int

    def refuse(self, message: object, **params: object) -> NoReturn:
        """Raise TimetableError with ``message``, a lazy translation with named placeholders."""
        params |= {"field": self.field.label, "token": self.text[:40]}
        raise TimetableError(
            "cron", str(message) % params, token=self.text[:40], position=self.position
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CronFields:
    """The values that a cron expression matches. Weekdays count from Sunday = 0.

    ``nth_weekdays`` holds (weekday, n). With ``day_or``, a date has to match only one of the day
    and weekday fields. A ``wildcard`` expression follows the local clock through DST changes.
    ``nearest_weekdays`` holds the day of ``15W``, or 31 for ``LW``, and ``before_last`` the 3
    of ``L-3``.
    """

    minutes: frozenset[int]
    hours: frozenset[int]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    last_day: bool
    nth_weekdays: frozenset[tuple[int, int]]
    last_weekdays: frozenset[int]
    wildcard: bool
    day_or: bool
    nearest_weekdays: frozenset[int] = frozenset()
    before_last: frozenset[int] = frozenset()


def canonical(expression: str, *, spread_key: str = "") -> str:
    """Return the rule in lower case, one blank between five fields, aliases expanded.

    Idempotent. Raise TimetableError with the fix and, if one token is at fault, its offset
    in the single-spaced text. The numbers suggested for H and R depend on ``spread_key``.

    >>> canonical("  00 09 * jAn  MON-fri ")
    '0 9 * jan mon-fri'
    >>> canonical("@weekly")
    '0 0 * * 0'
    >>> canonical("0/5 22-2 ? * Friday-Monday")
    '0-59/5 22-23,0-2 * * fri-sat,sun-mon'
    """
    _check_text(expression)
    try:
        return _canonical(expression)
    except TimetableError:
        advice = advise(_unquoted(expression), _is_valid, spread_key=spread_key)
        if advice is None or _has_line_break(expression):
            raise
    raise TimetableError("cron", advice.message, cron_only=advice.cron_only)


def cron_lines(text: str) -> list[str]:
    """Return the expressions of cron text, which has one per line."""
    return list(filter(None, map(str.strip, text.splitlines())))


def stored_spelling(text: str) -> str:
    """Return cron text (one expression per line) as a schedule stores it.

    An alias, an invalid line and a line that is canonical but for case, blanks and leading zeros
    stay as typed. So do all lines if there are too many. A sync compares the result with stored
    schedules, so another spelling would make them look changed.
    """
    lines = cron_lines(text)
    return "\n".join(lines if len(lines) > MAX_CRON_LINES else map(_stored_line, lines))


def equivalent(expression: str) -> str:
    """Return the valid equivalent of an invalid expression, or "" unless there is exactly one."""
    if len(expression) > MAX_TEXT or _has_line_break(expression) or _is_valid(expression):
        return ""
    advice = advise(_unquoted(expression), _is_valid)
    return advice.expression if advice else ""


def typed_terms(expression: str) -> tuple[tuple[Term, ...], ...]:
    """Return the terms of the five fields of an expression as typed. Raise TimetableError."""
    return terms(_normalised(expression))


@functools.lru_cache(maxsize=4096)
def terms(text: str) -> tuple[tuple[Term, ...], ...]:
    """Return the checked terms of the five fields of normalised or canonical ``text``."""
    parts = text.split(" ")
    if len(parts) != len(FIELDS):
        _refuse_field_count(text, len(parts))
    checked = []
    position = 0
    for field, part in zip(FIELDS, parts, strict=True):
        try:
            checked.append(_field_terms(field, part))
        except TimetableError as error:
            error.position = position + (error.position or 0)
            raise
        position += len(part) + 1
    return tuple(checked)


def _canonical(expression: str) -> str:
    text = " ".join(",".join(term.text for term in field) for field in typed_terms(expression))
    _check_text(text)
    return text


def _is_valid(expression: str) -> bool:
    try:
        _canonical(expression)
    except TimetableError:
        return False
    return True


def _stored_line(line: str) -> str:
    try:
        return _stored_expression(line)
    except TimetableError:
        return line


# Cached because each save normalizes its expression several times. Invalid text raises an error, so
# it is never stored in this cache or in the others of this module.
@functools.lru_cache(maxsize=4096)
def _stored_expression(line: str) -> str:
    text = _canonical(line)
    if line.lower() in _ALIASES:
        return line
    is_unchanged = _LEADING_ZERO.sub("", " ".join(line.lower().split())) == text
    return line if is_unchanged and not _UNEXPECTED.search(line) else text


def _unquoted(expression: str) -> str:
    return plain_text(expression).strip(_QUOTES).strip()


def _has_line_break(expression: str) -> bool:
    return "\n" in expression or "\r" in expression


def _check_text(expression: str) -> None:
    if not isinstance(expression, str):
        message = _("Cron expression %(value)r: must be a string of five fields.")
        raise TimetableError("cron", message % {"value": str(expression)[:40]})
    if len(expression) > MAX_TEXT:
        message = _(
            "Cron expression: too long (%(length)d characters, at most %(limit)d). Use several "
            "schedules."
        )
        raise TimetableError("cron", message % {"length": len(expression), "limit": MAX_TEXT})


def _normalised(expression: str) -> str:
    _check_text(expression)
    if not _has_line_break(expression):
        expression = _unquoted(expression)
    unexpected = _UNEXPECTED.search(expression)
    if unexpected:
        message = _(
            "Cron expression: unexpected character %(token)r. Use digits, names such as "
            "jan or mon, and * , - / # L."
        )
        token = unexpected.group()
        raise TimetableError(
            "cron", message % {"token": token}, token=token, position=unexpected.start()
        )
    text = " ".join(expression.lower().split())
    return _alias(text) if text.startswith("@") else text


def _alias(text: str) -> str:
    if text in _ALIASES:
        return _ALIASES[text]
    word = text.split(" ")[0]
    unknown = _("Cron expression %(token)r: unknown alias. Use %(aliases)s, or five fields.")
    if word == "@reboot":
        message = _(
            "Cron expression %(token)r: not supported. Write five fields, or choose 'once'."
        )
    elif word == "@every":
        message = ngettext_lazy(
            "Cron expression %(token)r: not supported. Choose an interval: every "
            "%(seconds)s second.",
            "Cron expression %(token)r: not supported. Choose an interval: every "
            "%(seconds)s seconds.",
            _seconds_of(text),
        )
    else:
        message = unknown
    aliases = ", ".join(_ALIASES)
    params = {"token": word[:40], "aliases": aliases, "seconds": _seconds_of(text) or "N"}
    raise TimetableError(
        "cron", message % params, token=word[:40], position=0, cron_only=unknown % params
    )


def _seconds_of(text: str) -> int:
    """Return the seconds of "@every 1h30m", or 0 if it is not understood."""
    matched = _EVERY.fullmatch(text)
    if matched is None:
        return 0
    hours, minutes, seconds = (int(group or 0) for group in matched.groups())
    return hours * 3600 + minutes * 60 + seconds


def _refuse_field_count(text: str, count: int) -> NoReturn:
    if not text:
        message = _(
            "The cron expression is empty. Write five fields: minute hour day month weekday."
        )
    elif count < len(FIELDS):
        message = _(
            "Cron expression: five fields expected, got %(count)d. Write minute hour day "
            "month weekday, and * for any."
        )
        if count == len(FIELDS) - 1:
            message = _(
                "Cron expression: five fields expected, got %(count)d. Is the weekday "
                "missing? Write minute hour day month weekday, and * for any."
            )
    else:
        message = _(
            "Cron expression: five fields expected, got %(count)d. Write minute hour day "
            "month weekday, without seconds, a year or a command."
        )
    raise TimetableError("cron", message % {"count": count})


@functools.lru_cache(maxsize=4096)
def _field_terms(field: Field, part: str, position: int = 0) -> tuple[Term, ...]:
    """Return the terms of a field. The position of an error counts from the field's start."""
    if field is _WEEKDAY and part.startswith(AND) and part[1:2] != AND:
        first, *others = _field_terms(field, part[1:], position + 1)
        return (dataclasses.replace(first, text=AND + first.text), *others)
    if part == "?" and field in (_DAY, _WEEKDAY):
        part = "*"
    if field is _DAY and (nearest := _NEAREST.fullmatch(part)):
        return (_nearest_term(_Token(field, part, position), nearest[1] or nearest[2]),)
    parsed = []
    offset = position
    for piece in part.split(","):
        parsed.extend(_item_terms(_Token(field, piece, offset)))
        offset += len(piece) + 1
    special = [term for term in parsed if term.nth is not None]
    if field is _WEEKDAY and special and len(special) < len(parsed):
        _Token(field, part, position).refuse(
            _(
                "%(field)s %(token)r: mixes plain weekdays with # or L. "
                "Use two schedules, or # for each."
            )
        )
    return tuple(parsed)


def _item_terms(token: _Token) -> list[Term]:
    """Return the canonical terms for one item of a comma-separated list."""
    if not token.text:
        token.refuse(_("%(field)s: empty item in the list. Remove the extra comma."))
    text = re.sub(r"[a-z]+", lambda word: _LONG_NAMES.get(word[0], word[0]), token.text)
    if token.field is _DAY and (offset := _BEFORE_LAST.fullmatch(text)):
        return [_before_last_term(token, int(offset[1]))]
    special = _SPECIAL.fullmatch(text)
    if special and token.field in (_DAY, _WEEKDAY):
        return _special_terms(token, *special.groups())
    matched = _TERM.fullmatch(text)
    if matched is None or not _is_number(token.field, matched[1], star=True):
        _refuse_spelling(token)
    first, last, digits = matched.groups()
    step = int(digits) if digits else None
    if step == 0:
        token.refuse(_("%(field)s %(token)r: the step must be 1 or more."))
    if first == "*":
        return [_star_term(token, last, step)]
    if last is None and step is None:
        return [_single_term(token, first)]
    if last is None or (last == "l" and token.field is _DAY):
        last = str(token.field.top)
    return _range_terms(token, first, last, step)


def _nearest_term(token: _Token, day: str) -> Term:
    if day == "l":
        return Term(text="lw", number=_DAY.last, is_nearest=True)
    number = _number(token, day)
    return Term(text=f"{number}w", number=number, is_nearest=True)


def _before_last_term(token: _Token, days: int) -> Term:
    if days > MAX_BEFORE_LAST:
        message = _("%(field)s %(token)r: the number after L- must be at most %(limit)d.")
        token.refuse(message, limit=MAX_BEFORE_LAST)
    return Term(text=f"l-{days}", before_last=days) if days else Term(text="l", nth=0)


def _special_terms(token: _Token, last: str | None, day: str | None, nth: str | None) -> list[Term]:
    if day is None and (token.field is _DAY) is (last is None):
        return [Term(text=token.text, number=int(last) % 7 if last else 0, nth=0)]
    if day is None or nth is None or token.field is _DAY:
        _refuse_spelling(token)
    if not 1 <= int(nth) <= 5:
        token.refuse(_("%(field)s %(token)r: the number after # must be 1 to 5."))
    first, _dash, end = day.partition("-")
    days = [first]
    if end:
        low, high = _number(token, first), _number(token, end)
        days = [_WEEKDAYS[each % 7] for each in range(low, high + (8 if high < low else 1))]
    return [
        Term(
            number=_number(token, each) % 7,
            text=f"{_spelled(token, each)}#{int(nth)}",
            nth=int(nth),
        )
        for each in days
    ]


def _star_term(token: _Token, last: str | None, step: int | None) -> Term:
    field = token.field
    if last is not None:
        _refuse_spelling(token)
    if step is None:
        return Term(text="*", numeric="*")
    size = field.top - field.first + 1
    # A step can be larger than its field, as in "*/90". Reduce it to the field's size. For the
    # minute and hour, write that as "0". The date fields keep their star, because a leading star
    # decides whether both the day and the weekday must match.
    text = f"*/{min(step, size)}" if min(step, size) <= field.last else "0"
    return Term(text=text, numeric=text, oversized=token.text if step > size else "")


def _single_term(token: _Token, word: str) -> Term:
    number = _number(token, word)
    return Term(text=_spelled(token, word), numeric=str(number), number=number)


def _range_terms(token: _Token, first: str, last: str, step: int | None) -> list[Term]:
    field = token.field
    low, high = _number(token, first), _number(token, last)
    # In a range such as "mon-sun", Sunday is the end of the week: 7 rather than 0.
    if last == "sun" != first:
        high = 7
    # A range that starts at weekday 7, such as "7-3", starts on Sunday, so use 0.
    if low > field.top >= high:
        low, first = 0, "0"
    size = field.top - field.first + 1
    if (step or 1) > (high - low if low <= high else high - low + size):
        oversized = token.text if step and step not in (1, size) else ""
        return [dataclasses.replace(_single_term(token, first), oversized=oversized)]
    if low < high:
        ending = f"/{step}" if step else ""
        text = f"{_spelled(token, first)}-{_spelled(token, last)}{ending}"
        return [Term(text=text, numeric=f"{low}-{high}{ending}")]
    values = range(low, high + size + 1, step or 1)
    before = [value for value in values if value <= field.top]
    after = [value - size for value in values if value > field.top]
    return [_run_term(token, run, named=first in field.names) for run in (before, after) if run]


def _run_term(token: _Token, values: list[int], *, named: bool) -> Term:
    """Return one term for ``values``, which are evenly spaced and ascending.

    A range that wraps around, such as ``22-2``, is split into two such terms.
    """
    field = token.field
    words = [field.names[value - field.first] if named else str(value) for value in values]
    if len(values) == 1:
        return _single_term(token, words[0])
    step = values[1] - values[0]
    return _range_terms(token, words[0], words[-1], step if step > 1 else None)[0]


def _spelled(token: _Token, word: str) -> str:
    return word if word in token.field.names else str(int(word))


def _is_number(field: Field, word: str, *, star: bool = False) -> bool:
    return word.isdigit() or word in field.names or (star and word == "*")


def _number(token: _Token, word: str) -> int:
    field = token.field
    if not _is_number(field, word):
        _refuse_spelling(token)
    if word in field.names:
        return field.first + field.names.index(word)
    if not field.first <= int(word) <= field.last:
        message = _("%(field)s %(token)r: must be from %(first)d to %(last)d.")
        token.refuse(message, first=field.first, last=field.last)
    return int(word)


def _refuse_spelling(token: _Token) -> NoReturn:
    text, field = token.text, token.field
    full_name = next((name for name in field.names if text.startswith(name)), None)
    if full_name and field is _WEEKDAY and text == f"{full_name}l":
        token.refuse(_("%(field)s %(token)r: write %(fix)s."), fix=f"L{_WEEKDAYS.index(full_name)}")
    if full_name and text.isalpha():
        token.refuse(_("%(field)s %(token)r: unexpected word. Write %(fix)s."), fix=full_name)
    if text == "?":
        token.refuse(_("%(field)s %(token)r: not supported. Write * for any."))
    if re.match(r"[hr](/|$)", text):
        token.refuse(
            _(
                "%(field)s %(token)r: not supported, since nodes could compute different times. "
                "Write a fixed number."
            )
        )
    if re.fullmatch(r"[0-7]l", text) and field is _WEEKDAY:
        token.refuse(_("%(field)s %(token)r: write %(fix)s."), fix=f"L{text[0]}")
    if field is _DAY and re.search(r"[0-9l]w|w[0-9]|^w$", text):
        token.refuse(
            _("%(field)s %(token)r: W takes a single day, as in 15W. Put each on its own line.")
        )
    token.refuse(_("%(field)s %(token)r: unexpected. Write %(example)s."), example=_example(field))


def _example(field: Field) -> str:
    if field is _DAY:
        return "*, 15, 1-7, */2, L, L-3"
    if field is _WEEKDAY:
        return "*, 1-5, mon, 5#3, L5"
    return f"*, {field.first}, {field.first}-{field.last}, */2"
