"""Read the standard error of a process that failed, which may quote the project's settings."""

from __future__ import annotations

import re

from distcron_app.jobs.secrets.masking import masked_data

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
# The margin that Python prints beside an ExceptionGroup's traceback. This matches only the
# outermost group, so its members stay indented once the margin is removed.
_GROUP_MARGIN = re.compile(r"^  [+|] ", re.MULTILINE)
# The second alternative is for a syntax error in the main script, which is printed with a location
# but without the "Traceback" heading.
_EXCEPTION_LINE = re.compile(
    r"Traceback \(most recent call last\):\n(?: .*\n)++([\w.<>]+(?::.*)?)$"
    r"|^ .*\n((?:Syntax|Indentation|Tab)Error: .*)",
    re.MULTILINE,
)


def hide_credentials(text: str) -> str:
    """Mask the secrets in a process's error output, and remove colour codes.

    Secrets are found with the same patterns as in job arguments. Each line is read separately, so
    that an unclosed quote does not affect the next ones.
    """
    return "".join(masked_data(line, {}) for line in _COLOUR.sub("", text).splitlines(True))


def exception_line(stderr: str) -> str:
    """Return the unmasked type and first message line of the last traceback, or "" if none."""
    text = _GROUP_MARGIN.sub("", _COLOUR.sub("", stderr).replace("\r\n", "\n"))
    lines = _EXCEPTION_LINE.findall(text)
    return "".join(lines[-1]) if lines else ""
