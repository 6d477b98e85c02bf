"""The subcommands of ``schedulerctl``.

To add one, create its module in ``subcommands/`` and list its name in ``GROUPS``.
"""

from __future__ import annotations

import keyword
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Protocol, cast

from django.core.management.base import CommandParser

from distcron_app.conf.suggestions import close_names
from distcron_app.language import gettext_lazy
from distcron_app.management.cli.output.console import Console
from distcron_app.queries.json_schema import Schemas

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
