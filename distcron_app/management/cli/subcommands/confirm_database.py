"""``schedulerctl confirm-database``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.lookup import actor_kwargs, authorize
from distcron_app.management.cli.output.console import Console
from distcron_app.operations import actions
from distcron_app.queries.json_schema import BOOLEAN, Schemas, record

HELP = gettext_lazy("Release the work that is held because the database looks like a copy.")
EXAMPLES = ('--reason "moved to a new server" --yes', "--dry-run --json")

SCHEMAS: Schemas = {"confirm-database": [record(dry_run=BOOLEAN, changed=BOOLEAN)]}


def add_arguments(parser: CommandParser) -> None:
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user, dry_run = authorize(options, actions.CONFIRM_DATABASE), options["dry_run"]
    question = _(
        "Run this database's schedules and queued runs here? If the original database is still in "
        "use, they will run twice."
    )
    console.confirm(question, confirmed=options["yes"] or dry_run)
    with console.rollback_if_dry_run(dry_run):
        changed = actions.CONFIRM_DATABASE.perform(**actor_kwargs(user, options))
        message = (
            _("The held work would be released.") if dry_run else _("The held work is released.")
        )
        console.info(message if changed else _("No work is held in this environment."))
    if console.options.as_json:
        console.json("confirm-database", dry_run=dry_run, changed=changed)
