"""Read the yes/no columns of a table that lists both holidays and other days."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from django.utils.translation import gettext as _

from distcron_app.parsing.numbers import parse_boolean

_MARKS = {"x": True, "✓": True, "✔": True, "1.0": True, "0.0": False, "1,0": True, "0,0": False}
_HOLIDAY = (
    r"(public|bank)?holiday|dayoff|offday|off|closed|non(working|business)(day)?|excluded?"
    r"|(hari)?libur|tanggalmerah|tutup"
)
_WORKING_DAY = (
    r"(work|working|business|trading)day|working|open|no[tn]?a?holiday"
    r"|(hari)?kerja|buka|masuk|(bukan|tidak)(hari)?libur"
)
_HEADING = re.compile(
    rf"(?P<before>is|apakah)?((?P<holiday>{_HOLIDAY})|{_WORKING_DAY})(?P<after>flag|ind|yn|yesno)?"
)


class BadFlag(ValueError):
    """The yes/no value in line ``number`` cannot be read, or its meaning is unknown."""

    def __init__(self, number: int, message: str) -> None:
        super().__init__(message)
        self.number = number


def holiday_flags(
    heading: str, cells: Mapping[int, str], lines: Sequence[int]
) -> dict[int, bool] | None:
    """Return whether each line is a holiday, or None if this is not a yes/no column.

    ``cells`` maps line numbers to the column's text, and omits those of ``lines`` that are too
    short to have the column. Raise BadFlag for a value that is neither yes nor no.
    """
    match = _HEADING.fullmatch(re.sub(r"[\W_]", "", heading.lower()))
    if match is None:
        return None
    cells = {number: cells.get(number, "") for number in lines}
    flags = {number: _flag(text) for number, text in cells.items()}
    # A plain heading such as "Holiday" without any yes/no value is a column of names.
    if not (match["before"] or match["after"]) and set(flags.values()) <= {None}:
        return None
    is_holiday = bool(match["holiday"])
    # If the column only marks the holidays, an empty cell means no.
    may_be_empty = is_holiday and set(flags.values()) == {True, None}
    for number, text in cells.items():
        if flags[number] is None and (text or not may_be_empty):
            message = _("%(value)r in the column %(column)r is neither yes nor no.")
            raise BadFlag(number, message % {"value": text[:60], "column": heading})
    return {number: bool(flag) == is_holiday for number, flag in flags.items()}


def refuse_unknown_flags(cells: Mapping[int, str], *, is_first: bool) -> None:
    """Raise BadFlag for a yes/no column of unknown meaning that says no for some lines.

    Those lines may not be holidays, and must not be imported unnoticed. ``is_first`` says whether
    this is the table's first column, which may just number the rows.
    """
    if is_first and list(cells.values()) == [str(index) for index in range(len(cells))]:
        return  # the column only numbers the rows: 0, 1, ...
    flags = {number: _flag(text) for number, text in cells.items() if text}
    if None not in flags.values() and False in flags.values():
        raise BadFlag(
            next(number for number, flag in flags.items() if not flag),
            _(
                "A column has yes/no values whose meaning is unknown. Name it is_holiday or "
                "is_working_day in a header row, or remove it."
            ),
        )


def _flag(text: str) -> bool | None:
    try:
        return _MARKS[text.lower()] if text.lower() in _MARKS else parse_boolean(text)
    except ValueError:
        return None
