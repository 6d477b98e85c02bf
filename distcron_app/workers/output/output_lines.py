"""Paginate and filter a run's output as numbered lines.

Line numbers are stable during an attempt, even after the output is truncated, so a client can poll
for the lines after the last one it has.
"""

import dataclasses
import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence

from distcron_app.workers.output.capture import TRUNCATION_MARKER
from distcron_app.workers.output.redraws import last_states

LEVELS = ("debug", "info", "warning", "error", "critical")  # in ascending order
# The maximum number of lines per page. More would slow down the browser.
MAX_LINES = 2000
# Longer lines are truncated on the page. The download contains them in full.
MAX_LINE_LENGTH = 5000
_RECORD = re.compile(rf"({'|'.join(LEVELS).upper()}) ")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class OutputLine:
    """One numbered line of output.

    ``level`` is empty outside log records. ``hidden`` is the number of truncated characters.
    """

    number: int
    text: str
    level: str = ""
    hidden: int = 0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class OutputPage:
    """The latest matching lines, and the total line count.

    Pass ``earlier`` as ``before`` to get the previous page. It is None on the first page.
    """

    lines: Sequence[OutputLine]
    total: int
    earlier: int | None = None

    @property
    def last(self) -> int:
        """The number of the last line, to pass as ``since`` in the next poll.

        That poll returns the line again, because it may have grown.
        """
        return self.lines[-1].number if self.lines else 0


def level_of(line: str) -> str:
    """Return the level of the log record that starts on this line, or "".

    >>> level_of("ERROR shop: no answer"), level_of("Error: no answer")
    ('error', '')
    """
    record = _RECORD.match(line)
    return record[1].lower() if record else ""


def read(
    text: str, *, since: int = 0, before: int | None = None, level: str = "", find: str = ""
) -> OutputPage:
    """Return the latest lines with ``since`` <= number < ``before``.

    ``level`` is the minimum level; lines without one belong to the preceding record. ``find`` is a
    case-insensitive substring.
    """
    rows = _NumberedLines(text, since)
    matching = rows.matching(level, find)
    start = bisect_left(matching, since, key=rows.number)
    end = len(matching) if before is None else bisect_left(matching, before, key=rows.number)
    lines = list(rows.lines(matching[start:end][-MAX_LINES:]))
    return OutputPage(
        lines=lines,
        total=rows.number(max(rows.texts)) if rows.texts else 0,
        earlier=lines[0].number if end - start > MAX_LINES else None,
    )


class _NumberedLines:
    """The lines of a possibly truncated text, with their original numbers."""

    def __init__(self, text: str, since: int) -> None:
        lines = text.split("\n")
        if not lines[-1]:
            lines.pop()
        self.texts = last_states(lines)
        cut = TRUNCATION_MARKER.search(text)
        self._cut_at = text.count("\n", 0, cut.start()) if cut else len(lines)
        self._tail_start = int(cut["line"]) if cut else 0
        # Choose a line number for the marker that replaces the truncated lines. If a client polls
        # from a line (``since``) that has been truncated, use that number, so that the client still
        # receives the marker.
        first = min(self._cut_at + 1, self._tail_start)
        self._cut_number = max(first, since) if since < self._tail_start else first

    def number(self, index: int) -> int:
        if index < self._cut_at:
            return index + 1
        if index == self._cut_at:
            return self._cut_number
        return self._tail_start + index - self._cut_at - 1

    def matching(self, level: str, find: str) -> Sequence[int]:
        """Return the indexes of the lines that match the filters."""
        if not level and not find:
            return list(self.texts)
        min_level, needle = LEVELS.index(level) if level else 0, find.casefold()
        indexes, is_shown = [], not level
        for index, text in self.texts.items():
            if level and (line_level := level_of(text)):
                is_shown = LEVELS.index(line_level) >= min_level
            if is_shown and needle in text.casefold():
                indexes.append(index)
        return indexes

    def lines(self, indexes: Sequence[int]) -> Iterator[OutputLine]:
        level = ""
        for index in indexes:
            text = self.texts[index]
            if line_level := level_of(text):
                level = line_level
            elif not text.startswith((" ", "\t", "Traceback ")):
                level = ""
            yield OutputLine(
                number=self.number(index),
                text=text[:MAX_LINE_LENGTH],
                level=level,
                hidden=max(0, len(text) - MAX_LINE_LENGTH),
            )
