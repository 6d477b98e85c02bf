"""The subcommands of ``schedulerctl``, with their parser, help and suggestions.

To add one, create its module in ``subcommands/`` and list its name in ``GROUPS``.
"""

import argparse
import keyword
import shutil
from collections.abc import Collection, Iterator, Sequence
from importlib import import_module
from typing import Any, Protocol, cast

from django.core.management.base import CommandParser
from django.utils.functional import lazy
from django.utils.translation import gettext as _

from distcron_app.conf.suggestions import close_names
from distcron_app.management.cli.arguments import (
    HelpFormatter,
    SubcommandParser,
    add_django_flags,
    add_output_flags,
)
from distcron_app.management.cli.output.console import Console, wrap
from distcron_app.queries.json_schema import Schemas
from distcron_app.text.language import gettext_lazy

GROUPS = (
    (gettext_lazy("Inspect schedules"), ("list", "show", "next", "explain", "forecast")),
    (
        gettext_lazy("Manage schedules"),
        ("jobs", "add", "edit", "pause", "resume", "delete", "sync"),
    ),
    (gettext_lazy("Inspect runs"), ("runs", "logs", "tail", "failures")),
    (gettext_lazy("Start and stop runs"), ("run", "retry", "cancel", "backfill", "backfills")),
    (
        gettext_lazy("Health and alerts"),
        ("status", "doctor", "silence", "end-silence", "test-notify"),
    ),
    (
        gettext_lazy("Nodes and locks"),
        ("nodes", "restart", "pause-node", "resume-node", "drain", "maintenance", "locks"),
    ),
    (
        gettext_lazy("Import and export"),
        (
            "export",
            "import",
            "export-crontab",
            "import-crontab",
            "import-celery-beat",
            "import-django-q",
        ),
    ),
    (
        gettext_lazy("Administration"),
        ("audit", "token", "prune", "partitions", "replan", "confirm-database", "bench", "schema"),
    ),
)
NAMES = tuple(name for _title, names in GROUPS for name in names)
# Other names of subcommands, as documented in the command-line reference.
ALIASES = {"again": "retry", "output": "logs"}
_SYNONYMS = {
    "add": ("create", "new"),
    "cancel": ("abort", "kill"),
    "delete": ("del", "remove", "rm"),
    "doctor": ("check",),
    "edit": ("change", "set", "update"),
    "end-silence": ("unmute", "unsilence"),
    "failures": ("errors", "failed"),
    "jobs": ("tasks",),
    "list": ("ls", "schedules"),
    "nodes": ("workers",),
    "pause": ("disable", "suspend"),
    "resume": ("enable", "unpause"),
    "retry": ("replay", "requeue", "rerun"),
    "run": ("execute", "trigger"),
    "runs": ("history", "search"),
    "show": ("describe", "get", "info", "inspect"),
    "silence": ("mute",),
    "status": ("health",),
    "test-notify": ("test-alert",),
}


class Subcommand(Protocol):
    """The interface of a module in ``subcommands/``."""

    HELP: object  # a lazy translation
    EXAMPLES: Sequence[str]
    SCHEMAS: Schemas

    def add_arguments(self, parser: CommandParser) -> None: ...

    def handle(self, console: Console, options: dict[str, Any]) -> None: ...


def load_subcommand(name: str) -> Subcommand:
    """Import the module for a subcommand's name or alias."""
    module = ALIASES.get(name, name).replace("-", "_")
    if keyword.iskeyword(module):
        module += "_"
    return cast(Subcommand, import_module(f"{__package__}.subcommands.{module}"))


def suggest_subcommands(word: str) -> list[str]:
    """Return every subcommand that ``word`` plausibly stands for.

    Only synonyms and single typos count. Similarity alone misleads: "unpause" resembles "pause".
    """
    word = word.lower().replace("_", "-")
    synonyms = [name for name in NAMES if word in (name, *_SYNONYMS.get(name, ()))]
    # Require the same first letter, because a prefix can reverse the meaning.
    candidates = [name for name in (*NAMES, *ALIASES) if name[0] == word[:1]]
    return synonyms or [ALIASES.get(name, name) for name in close_names(word, candidates)]


def add_subcommands(parser: CommandParser, words: Collection[str] | None = None) -> None:
    """Add all subcommands to the parser.

    If the command line's ``words`` are given, import only the subcommands among them, to start
    faster. The others get a stub.
    """
    parser.description = lazy(_description, str)()
    parser.epilog = _exit_codes()
    parser.formatter_class = HelpFormatter
    # Turn off argparse's suggestions, which offer merely similar names, such as "pause" for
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
