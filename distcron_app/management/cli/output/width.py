"""Measure, truncate and escape text for the terminal.

Tables contain user input: escape sequences must not reach the terminal, and wide characters must
not misalign columns.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from distcron_app.formatting import escape_controls, split_command
from distcron_app.lazy import deferred

if TYPE_CHECKING:
    import wcwidth
else:
    wcwidth = deferred("wcwidth")

# Fallbacks for streams that cannot encode the symbols used in messages.
_SPACES = str.maketrans("\t\n\r", "   ")
_ASCII = str.maketrans(
    {
        "…": "...",
        "·": "-",
        "→": "->",
        "−": "-",
        "–": "-",
        "—": "-",
        "“": '"',
        "”": '"',
        "‘": "'",
        "’": "'",
        "•": "*",
        "✔": "+",
        "✖": "x",
        "▶": ">",
        "●": "*",
        "○": "o",
        "■": "#",
        "⚠": "!",
        "⏸": "=",
        "⤼": "~",
        "▓": "#",
        "░": ".",
    }
)


def display_width(text: str) -> int:
    """Return the number of terminal cells of printable ``text``.

    >>> display_width("naïve"), display_width("日本"), display_width("e\\u0301")
    (5, 4, 1)
    """
    width: int = wcwidth.wcswidth(text)
    # Control characters have no width of their own, and are printed as escapes.
    return width if width >= 0 else wcwidth.wcswidth(printable(text))


def truncate(text: str, width: int, ellipsis: str = "…") -> str:
    """Shorten ``text`` to at most ``width`` cells, ending in an ellipsis if it was too long.

    >>> truncate("sync-orders", 6)
    'sync-…'
    """
    if display_width(text) <= width:
        return text
    available = max(0, width - display_width(ellipsis))
    kept = text[:available]
    while display_width(kept) > available:
        kept = kept[:-1]
    return (kept + ellipsis)[: max(width, 0)]


def pad(text: str, width: int, *, right: bool = False) -> str:
    """Pad ``text`` with spaces to ``width`` cells."""
    padding = " " * (width - display_width(text))
    return padding + text if right else text + padding


def wrap(text: str, width: int) -> list[str]:
    """Wrap ``text`` to ``width`` cells, between words if possible.

    A shell command at the end stays on one line, so that it can be pasted.

    >>> wrap("no node is alive", 10)
    ['no node is', 'alive']
    """
    sentence, command = split_command(text)
    lines = [""]
    for word in filter(None, (*sentence.split(), command)):
        joined = f"{lines[-1]} {word}" if lines[-1] else word
        if display_width(joined) <= width:
            lines[-1] = joined
            continue
        lines.append(word)
        while word != command and display_width(lines[-1]) > width and len(lines[-1]) > 1:
            head = truncate(lines[-1], width, "") or lines[-1][0]
            lines[-1:] = [head, lines[-1][len(head) :]]
    return [line for line in lines if line] or [""]


def printable(text: str) -> str:
    """Return ``text`` on one line, with control and bidirectional characters escaped.

    >>> printable("a\\x1b[31mb")
    'a\\\\x1b[31mb'
    """
    return escape_controls(text.translate(_SPACES))


def encodable(text: str, encoding: str) -> str:
    """Replace characters that ``encoding`` lacks with ASCII fallbacks or escapes.

    >>> encodable("✔ naïve 日", "latin-1")
    '+ naïve \\\\u65e5'
    """
    try:
        text.encode(encoding)
    except UnicodeEncodeError:
        plain = text.translate(_ASCII)
        return plain.encode(encoding, "backslashreplace").decode(encoding)
    return text
