"""Describe a management command and validate its arguments, without running it.

Only commands in ``MANAGEMENT_COMMANDS`` are imported. A command that cannot be loaded in this
process is not validated, because it may still work on a node. Nor is one that overrides
``run_from_argv()``, because it may accept more than its parser does.
"""

import argparse
import logging
import re
from collections.abc import Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

from django.core.management import CommandError, CommandParser, get_commands
from django.core.management.base import DjangoHelpFormatter
from django.utils.text import Truncator
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.jobs.commands.command_line import load_command, reads_command_line
from distcron_app.jobs.secrets.masking import MASK, find_secrets, mask
from distcron_app.runtime.private_apis import has_private

logger = logging.getLogger("distcron.jobs")

_COMMON_OPTIONS = {"--help", *DjangoHelpFormatter.show_last}
_MAX_MESSAGE_LENGTH = 300
_MAX_FLAGS = 20
# Argument types whose result is the same on every host.
_PURE_TYPES = (None, str, int, float, Decimal, UUID, date.fromisoformat, datetime.fromisoformat)
_OPTION_NAME = re.compile(r"--[\w-]*[= ]?|-[A-Za-z][= ]?|")


def describe_command(name: str) -> tuple[str, str]:
    """Return a command's help text, and its usage without the options that all commands have."""
    parser = _load_parser(name)
    if parser is None:
        return _("This command cannot be loaded here, so its arguments are not checked."), ""
    # Show only the help text if the parser is not argparse's, as with django-click.
    if not (isinstance(parser, argparse.ArgumentParser) and has_private(parser, "_actions")):
        return Truncator(str(load_command(name).help or "")).chars(_MAX_MESSAGE_LENGTH), ""
    own = [each for each in parser._actions if _COMMON_OPTIONS.isdisjoint(each.option_strings)]
    formatter = argparse.HelpFormatter(parser.prog, width=10_000)
    formatter.add_usage(None, own, [], prefix="")
    # Strip the colour codes that argparse adds if the process has a terminal.
    usage = re.sub(r"\x1b\[[\d;]*m", "", formatter.format_help()).strip()
    return Truncator(parser.description or "").chars(_MAX_MESSAGE_LENGTH), usage


def command_error(name: str, args: Sequence[str], *, syntax_only: bool = False) -> str:
    """Return why the command's parser rejects ``args``, with secrets masked, or "".

    With ``syntax_only``, errors from the command's own types and actions are ignored, because they
    may depend on files that exist only on the node.
    """
    parser = _load_parser(name)
    if parser is None or reads_command_line(name):
        return ""
    if not has_private(parser, "_actions", "_print_message", "_read_args_from_files"):
        return ""
    _disable_io(parser)
    checker = _copy_syntax(parser, CommandParser(add_help=False)) if syntax_only else parser
    error = _parse(checker, args)
    # With ``syntax_only``, ``checker`` is a copy of the parser without its custom types and
    # actions. Report the copy's error only if the command's own parser fails too, because that
    # parser may accept more, such as --help alone.
    if not error or (syntax_only and not _parse(parser, args)):
        return ""
    arguments = {"command": name, "args": list(args)}
    error = mask(_without_stray_values(error, args), arguments)
    # mask() skips very short secrets, because they match ordinary text. Hide those too if they
    # appear as a whole word.
    for secret in set(find_secrets(arguments)):
        error = re.sub(rf"(?<![\w-]){re.escape(secret)}(?!\w)", MASK, error)
    problem = Truncator(error).chars(_MAX_MESSAGE_LENGTH)
    message = f"manage.py {name}: {problem}"
    words = [word for arg in args for word in (arg.split() if arg.startswith("-") else [arg])]
    if words != list(args) and not _parse(checker, words):
        hint = _("Give an option and its value as separate items, or join them with “=”.")
        return f"{message}. {hint}"
    return message


