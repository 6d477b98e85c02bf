"""Build the argument parser and help text of ``schedulerctl``."""

from __future__ import annotations

import argparse
import shutil
from collections.abc import Collection, Iterator

from django.core.management.base import CommandParser
from django.utils.functional import lazy
from django.utils.translation import gettext as _

from distcron_app.management.cli.arguments import (
    HelpFormatter,
    SubcommandParser,
    add_django_flags,
    add_output_flags,
)
from distcron_app.management.cli.output.width import wrap
from distcron_app.management.cli.registry import ALIASES, GROUPS, NAMES, Subcommand, load_subcommand


def add_subcommands(parser: CommandParser, words: Collection[str] | None = None) -> None:
    """Add all subcommands to the parser.

    If the command line's ``words`` are given, import only the subcommands among them, to start
    faster. The others get a stub.
    """
    parser.description = lazy(_description, str)()
    parser.epilog = _exit_codes()
    parser.formatter_class = HelpFormatter
    # Turn off Python 3.14's suggestions, which offer merely similar names, such as "pause" for
    # "unpause".
    vars(parser)["suggest_on_error"] = False
    subparsers = parser.add_subparsers(
        dest="verb", metavar="SUBCOMMAND", help=argparse.SUPPRESS, parser_class=SubcommandParser
    )
    # Set the usage only now, because add_subparsers() would copy it into the usage of every
    # subcommand.
    parser.usage = "%(prog)s SUBCOMMAND [...]"
    for name in NAMES:
        aliases = [alias for alias, target in ALIASES.items() if target == name]
        if words is not None and not {name, *aliases}.intersection(words):
            # Add a stub, so that error messages still list this subcommand.
            subparsers.add_parser(name, aliases=aliases, add_help=False)
            continue
        subcommand = load_subcommand(name)
        notes = (_("Also available as: %s") % alias for alias in aliases)
        subparser = subparsers.add_parser(
            name,
            aliases=aliases,
            description="\n".join((str(subcommand.HELP), *notes)),
            epilog=_examples(name, subcommand),
            formatter_class=HelpFormatter,
        )
        subcommand.add_arguments(subparser)
        add_output_flags(subparser, default=argparse.SUPPRESS)
        add_django_flags(subparser)


def _description() -> str:
    summary = _("Inspect and manage schedules, runs, nodes and locks.")
    hint = _("Use SUBCOMMAND --help for its options and examples.")
    return "\n\n".join((f"{summary}\n{hint}", *_group_help()))


def _group_help() -> Iterator[str]:
    """Yield each group's section of the help, wrapped to the terminal."""
    indent = max(map(len, NAMES)) + 4
    width = max(20, shutil.get_terminal_size().columns - indent - 2)
    for title, names in GROUPS:
        lines = [f"{title}:"]
        for name in names:
            first, *rest = wrap(str(load_subcommand(name).HELP), width)
            lines += [f"  {name}".ljust(indent) + first, *(" " * indent + line for line in rest)]
        yield "\n".join(lines)


def _exit_codes() -> str:
    codes = (
        (0, _("success")),
        (1, _("the run or a health check failed")),
        (2, _("invalid usage")),
        (3, _("some entries were skipped")),
        (4, _("not found")),
        (5, _("refused: busy, no permission, or not confirmed")),
        (6, _("the database or lock backend is unavailable")),
        (7, _("timed out waiting")),
        (130, _("interrupted")),
    )
    return "\n".join((_("exit codes:"), *(f"  {code:<4} {text}" for code, text in codes)))


def _examples(name: str, subcommand: Subcommand) -> str:
    command = f"python manage.py schedulerctl {name}"
    lines = (f"  {command} {example}".rstrip() for example in subcommand.EXAMPLES)
    return "\n".join((_("examples:"), *lines))
