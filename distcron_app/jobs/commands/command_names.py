"""Handle job names of the form ``manage.py NAME OPTIONS``, which stand for a management command.

Such a name is stored as the built-in job with the arguments ``command`` and ``args``. The names of
registered jobs have no spaces, so they cannot clash with it.
"""

import re
import shlex
from collections.abc import Mapping
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.conf.config import get_valid_config
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import SIZE_LIMIT_BYTES, too_large_message
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND

PREFIX = "manage.py "
# Limit the length because shlex takes quadratic time for a long word. Any storable arguments still
# fit, since quoting turns one character into at most five.
MAX_LINE_LENGTH = 5 * SIZE_LIMIT_BYTES
_SPELLINGS = re.compile(r"\s*+(?:python[0-9.]*+\s++)?(?:\./)?manage\.py(?:\s++|\Z)")
_SUBSTITUTION = r"`|\$(?=[\w{(?!#@*$-])"
# The first group is the text in double quotes, and the second is unquoted syntax.
_QUOTED_OR_SYNTAX = re.compile(
    r"""\\.|'[^']*+'|"((?:\\.|[^"\\])*+)"|"""
    rf"([|&;<>]{{1,2}}|[()*?\[]|{_SUBSTITUTION}|(?<![^\s=])~|(?<!\S)#)",
    re.DOTALL,
)
_ESCAPE_OR_SUBSTITUTION = re.compile(rf"\\.|({_SUBSTITUTION})", re.DOTALL)


def is_command(name: object) -> bool:
    """Return whether a job name is a ``manage.py`` line, even an invalid one."""
    return isinstance(name, str) and bool(_SPELLINGS.match(name)) and name not in registry.names()


def stored_job(name: str) -> str:
    """Return the job to store for a name: the built-in job if it is a ``manage.py`` line."""
    return MANAGEMENT_COMMAND if is_command(name) else name


def without_prefix(text: str) -> str:
    """Return the text after a leading ``manage.py``, or the whole text if it has none."""
    prefix = _SPELLINGS.match(text)
    return text[prefix.end() :] if prefix else text


def parse_command(name: str) -> tuple[str, list[str]]:
    """Return the command and the options of a name for which ``is_command()`` holds.

    Raise ValueError. Its message does not quote the line, which may contain a secret.

    >>> parse_command("python manage.py send_report --title 'Q1 sales'")
    ('send_report', ['--title', 'Q1 sales'])
    """
    line = without_prefix(name)
    words = split_args(line)
    if words is None:
        raise ValueError(line_problem(line))
    if not words or words[0][:1] in ("", "-"):
        message = _('The command name is missing. Write the job as one text: "%s".')
        raise ValueError(message % f"{PREFIX}NAME OPTIONS")
    return words[0], words[1:]


def command_arguments(name: str, given: object = None) -> dict[str, Any]:
    """Return the arguments to store for a ``manage.py`` line, merged with any ``given`` ones.

    Raise ValueError if the line is invalid, or if it contradicts the given arguments.
    """
    command, args = parse_command(name)
    named: dict[str, Any] = {"command": command} | ({"args": args} if args else {})
    given = {} if given is None else given
    if not isinstance(given, Mapping) or any(given.get(k, v) != v for k, v in named.items()):
        raise ValueError(
            _(
                "The job name and the arguments give different commands or options. "
                "Write them only in the job name."
            )
        )
    return {**named, **given}


def command_label(command: str) -> str:
    """Return ``manage.py COMMAND``, the job name that is displayed for a command."""
    return PREFIX + command


def command_line(job: str, arguments: Any) -> str:
    """Return a stored job as a ``manage.py`` line with its secrets masked, or "" if it is not one.

    Arguments that a line would misrepresent, such as invalid or unprintable ones, also give "".
    """
    if job != MANAGEMENT_COMMAND:
        return ""
    shown = registry.masked_arguments(arguments, job)
    command, args = shown.pop("command", None), shown.pop("args", None) or []
    if shown or not command or not isinstance(args, list):
        return ""
    if not all(isinstance(word, str) and word.isprintable() for word in (command, *args)):
        return ""
    return f"{command_label(command)} {join_args(args)}" if args else command_label(command)


def shown_name(job: str, arguments: Any) -> str:
    """Return the name to display for a stored job: its ``manage.py`` line, or else ``job``."""
    return command_line(job, arguments) or job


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


def line_problem(line: str) -> str:
    """Return why ``split_args()`` rejects the line, or ""."""
    if len(line) > MAX_LINE_LENGTH:
        return too_large_message()
    if split_args(line) is None:
        return _("Close the quotation mark, or remove the final backslash.")
    return ""


def shell_syntax(line: str) -> str:
    """Return the first symbol of a valid line that a shell would act on, or "".

    >>> shell_syntax('dumpdata -o "db-$(date +%F).json"'), shell_syntax("report --title '> $5'")
    ('$', '')
    """
    for match in _QUOTED_OR_SYNTAX.finditer(line):
        in_quotes = _ESCAPE_OR_SUBSTITUTION.findall(match[1] or "")
        if symbol := match[2] or next(filter(None, in_quotes), ""):
            return str(symbol)
    return ""


def shell_warning(line: str) -> str:
    """Return a warning if a typed line has shell syntax, or "".

    The warning quotes only the symbol, because any word of the line may be a secret.
    """
    if line_problem(line) or not (symbol := shell_syntax(line)):
        return ""
    message = _(
        "The command gets “%s” as plain text, because no shell runs it. If you need a shell, "
        "schedule a script instead. Otherwise, put the text in single quotes to hide this warning."
    )
    return message % symbol


def allowed_commands(text: str = "") -> list[str]:
    """Return "manage.py NAME" for each of the ``MANAGEMENT_COMMANDS`` that matches ``text``."""
    names = sorted(set(map(command_label, get_valid_config().management_commands)))
    part = command_label(without_prefix(text)) if is_command(text) else text
    return [name for name in names if part.lower() in name.lower()]
