"""Work out which allowlist entries the settings lack for imported commands."""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from distcron_app.conf import get_config
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.shell_environment import (
    SHELLS,
    is_allowed_directory,
    is_allowed_variable,
)
from distcron_app.jobs.secrets.masking import masked_arguments
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.jobs.sending.sent_tasks import is_allowed
from distcron_app.transfer.crontab.wrappers import WRAPPER_PROGRAMS
from distcron_app.transfer.importer import ImportEntry

_INTERPRETER = re.compile(r"(python|pypy|perl|ruby|php|node)[\d.]*")
_OTHER_LAUNCHERS = frozenset({"find", "xargs", "awk", "ssh", "manage.py", "django-admin"})
_UNSAFE_COMMANDS = frozenset({"shell", "shell_plus", "dbshell", "runscript", "locked"})


def missing_entries(job: object, arguments: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a (setting, entry) pair for each allowlist entry that a job needs but is missing.

    An entry is something that the job's arguments name, such as a management command, a program, or
    an environment variable.
    """
    config = get_config()
    if job == MANAGEMENT_COMMAND and arguments["command"] not in config.management_commands:
        yield "MANAGEMENT_COMMANDS", arguments["command"]
    if job == CELERY_TASK and not is_allowed(arguments.get("task", ""), config.celery_tasks):
        yield "CELERY_TASKS", str(arguments.get("task"))
    if job != SHELL_COMMAND:
        return
    program = arguments["argv"][0]
    if program not in config.shell_commands:
        yield "SHELL_COMMANDS", program
    if posixpath.basename(program) in SHELLS:
        return
    for name, value in arguments.get("env", {}).items():
        if not is_allowed_variable(name, value):
            yield "SHELL_ENVIRONMENT", name if is_secret(name, value) else f"{name}={value}"
    if arguments.get("cwd") and not is_allowed_directory(arguments["cwd"]):
        yield "SHELL_DIRECTORIES", arguments["cwd"]


def required_settings(entries: Iterable[ImportEntry]) -> dict[str, list[str]]:
    """Return the complete new value of each allowlist setting that lacks an entry."""
    missing = {entry for each in entries for entry in each.not_allowed}
    required: dict[str, list[str]] = {}
    for setting, entry in sorted(missing):
        required.setdefault(setting, list(getattr(get_config(), setting.lower()))).append(entry)
    return required


def unsafe_entries(entries: Iterable[ImportEntry]) -> list[str]:
    """Return the missing entries that would let a schedule's editor run arbitrary code."""
    unsafe = {
        entry
        for each in entries
        for setting, entry in each.not_allowed
        if (setting == "SHELL_COMMANDS" and runs_anything(entry))
        or (setting == "MANAGEMENT_COMMANDS" and entry in _UNSAFE_COMMANDS)
    }
    return sorted(unsafe)


def runs_anything(program: str) -> bool:
    """Return whether the program is known to run whatever its arguments name."""
    name = posixpath.basename(program)
    return name in WRAPPER_PROGRAMS | _OTHER_LAUNCHERS or bool(_INTERPRETER.fullmatch(name))


def is_secret(name: str, value: str) -> bool:
    """Return whether a variable is masked when it is displayed."""
    return masked_arguments({name: value}) != {name: value}
