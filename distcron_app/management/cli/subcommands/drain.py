"""``schedulerctl drain``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.management.cli.arguments import add_change_flags, add_wait
from distcron_app.management.cli.exits import TIMED_OUT, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_node
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import polls
from distcron_app.management.cli.standstill import warn_of_sleep
from distcron_app.models import Node
from distcron_app.operations import actions
from distcron_app.queries.cluster import node_pauses
from distcron_app.queries.cluster.drains import (
    describe_drain_limit,
    describe_predecessors,
    running_on,
)
from distcron_app.queries.cluster.nodes import read_membership, running_tasks
from distcron_app.queries.json_schema import BOOLEAN, STRING, Schemas, enum, record

HELP = gettext_lazy("Stop a node, killing jobs that outlast its drain period.")
EXAMPLES = (
    'web-1 --reason "new kernel" --yes',
    'web-2 --reason "new kernel" --yes --json',
)

SCHEMAS: Schemas = {
    "drain": [
        record(
            dry_run=BOOLEAN,
            node=STRING,
            id=STRING,
            outcome=enum("asked", "drains_already"),
            state=STRING,
        )
    ]
}

_POLL_SECONDS = 0.5


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node", metavar="NODE", help=_("Node name or ID prefix."))
    add_change_flags(parser, requires_reason=True)
    add_wait(
        parser,
        _("Wait for the node to stop."),
        _("With --wait: exit 7 after this time. The node keeps draining."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.DRAIN_NODE)
    node = find_node(options["node"])
    dry_run = options["dry_run"]
    count = node.busy_slots + running_tasks()[node.pk]
    question = ngettext(
        "Drain node %(node)s, which has %(count)d active run? This cannot be undone.",
        "Drain node %(node)s, which has %(count)d active runs? This cannot be undone.",
        count,
    )
    question %= {"node": node.name, "count": count}
    if node.wakes_at:
        warn_of_sleep(console, read_membership())
    if node.state != Node.State.DRAINING:
        _describe_effects(console, node)
    console.confirm(question, confirmed=options["yes"] or dry_run)
    with console.rollback_if_dry_run(dry_run):
        result = actions.DRAIN_NODE.perform(node, **actor_kwargs(user, options))
        preview = _("Node %s would drain and stop.") % node.name
        console.info(preview if dry_run and result.outcome == "asked" else result.in_words())
        if result.outcome == "asked":
            console.info(_("Its process manager may start it again."))
    is_waiting = options["wait"] and not dry_run
    alive = Node.objects.alive().filter(pk=node.pk)
    has_ended = is_waiting and any(
        not alive.exists() for _elapsed in polls(_POLL_SECONDS, options["timeout"])
    )
    node.refresh_from_db()
    if console.options.as_json:
        data = {"node": node.name, "id": str(node.pk), "state": node.state}
        console.json("drain", dry_run=dry_run, outcome=result.outcome, **data)
    if is_waiting and not has_ended:
        message = _("node %(node)s: still draining after %(seconds)g s.")
        raise Exit(TIMED_OUT, message % {"node": node.name, "seconds": options["timeout"]})
    if has_ended:
        console.info(_("Node %s has stopped.") % node.name)


def _describe_effects(console: Console, node: Node) -> None:
    if unserved := node_pauses.queues_left_unserved(node, read_membership()):
        console.info(node_pauses.describe_unserved(unserved), "yellow")
    console.info(describe_drain_limit(node), "yellow")
    runs, more = running_on(node)
    for run in runs:
        console.info(f"  #{run.pk} {run.schedule_name}")
    if more:
        console.info(
            "  " + ngettext("and %(more)s more", "and %(more)s more", more) % {"more": more}
        )
    if predecessors := describe_predecessors(node):
        console.info(predecessors, "yellow")
    console.info(
        _(
            "To let the jobs finish, use pause-node to take the node out of service, or restart "
            "to load new code (requires runscheduler --hot-restart)."
        )
    )
