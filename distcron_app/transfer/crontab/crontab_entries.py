"""Check one crontab line and choose how to run it."""

import dataclasses
import itertools
import re
from collections.abc import Sequence

from django.utils.translation import gettext as _

from distcron_app.errors import TimetableError
from distcron_app.timetable.crontab import CrontabLine, continues_expression
from distcron_app.timetable.grammar import canonical
from distcron_app.timetable.text.warnings import cron_warnings
from distcron_app.timetable.zones import parse_zone
from distcron_app.transfer.allowlists import missing_entries, runs_anything
from distcron_app.transfer.crontab.commands import (
    SHELL_WORDS,
    ProgramNotFound,
    Step,
    Translation,
    as_management_commands,
    as_program,
    as_shell_script,
    find_program,
    own_locks,
)
from distcron_app.transfer.crontab.shell_syntax import (
    UNKNOWN,
    BeyondLimit,
    NeedsShell,
    ShellSyntaxError,
    tokenize,
)
from distcron_app.transfer.crontab.wrappers import LockKeys, Wrapped, locks_of, policies

_USER_NAME = re.compile(r"[A-Za-z_][\w.-]*", re.ASCII)
_COMMON_USERS = frozenset(
    {"root", "www-data", "www", "nobody", "daemon", "apache", "postgres", "ubuntu", "ec2-user"}
    | {"deploy", "app", "django", "web", "admin", "user", "pi", "vagrant"}
)
# Word processors and web pages substitute these characters for spaces, hyphens and quotes.
_TYPOGRAPHIC = re.compile(
    "^[^'\"]*?([\xa0\u200b\u202f]|(?:^|(?<==))[\u2018\u201c]|^[\u2013\u2014](?=.))"
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A checked line. ``translations`` lists the ways to run it, the chosen one first."""

    line: CrontabLine
    timezone: str = ""
    translations: Sequence[Translation] = ()
    notes: Sequence[str] = ()
    problem: str = ""


class _InvalidLine(Exception):
    pass


def read_entry(line: CrontabLine, *, timezone: str, with_shell: bool) -> Entry:
    """Return the entry for a line, with a ``problem`` if it cannot be imported."""
    try:
        _check_expression(line)
        warnings = cron_warnings(line.rule)
        line = _checked_command(_without_user_column(line))
        timezone = parse_zone(line.variables.get("CRON_TZ") or timezone)
    except _InvalidLine as error:
        return Entry(line=line, problem=str(error))
    except TimetableError as error:
        return Entry(line=line, problem=str(error.message))
    direct, obstacle = _without_shell(line)
    script = as_shell_script(line)
    usable = [*direct, script] if with_shell else direct
    chosen = next((each for each in usable if not not_allowed(each)), [*direct, script][0])
    notes = [*warnings, *chosen.notes]
    if direct and direct[0].manage_path and chosen is not direct[0]:
        message = _("To run it as a management command, allow %s and import again.")
        notes.append(message % ", ".join(entry for _name, entry in not_allowed(direct[0])))
    if line.user:
        notes.append(_("Runs as the node's user, not as %s.") % line.user)
    return Entry(
        line=line,
        timezone=timezone,
        translations=[chosen, *direct, script],
        notes=notes,
        problem="" if usable else obstacle,
    )


def with_policies(entries: Sequence[Entry]) -> list[Entry]:
    """Return a crontab's entries with the schedule options that replace their wrappers.

    A program keeps its own ``flock``. It gets a concurrency key too if it shares its lock file with
    a management command, which no longer locks that file.
    """
    enabled = [entry for entry in entries if entry.translations and not entry.line.is_disabled]
    steps = [step for entry in enabled for step in entry.translations[0].steps]
    replaced = {lock.operands[0] for step in steps for lock in locks_of(step.wrappers)}

    def wrappers_of(step: Step) -> list[Wrapped]:
        shared = (lock for lock in locks_of(own_locks(step)) if lock.operands[0] in replaced)
        return [*step.wrappers, *shared]

    keys = LockKeys(map(wrappers_of, steps))

    def convert(entry: Entry) -> Entry:
        chosen, *others = entry.translations
        converted: list[Step] = []
        notes = list(entry.notes)
        for step in chosen.steps:
            earlier = converted[-1].wrappers if converted else ()
            if converted and step.operator != "&&" and _may_be_skipped(converted[-1]):
                notes.append(_("If a command is skipped for its lock, the later ones do not run."))
            options, added = policies(wrappers_of(step), keys, earlier=earlier)
            converted.append(dataclasses.replace(step, policies=options))
            notes += [note.replace(UNKNOWN, "…") for note in added]
        translations = [dataclasses.replace(chosen, steps=converted), *others]
        return dataclasses.replace(entry, translations=translations, notes=[*dict.fromkeys(notes)])

    return [convert(entry) if entry.translations else entry for entry in entries]


def _may_be_skipped(step: Step) -> bool:
    options = step.policies
    return bool(options.get("overlap") == "skip" or options.get("start_deadline_seconds"))


def not_allowed(translation: Translation) -> tuple[tuple[str, str], ...]:
    """Return the allowlist entries that are missing for any step."""
    entries = (missing_entries(step.job, step.arguments) for step in translation.steps)
    return tuple(dict.fromkeys(itertools.chain.from_iterable(entries)))


def _without_shell(line: CrontabLine) -> tuple[list[Translation], str]:
    """Return the translations that need no shell, and the first reason why a shell is needed."""
    translations, obstacle = [], ""
    for translate in (as_management_commands, as_program):
        try:
            translation = translate(line)
        except BeyondLimit as error:
            remedy = _("Move the command into a script, or add --shell.")
            obstacle = obstacle or f"{error} {remedy}"
        except NeedsShell as error:
            if isinstance(error, ProgramNotFound):
                message = _("%r was not found on this host. Write its absolute path.")
            else:
                message = _("Needs a shell for %r. Move the command into a script, or add --shell.")
            obstacle = obstacle or message % str(error).replace(UNKNOWN, "…")[:60]
        else:
            translations += [translation] if translation else []
    return translations, obstacle


def _check_expression(line: CrontabLine) -> None:
    if line.rule.lower() == "@reboot":
        raise _InvalidLine(_("@reboot is not supported. Use a service unit."))
    words = f"{line.user} {line.command}".split()
    if line.rule.lower() == "@every":
        canonical(" ".join([line.rule, *words[:1]]))
    extra = list(itertools.takewhile(continues_expression, words))
    if extra and not find_program(extra[0], line.variables):
        message = _("%r follows the cron expression but is not a command.") % " ".join(extra)[:60]
        try:
            canonical(" ".join([line.rule, *extra]))
        except TimetableError as error:
            message = f"{message} {error.message}"
        raise _InvalidLine(message)
    if line.user and (not _USER_NAME.fullmatch(line.user) or _is_launcher(line.user)):
        message = _("%r is not a user name. Add the user column, or import without --system.")
        raise _InvalidLine(message % line.user[:60])
    if not line.command or line.command.startswith("#"):
        raise _InvalidLine(_("Expected a cron expression followed by a command."))
    canonical(line.rule, spread_key=line.command)


def _is_launcher(word: str) -> bool:
    return word in SHELL_WORDS or (runs_anything(word) and word not in ("node", "docker"))


def _without_user_column(line: CrontabLine) -> CrontabLine:
    """Return the line with its user name split off, if it has one although --system is unset.

    This is done only before a ``manage.py`` call. If another command seems to follow a user name,
    raise an error that suggests --system.
    """
    user, *rest = line.command.split(None, 1)
    if line.user or not rest or not _USER_NAME.fullmatch(user) or user in SHELL_WORDS:
        return line
    following = rest[0].split()[0]
    is_program = runs_anything(user) or find_program(user, line.variables) or user.endswith(".sh")
    if following.startswith("-") or (is_program and following != "cd"):
        return line
    shifted = dataclasses.replace(line, user=user, command=rest[0])
    try:
        if as_management_commands(shifted):
            return shifted
    except NeedsShell:
        return shifted
    starts_command = re.match(r"[./(~$]|\w+=", following) or _is_launcher(following)
    if user in _COMMON_USERS or starts_command or find_program(following, line.variables):
        message = _(
            "%r looks like a user name. Add --system if the crontab has a user column; "
            "otherwise write the program's absolute path."
        )
        raise _InvalidLine(message % user[:60])
    return line


def _checked_command(line: CrontabLine) -> CrontabLine:
    percent = _("Cron ends the command at the first percent sign. Put a backslash before each one.")
    try:
        tokens = tokenize(line.command)
    except ShellSyntaxError:
        incomplete = _("The command is incomplete. Check its quotes and operators.")
        raise _InvalidLine(incomplete if line.given is None else percent) from None
    for token in tokens:
        if match := _TYPOGRAPHIC.match(token.text):
            message = _("The command contains %r. Replace it with a plain space, hyphen or quote.")
            raise _InvalidLine(message % match[1])
    if tokens[-1].end < len(line.command):
        # Cron passes the text after a percent sign to the command as input ("given"). The command
        # ends in a shell comment here, so that text is only the rest of the comment. Drop it.
        return dataclasses.replace(line, given=None)
    if line.given is not None and (tokens[-1].text.startswith("+") or "://" in tokens[-1].text):
        raise _InvalidLine(percent)
    return line
