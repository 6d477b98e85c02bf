"""Convert between jobs and the job picker's choices, which list each management command.

A command's options are not part of the choice; they have their own input.
"""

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
    """Return the job picker's choice for a stored job and its arguments.

    This is the job's name, or "manage.py NAME" for an allowed management command.
    """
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
    """Return the job name to store for a choice. All management commands share one job."""
    return MANAGEMENT_COMMAND if command_name(choice) else choice
