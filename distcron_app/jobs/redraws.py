"""Reduce the lines that a progress bar redraws to what a terminal would show."""

from __future__ import annotations

import re

ANSI_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[@-Z\\^_])")
# A carriage return, or the sequence that erases the rest of the line (0) or all of it (2).
_COMMAND = re.compile(r"(\r|\x1b\[[02]?K)")


def apply_redraws(text: str) -> str:
    """Return the last state of each line that has carriage returns. No line is added or removed."""
    if "\r" not in text:
        return text
    lines = (line.rstrip("\r") for line in text.split("\n"))
    return "\n".join(_last_state(line) if "\r" in line else line for line in lines)


def _last_state(line: str) -> str:
    cells: list[str] = []
    column = 0
    for part in _COMMAND.split(line):
        if part == "\r":
            column = 0
        elif part == "\x1b[2K":
            cells, column = [], 0
        elif part in ("\x1b[K", "\x1b[0K"):
            del cells[column:]
        else:
            visible = ANSI_SEQUENCE.sub("", part)
            cells[column : column + len(visible)] = visible
            column += len(visible)
    return "".join(cells).rstrip(" ")
