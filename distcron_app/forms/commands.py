"""Management commands as choices of the job picker, with their arguments as a command line.

The choice ``manage.py NAME`` exists only in the form. It is stored as the built-in job with the
arguments ``command`` and ``args``. Job names have no spaces, so they cannot clash with it.
"""

from __future__ import annotations

import shlex
from typing import Any

from distcron_app.conf import get_config
from distcron_app.jobs.arguments import SIZE_LIMIT_BYTES
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND

# shlex takes quadratic time for a long word. Quoting turns one character into at most five.
MAX_LINE_LENGTH = 5 * SIZE_LIMIT_BYTES
_PREFIX = "manage.py "


def allowed_choices() -> list[str]:
    """Return a choice for each command in ``MANAGEMENT_COMMANDS``."""
    return sorted({_PREFIX + name for name in get_config().management_commands})


def choice_for(job: str, arguments: Any) -> str:
    """Return the choice that represents a stored job with its arguments."""
    if job != MANAGEMENT_COMMAND or not isinstance(arguments, dict):
        return job
    choice = f"{_PREFIX}{arguments.get('command')}"
    return choice if choice in allowed_choices() else job


def command_name(choice: str) -> str:
    """Return the command that a choice names, or "" if it names a job."""
    return choice.removeprefix(_PREFIX) if choice.startswith(_PREFIX) else ""


def job_name(choice: str) -> str:
    """Return the job that is stored for a choice."""
    return MANAGEMENT_COMMAND if command_name(choice) else choice


def join_args(args: Any) -> str:
    """Return ``args`` as a command line, with shell quoting."""
    return shlex.join(map(str, args)) if isinstance(args, list) else str(args or "")


def split_args(line: str) -> list[str] | None:
    """Split a command line like a shell, without expansion.

    Return None if it is incomplete or too long.
    """
    if len(line) > MAX_LINE_LENGTH:
        return None
    try:
        return shlex.split(line)
    except ValueError:
        return None
