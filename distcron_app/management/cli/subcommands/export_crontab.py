"""``schedulerctl export-crontab``."""

import shlex
import sys
from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.management.cli.exits import PARTIAL, Exit
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.subcommands.export import schedules_to_export
from distcron_app.queries.json_schema import COUNT, STRING, Schemas, array, record
from distcron_app.transfer.crontab.crontab_export import as_crontab

HELP = gettext_lazy("Export shell and management command schedules as a crontab.")
EXAMPLES = ("", "clear-sessions --quiet")

SCHEMAS: Schemas = {"export-crontab": [record(lines=array(STRING), left_out=COUNT)]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("keys", nargs="*", metavar="KEY", help=_("Schedule keys (default: all)."))


def handle(console: Console, options: dict[str, Any]) -> None:
    manage = shlex.join([sys.executable, str(Path(sys.argv[0]).absolute())])
    lines, skipped = as_crontab(schedules_to_export(options["keys"]), manage=manage)
    if console.options.as_json:
        console.json("export-crontab", lines=lines, left_out=skipped)
    else:
        console.out.write("\n".join(lines).lstrip("\n"))
    if skipped:
        text = ngettext(
            "%d schedule cannot be expressed in a crontab; see the comments in the output.",
            "%d schedules cannot be expressed in a crontab; see the comments in the output.",
            skipped,
        )
        raise Exit(PARTIAL, text % skipped)
