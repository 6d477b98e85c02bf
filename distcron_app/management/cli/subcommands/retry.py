"""``schedulerctl retry``: repeat one run, or all runs that match a filter."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags, filter_text
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_run
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.run_display import show_run
from distcron_app.management.cli.run_selection import (
    RUN_BATCH,
    add_run_selection,
    change_all,
    selects_all,
)
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.operations import actions
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.json_schema import BOOLEAN, Schemas, record

HELP = gettext_lazy("Retry failed, cancelled or lost runs.")
EXAMPLES = (
    '88123 --reason "disk was full"',
    "--all --state failed --key-prefix digest- --since 2h --dry-run",
)

SCHEMAS: Schemas = {
    verb: [record(dry_run=BOOLEAN, run=RUN), RUN_BATCH] for verb in ("retry", "again")
}


def add_arguments(parser: CommandParser) -> None:
    add_run_selection(parser, actions.RETRY_RUN.states)
    parser.add_argument(
        "--ended-by",
        type=filter_text,
        metavar="TIME",
        help=_("Leave out runs that ended after this time."),
    )
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    if selects_all(options):
        change_all(console, options, actions.RETRY_RUN)
        warn_of_standstill(console)
        return
    run = find_run(options["run"])
    user = authorize(options, actions.RETRY_RUN, run)
    dry_run = options["dry_run"]
    with console.rollback_if_dry_run(dry_run):
        queued = actions.RETRY_RUN.perform(run, **actor_kwargs(user, options))
        text = (
            _("Run %d would be queued for a retry.")
            if dry_run
            else _("Run %d is queued for a retry.")
        )
        console.info(text % queued.pk)
    warn_of_standstill(console, has_queued_run=not dry_run)
    queued.refresh_from_db()
    show_run(console, options["verb"], queued, dry_run=dry_run)
