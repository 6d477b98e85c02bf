"""``schedulerctl nodes``."""

import dataclasses
from datetime import datetime, timedelta
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.instants import database_now
from distcron_app.management.cli.arguments import add_watch
from distcron_app.management.cli.exits import FAILED, Exit
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import watch
from distcron_app.management.cli.standstill import warn_of_nodes
from distcron_app.models import Node
from distcron_app.queries.cluster import node_warnings
from distcron_app.queries.cluster.nodes import (
    node_status,
    read_membership,
    running_tasks,
    with_tasks,
)
from distcron_app.queries.cluster.retired_nodes import finishing_runs, name_runs
from distcron_app.queries.documents.nodes import NODE_LIST, NODE_WARNINGS, serialize_node
from distcron_app.queries.json_schema import Schemas
from distcron_app.text.formatting import format_relative

HELP = gettext_lazy("List nodes; exit 1 if none is alive.")
EXAMPLES = ("", "--all --json")

SCHEMAS: Schemas = {"nodes": [NODE_LIST]}

_ZONE_DATA = gettext_lazy("TZDATA")
_COLUMNS = (
    Column(title=gettext_lazy("STATE")),
    Column(title=gettext_lazy("NODE"), flexible=True),
    Column(title=gettext_lazy("PROCESS"), flexible=True, optional=True),
    Column(title=gettext_lazy("VERSION"), optional=True),
    Column(title=_ZONE_DATA, wide_only=True),
    Column(title=gettext_lazy("HEARTBEAT")),
    Column(title=gettext_lazy("LAG"), right=True, optional=True),
    Column(title=gettext_lazy("RUNNING"), right=True),
    Column(title=gettext_lazy("QUEUES"), flexible=True, optional=True),
    Column(title=gettext_lazy("CLOCK"), right=True, optional=True),
    Column(title=gettext_lazy("STARTED"), wide_only=True),
    Column(title=gettext_lazy("ID"), wide_only=True),
    Column(title=gettext_lazy("ALERT"), flexible=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--all", action="store_true", help=_("Include stopped and dead nodes."))
    add_watch(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    watch(console, options["watch"], lambda: _show(console, options))


def _show(console: Console, options: dict[str, Any]) -> None:
    """Print the nodes. Raise Exit if none is alive or waiting for its trigger."""
    nodes = Node.objects.order_by("name", "-started_at")
    if not options["all"]:
        nodes = nodes.registered()
    members = read_membership()
    now = database_now()
    listed, tasks = list(nodes), running_tasks()
    if console.options.as_json:
        data = [
            serialize_node(
                node, now, is_paused=node.pk in members.paused, task_count=tasks[node.pk]
            )
            for node in listed
        ]
        console.json("nodes", nodes=data, **NODE_WARNINGS.serialize(members))
    elif listed:
        zone_data = node_warnings.warning_texts(members, node_warnings.ZONE_DATA)
        # Show the tzdata version if it differs between nodes.
        columns = [
            dataclasses.replace(each, wide_only=not zone_data) if each.title is _ZONE_DATA else each
            for each in _COLUMNS
        ]
        zone, paused = console.options.zone, members.paused
        rows = [
            _row(node, now, zone, tasks[node.pk], is_paused=node.pk in paused) for node in listed
        ]
        console.table(columns, rows)
        for node in members.live:
            if runs := finishing_runs(node):
                message = _("Retired node %(node)s is finishing: %(runs)s")
                console.line(message % {"node": node, "runs": name_runs(runs)})
        for text in zone_data:
            console.info(_("warning: %s") % text, "yellow")
    warn_of_nodes(console, members)
    if not members.alive_count:
        if not members.waiting:
            raise Exit(FAILED, _("no node is alive. Start one: python manage.py runscheduler"))
        console.info(_("waiting for the next trigger"))


def _row(
    node: Node, now: datetime, zone: str, task_count: int, *, is_paused: bool
) -> list[Cell | str]:
    state, label = node_status(node, now, is_paused=is_paused)
    if state == "sleeping":
        label = _("sleeping until %s") % times.format_short_datetime(
            node.wakes_at, zone or "UTC", now
        )
    return [
        states.cell(state, label),
        node.name,
        f"{node.host}:{node.pid}",
        node.version,
        node.zone_data,
        format_relative(min(node.heartbeat_at, now - timedelta(microseconds=1)), now),
        _("%d ms") % node.tick_lag_ms,
        str(node.running)
        if node.is_celery
        else with_tasks(f"{node.busy_slots}/{node.slots}", task_count),
        ",".join(node.queues) or _("all"),
        _("%+d ms") % node.clock_offset_ms,
        times.format_short_datetime(node.started_at, zone or "UTC", now),
        str(node.id),
        Cell(node.alert, "yellow"),
    ]
