"""Management commands as choices of the job picker. Their options have an input of their own."""

from __future__ import annotations

import contextlib
from typing import Any

from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.commands.command_names import (
    allowed_commands,
    command_label,
    is_command,
    parse_command,
)


def choice_for(job: str, arguments: Any) -> str:
    """Return the choice that represents a stored job with its arguments."""
    if job != MANAGEMENT_COMMAND or not isinstance(arguments, dict):
        return job
    choice = command_label(str(arguments.get("command")))
    return choice if choice in allowed_commands() else job


def command_name(choice: str) -> str:
    """Return the command that a choice names, or "" if it names a job."""
    with contextlib.suppress(ValueError):
        command = parse_command(choice)[0] if is_command(choice) else ""
        if choice == command_label(command):
            return command
    return ""


def job_name(choice: str) -> str:
    """Return the job that is stored for a choice."""
    return MANAGEMENT_COMMAND if command_name(choice) else choice
