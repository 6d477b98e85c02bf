"""Read the standard error of a process that failed, which may quote the project's settings."""

from __future__ import annotations

import re

from distcron_app.jobs.secrets.masking import masked_data

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
# Only the outermost group's lines have this margin, so its members stay indented without it.
_GROUP_MARGIN = re.compile(r"^  [+|] ", re.MULTILINE)
# A syntax error in the main script has a location, but no heading.
_EXCEPTION_LINE = re.compile(
    r"Traceback \(most recent call last\):\n(?: .*\n)++([\w.<>]+(?::.*)?)$"
    r"|^ .*\n((?:Syntax|Indentation|Tab)Error: .*)",
    re.MULTILINE,
)


def hide_credentials(text: str) -> str:
    """Mask the secrets that the patterns for job arguments find, and remove colour codes.

    Each line is read separately, so that an unclosed quote does not affect the next ones.
    """
    return "".join(masked_data(line, {}) for line in _COLOUR.sub("", text).splitlines(True))


def exception_line(stderr: str) -> str:
    """Return the unmasked type and first message line of the last traceback, or "" if none."""
    text = _GROUP_MARGIN.sub("", _COLOUR.sub("", stderr).replace("\r\n", "\n"))
    lines = _EXCEPTION_LINE.findall(text)
    return "".join(lines[-1]) if lines else ""
