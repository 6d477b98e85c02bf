"""Reduce the lines that a progress bar redraws to what a terminal would show."""

import re

ANSI_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[@-Z\\^_])")
_CURSOR_UP = "\x1b[A"
# A carriage return, or the sequence that erases the rest of the line (0) or all of it (2).
_COMMAND = re.compile(r"(\r|\x1b\[[02]?K)")


def apply_redraws(text: str) -> str:
    """Return the text as a terminal would show it, with only the final version of each line."""
    return "\n".join(last_states(text.split("\n")).values()) if "\r" in text else text


def last_states(lines: list[str]) -> dict[int, str]:
    """Return the final text of each line after its redraws, keyed by the line's index.

    Lines that a later line draws over are left out.
    """
    states: dict[int, str] = {}
    previous = 0
    for index, line in enumerate(lines):
        # If the process has several progress bars, even in different runs, tqdm moves the cursor
        # down, draws a bar and moves up again. Keep only the latest of these drawings.
        if line.startswith("\r") and lines[previous].endswith(_CURSOR_UP):
            for replaced in range(previous, index):
                del states[replaced]
        if line:
            previous = index
        text = line.rstrip("\r")
        states[index] = _last_state(text) if "\r" in text else text
    return states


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
