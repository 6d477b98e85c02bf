"""``schedulerctl resume-node``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.exits import NOT_FOUND, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize
from distcron_app.management.cli.output.console import Console
from distcron_app.operations import actions
from distcron_app.queries.cluster import node_pauses
from distcron_app.queries.documents.nodes import NODE_RESUMED
from distcron_app.queries.json_schema import BOOLEAN, Schemas, record

HELP = gettext_lazy("Let a paused node start runs again.")
EXAMPLES = ("web-1", "web-2 --json")

SCHEMAS: Schemas = {"resume-node": [record(NODE_RESUMED["properties"], dry_run=BOOLEAN)]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node", metavar="NODE", help=_("Node name or ID prefix."))
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.RESUME_NODE)
    pause = node_pauses.find_pause(options["node"])
    if pause is None:
        raise Exit(NOT_FOUND, node_pauses.describe_unknown(options["node"]))
    dry_run = options["dry_run"]
    with console.rollback_if_dry_run(dry_run):
        changed = actions.RESUME_NODE.perform(pause, **actor_kwargs(user, options))
        message = _("Node %s would be resumed.") if dry_run else _("Node %s was resumed.")
        console.info(message % pause.name if changed else _("The node is not paused."))
    if console.options.as_json:
        console.json("resume-node", dry_run=dry_run, node=pause.name, changed=changed)