def _without_stray_values(error: str, args: Sequence[str]) -> str:
    """Mask the argument values that a parser error quotes, unless a known option took them.

    Such a value may be a secret whose option name was mistyped.
    """
    subject, colon, rest = error.partition(": ")
    if subject.startswith("argument -"):
        return re.sub("(?<=ignored explicit argument ).*", MASK, error)
    if subject.endswith("required"):
        return error
    problem, choose, choices = rest.partition(" (choose from ") if colon else (error, "", "")
    forms = {form for arg in args if arg.strip() for form in (arg, repr(arg)[1:-1])}
    # Also match an argument without its leading flags. If -q is a known flag, recent versions of
    # argparse report "-qPvalue" as "-Pvalue".
    joined = [arg for arg in args if re.match(r"-\w", arg)]
    forms |= {f"-{arg[start:]}" for arg in joined for start in range(2, len(arg))[:_MAX_FLAGS]}
    words = "|".join(map(re.escape, sorted(forms, key=len, reverse=True))) or "(?!)"

    def name_only(word: re.Match[str]) -> str:
        name: str = _OPTION_NAME.findall(word[0])[0]
        return name if name == word[0] else name + MASK

    problem = re.sub(rf"(?<![\w-])(?:{words})(?![\w-])", name_only, problem)
    return f"{subject}: {problem}{choose}{choices}" if colon else problem


def _load_parser(name: str) -> Any:
    if name not in get_commands() or name not in get_config().management_commands:
        return None
    try:
        parser = load_command(name).create_parser("manage.py", name)
    except Exception, SystemExit:  # importing project code can raise anything
        logger.warning("command_not_loaded command=%s", name, exc_info=True)
        return None
    return parser


class _ReadsFile(Exception):
    """The arguments name a file of further arguments, which only the node should read."""


def _disable_io(parser: Any) -> None:
    """Keep the parser from printing help and opening files during validation.

    An argument of type ``FileType("w")`` would otherwise truncate its file.
    """

    def refuse_files(args: list[str]) -> list[str]:
        if any(arg.startswith(tuple(parser.fromfile_prefix_chars)) for arg in args):
            raise _ReadsFile
        return args

    parser._print_message = lambda *args: None
    parser._read_args_from_files = refuse_files
    for action in parser._actions:
        if isinstance(action.type, argparse.FileType) or action.type is open:
            action.type = None
        if action.nargs == argparse.PARSER:
            for subparser in action.choices.values():
                _disable_io(subparser)


class _Ignore(argparse.Action):
    def __call__(self, *args: Any, **kwargs: Any) -> None:
        pass


def _copy_syntax(parser: Any, copy: argparse.ArgumentParser) -> argparse.ArgumentParser:
    """Add the arguments of ``parser`` to the empty parser ``copy``, and return ``copy``.

    Custom actions are left out. So are custom types, unless the argument has choices.
    """
    copy.prefix_chars, copy.allow_abbrev = parser.prefix_chars, parser.allow_abbrev
    for action in parser._actions:
        if action.nargs == argparse.PARSER:
            commands = copy.add_subparsers(dest=action.dest, required=action.required)
            for name, subparser in action.choices.items():
                _copy_syntax(subparser, commands.add_parser(name, add_help=False))
            continue
        names = action.option_strings or [action.dest]
        added = copy.add_argument(*names, action=_Ignore)
        added.nargs, added.required, added.metavar = action.nargs, action.required, action.metavar
        if action.choices or action.type in _PURE_TYPES:
            # Treat empty choices as unrestricted: they may list the files of a folder that is empty
            # on this host.
            added.choices = action.choices or None
            added.type, added.default = action.type, action.default
    return copy


def _parse(parser: argparse.ArgumentParser, args: Sequence[str]) -> str:
    try:
        parser.parse_args(list(args))
    except CommandError as error:
        return str(error).removeprefix("Error: ")
    except SystemExit as error:  # --help and --version exit with 0
        return _("the arguments are invalid") if error.code else ""
    except _ReadsFile, OSError:  # accept a file that cannot be read here; the node may have it
        return ""
    except Exception as error:  # noqa: BLE001 - a custom argument type can raise anything
        return f"{type(error).__name__}: {error}"
    return ""
