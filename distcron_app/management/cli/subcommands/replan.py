"""``schedulerctl replan``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_schedules
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.state_changes import STATE_CHANGE
from distcron_app.operations import actions
from distcron_app.queries.documents.schedules import serialize_state
from distcron_app.queries.json_schema import Schemas

HELP = gettext_lazy("Recalculate next runs after a clock correction.")
EXAMPLES = ("invoice-close --dry-run", 'invoice-close --reason "clock was ahead"')

SCHEMAS: Schemas = {"replan": [STATE_CHANGE]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("keys", nargs="+", metavar="KEY", help=_("One or more schedule keys."))
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    """Replan the schedules whose stored next run is later than it should be."""
    schedules = find_schedules(options["keys"])
    user = authorize(options, actions.REPLAN, schedules)
    with console.rollback_if_dry_run(options["dry_run"]):
        result = actions.REPLAN.perform(schedules, **actor_kwargs(user, options))
        count = len(result.changed)
        console.info(ngettext("%d schedule changed.", "%d schedules changed.", count) % count)
    if console.options.as_json:
        data = [
            serialize_state(row, row in result.changed)
            for row in (*result.changed, *result.unchanged)
        ]
        console.json("replan", dry_run=options["dry_run"], schedules=data)
