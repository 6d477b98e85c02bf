"""Write schedules as crontab lines."""

import shlex
from collections.abc import Iterable

from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.shell_environment import HOME
from distcron_app.jobs.registry import masked_arguments
from distcron_app.models import Schedule
from distcron_app.timetable.translation import to_debian
from distcron_app.transfer.allowlists import is_secret
from distcron_app.transfer.crontab.commands import ASSIGNMENT, CRON_PATH


def as_crontab(schedules: Iterable[Schedule], *, manage: str) -> tuple[list[str], int]:
    """Return the lines of a crontab, and how many schedules only appear there as a comment.

    ``manage`` is the shell command that runs this project's management commands.
    """
    lines: list[str] = []
    skipped = 0
    zone = None
    for schedule in sorted(schedules, key=lambda each: (each.timezone, each.key)):
        if schedule.timezone != zone:
            zone = schedule.timezone
            lines += ["", f"CRON_TZ={zone}"]
        command = _command(schedule, manage)
        problem = _command_problem(schedule, command) or _timing_problem(schedule)
        lines.append(f"# {schedule.key}: {' '.join((problem or schedule.in_words()).split())}")
        if problem:
            skipped += 1
            continue
        prefix = "" if schedule.state == Schedule.State.ACTIVE and schedule.runs_here else "# "
        lines += [f"{prefix}{to_debian(rule)} {command}" for rule in schedule.cron.splitlines()]
    return lines, skipped


def _command(schedule: Schedule, manage: str) -> str:
    arguments = schedule.arguments
    if schedule.job == MANAGEMENT_COMMAND:
        words = [
            manage,
            shlex.join([str(arguments.get("command")), *(arguments.get("args") or [])]),
        ]
    elif schedule.job == SHELL_COMMAND:
        directory = arguments.get("cwd") or HOME
        words = [] if directory == HOME else ["cd", shlex.quote(directory), "&&"]
        for name, value in (arguments.get("env") or {}).items():
            if (name, value) != ("PATH", CRON_PATH):
                words.append(f"{name}={shlex.quote(value)}")
        words.append(shlex.join(arguments.get("argv") or []))
    else:
        return ""
    return " ".join(words).replace("%", "\\%")


def _command_problem(schedule: Schedule, command: str) -> str:
    if not command:
        return _("%s is Python code") % schedule.job
    if "\n" in command or "\r" in command:
        return _("its command has several lines")
    if "\\\\%" in command:
        return _("cron has no equivalent of %s") % "\\%"
    for name, value in (schedule.arguments.get("env") or {}).items():
        if is_secret(name, value) or not ASSIGNMENT.fullmatch(f"{name}="):
            return _("the variable %s is secret or has an invalid name") % str(name)
    if masked_arguments(schedule.arguments, schedule.job) != schedule.arguments:
        return _("its command contains a secret")
    return ""


def _timing_problem(schedule: Schedule) -> str:
    if schedule.kind != Schedule.Kind.CRON:
        return _("not a cron schedule: %s") % schedule.in_words()
    try:
        if not all(map(to_debian, schedule.cron.splitlines())):
            return _("cron does not support this expression: %s") % schedule.cron
    except TimetableError as error:
        return str(error.message)
    unsupported = {
        "starts_at": schedule.starts_at and schedule.starts_at > database_now(),
        "ends_at": schedule.ends_at,
        "max_runs": schedule.max_runs,
        "calendar": schedule.calendar_id,
        "gap": schedule.gap != Schedule.Gap.SHIFT,
        "fold": schedule.fold != Schedule.Fold.FIRST,
    }
    names = [name for name, is_set in unsupported.items() if is_set]
    return _("cron has no equivalent of %s") % ", ".join(names) if names else ""
