"""``schedulerctl pause-node``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags, add_until, add_wait
from distcron_app.management.cli.exits import NOT_FOUND, TIMED_OUT, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, until_option
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import polls
from distcron_app.operations import actions
from distcron_app.queries.cluster import node_pauses
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.documents.nodes import NODE_PAUSED
from distcron_app.queries.json_schema import BOOLEAN, Schemas, iso, record

HELP = gettext_lazy("Start no new runs on a node, and let its jobs finish.")
EXAMPLES = ('web-1 --until +1h --reason "new kernel"', 'web-2 --reason "new kernel" --wait --yes')

SCHEMAS: Schemas = {"pause-node": [record(NODE_PAUSED["properties"], dry_run=BOOLEAN)]}

_POLL_SECONDS = 0.5


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node", metavar="NODE", help=_("Node name or ID prefix."))
    add_change_flags(parser, requires_reason=True)
    add_until(parser)
    add_wait(
        parser,
        _("Wait for the node's jobs to finish."),
        _("With --wait: exit 7 after this time. The node stays paused."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.PAUSE_NODE)
    node = node_pauses.find_named(options["node"])
    if node is None:
        raise Exit(NOT_FOUND, node_pauses.describe_unknown(options["node"]))
    dry_run, zone_name = options["dry_run"], console.zone
    until = until_option(options["until"], zone_name) if options["until"] else None
    if unserved := node_pauses.queues_left_unserved(node, read_membership()):
        console.info(node_pauses.describe_unserved(unserved), "yellow")
        question = _("Pause node %s?") % node.name
        console.confirm(question, confirmed=options["yes"] or dry_run)
    with console.rollback_if_dry_run(dry_run):
        actions.PAUSE_NODE.perform(node, until=until, **actor_kwargs(user, options))
        done = _("Node %s is paused. Its running jobs will finish.")
        console.info((_("Node %s would be paused.") if dry_run else done) % node.name)
        if until:
            console.info(_("The pause ends at %s.") % times.format_datetime(until, zone_name))
    is_waiting = options["wait"] and not dry_run
    for _elapsed in polls(_POLL_SECONDS, options["timeout"] if is_waiting else 0):
        if not (active := node_pauses.active_runs(node).count()):
            break
    if console.options.as_json:
        data = {"node": node.name, "until": iso(until), "unserved_queues": unserved}
        console.json("pause-node", dry_run=dry_run, active_runs=active, **data)
    if is_waiting and active:
        raise Exit(TIMED_OUT, _("Node %s still has active runs.") % node.name)
    if is_waiting:
        console.info(_("The node has no running jobs."))
