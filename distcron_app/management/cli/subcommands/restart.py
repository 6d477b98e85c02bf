"""``schedulerctl restart``."""

import shlex
import threading
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.db import InterfaceError, OperationalError
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.database.connection import atomic, connection
from distcron_app.database.limits import response_deadline
from distcron_app.management.cli.arguments import add_change_flags, seconds
from distcron_app.management.cli.exits import FAILED, TIMED_OUT, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_nodes
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.standstill import warn_of_sleep
from distcron_app.models import Node
from distcron_app.operations import actions
from distcron_app.operations.nodes import restart_starting_nodes
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.cluster.restarts import RestartProgress, left_behind, update_progress
from distcron_app.queries.cluster.retired_nodes import name_runs
from distcron_app.queries.documents.nodes import FINISHING
from distcron_app.queries.json_schema import (
    BOOLEAN,
    STRING,
    Document,
    Schemas,
    array,
    enum,
    nullable,
    record,
)
from distcron_app.transfer.from_code.deploy_problems import code_problems, for_warning

HELP = gettext_lazy("Load new code on the nodes, and let running jobs finish.")
EXAMPLES = ("", "web-1 --drain-seconds 1h --json")

_RESTART = Document[RestartProgress](
    node=(STRING, lambda it: it.node.name),
    id=(STRING, lambda it: str(it.node.pk)),
    outcome=(enum("replaced", "failed", "timed_out", "unsupported"), lambda it: it.outcome),
    error=(STRING, lambda it: it.error),
    new_id=(nullable(STRING), lambda it: it.successor and str(it.successor.pk)),
    finishing=(array(FINISHING), lambda it: FINISHING.serialize_all(it.finishing)),
    directory=(nullable(STRING), lambda it: it.successor and it.successor.directory),
    release=(nullable(STRING), lambda it: it.successor and it.successor.release),
)
_NODE = record(_RESTART["properties"], left_behind=BOOLEAN)
SCHEMAS: Schemas = {"restart": [record(dry_run=BOOLEAN, nodes=array(_NODE))]}

_POLL_SECONDS = 0.25
_PROGRESS_SECONDS = 15
_MAX_PROBLEMS_SHOWN = 20


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "nodes",
        nargs="*",
        metavar="NODE",
        help=_("Node name or ID prefix. Default: all nodes of this environment."),
    )
    parser.add_argument(
        "--drain-seconds",
        type=seconds,
        metavar="DURATION",
        help=_("Stop the jobs that still run old code after this time. Default: no limit."),
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=300.0,
        metavar="DURATION",
        help=_("Exit 7 if a node has not been replaced after this time. Default: 5m."),
    )
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.RESTART_NODE)
    if options["dry_run"]:
        _preview(console, options, user)
        return
    # Request the restart of starting nodes before listing the registered ones, so that a node that
    # registers in between is not missed.
    if not options["nodes"]:
        restart_starting_nodes(
            drain_seconds=options["drain_seconds"], **actor_kwargs(user, options)
        )
    nodes = _select_nodes(console, options["nodes"])
    with atomic():
        restarts = [_request(node, options, user) for node in nodes]
    if any(node.wakes_at for node in nodes):
        warn_of_sleep(console, read_membership())
    _warn_of_unsynced(console)
    _wait(console, restarts, options["timeout"])
    behind = left_behind(restarts)
    for each in behind:
        message = _(
            "Node %(node)s on %(host)s is unchanged: it has loaded %(directory)s again, while "
            "other nodes have moved. Install the release on that host, and restart again."
        )
        values = {"node": each.node.name, "host": each.node.host, "directory": each.node.directory}
        console.info(message % values, "yellow")
    _finish(console, restarts, behind, dry_run=False)


def _preview(console: Console, options: dict[str, Any], user: Any) -> None:
    with console.rollback_if_dry_run(True):
        nodes = _select_nodes(console, options["nodes"])
        restarts = [_request(node, options, user) for node in nodes]
    _warn_of_unsynced(console)
    for each in _print_results(console, restarts):
        each.outcome = "replaced"
        console.info(_("Node %s would be replaced.") % each.node.name)
    _finish(console, restarts, (), dry_run=True)


def _finish(
    console: Console,
    restarts: list[RestartProgress],
    behind: Sequence[RestartProgress],
    *,
    dry_run: bool,
) -> None:
    if console.options.as_json:
        nodes = [_RESTART.serialize(each) | {"left_behind": each in behind} for each in restarts]
        console.json("restart", dry_run=dry_run, nodes=nodes)
    if not restarts:
        raise Exit(FAILED, _describe_no_nodes())
    if left := [each for each in restarts if each.outcome != "replaced"]:
        code = TIMED_OUT if all(each.outcome == "timed_out" for each in left) else FAILED
        raise Exit(code, _("not replaced: %s") % ", ".join(each.node.name for each in left))


def _warn_of_unsynced(console: Console) -> None:
    """Warn about schedules that do not match their definitions in code.

    The comparison uses this command's code, which the nodes are about to load.
    """
    problems = for_warning(code_problems)
    for problem in problems[:_MAX_PROBLEMS_SHOWN]:
        values = {"key": problem.subject, "problem": problem}
        console.info(_("Schedule %(key)s: %(problem)s") % values, "yellow")
    if len(problems) > _MAX_PROBLEMS_SHOWN:
        console.info(_("For the full list run: python manage.py schedulerctl doctor"), "yellow")


def _describe_no_nodes() -> str:
    others = Node.objects.accepting().order_by("name").values_list("name", flat=True)
    if names := " ".join(map(shlex.quote, dict.fromkeys(others))):
        message = _(
            "no node of this environment is running. If this release changes ENVIRONMENT, name "
            "the nodes: python manage.py schedulerctl restart %s"
        )
        return message % names
    return _(
        "no node is running. Unless one is still loading, start one: "
        "python manage.py runscheduler --hot-restart"
    )


def _select_nodes(console: Console, queries: list[str]) -> list[Node]:
    """Return the nodes to restart, at most one for each ``runscheduler`` parent process.

    ``queries`` are names or ID prefixes; without any, all nodes of this environment are selected. A
    query selects another environment's node only if it matches none in this environment.
    """
    running = Node.objects.registered().exclude(state=Node.State.DRAINING)
    here = list(running.scheduling().here())
    selected = [] if queries else here
    for query in queries:
        matches = find_nodes(query)
        selected += [node for node in matches if node in here] or matches
    if not queries and (others := {node.name for node in running if node not in here}):
        message = _("Leaving out Celery workers and the nodes of other environments: %s")
        console.info(message % ", ".join(sorted(others)))
    parents = {node.parent_id for node in running}
    retired = Node.objects.leased().here().exclude(retired_at=None)
    if names := {node.name for node in retired if node.parent_id not in parents}:
        message = _(
            "Only retired nodes are left of %s. Check the log. After a drain, "
            "send SIGHUP to runscheduler to start a new node."
        )
        console.info(message % ", ".join(sorted(names)), "yellow")
    return list({node.parent_id or node.pk: node for node in selected}.values())


def _request(node: Node, options: dict[str, Any], user: Any) -> RestartProgress:
    if node.parent_id is None:
        error = _("It runs without --hot-restart. Restart it through its process manager.")
        return RestartProgress(node=node, outcome="unsupported", error=error)
    request = actions.RESTART_NODE.perform(
        node, drain_seconds=options["drain_seconds"], **actor_kwargs(user, options)
    )
    return RestartProgress(node=node, request_id=request.pk)


def _wait(console: Console, restarts: list[RestartProgress], timeout: float) -> None:
    """Print each node's result as it comes, until all have one."""
    clock, never_set = Clock(), threading.Event()
    progress_at = clock.monotonic()
    deadline = progress_at + timeout
    while restarts := _print_results(console, restarts):
        if clock.monotonic() >= progress_at:
            progress_at += _PROGRESS_SECONDS
            console.info(_("Restarting: %s") % ", ".join(each.node.name for each in restarts))
        clock.wait(never_set, _POLL_SECONDS)
        try:
            with response_deadline():
                update_progress(restarts, clock.monotonic())
        except OperationalError, InterfaceError:
            # The database is unreachable. Keep waiting, because the nodes survive an outage. Close
            # the connection, so that the next poll reconnects.
            connection.close()
        for each in restarts:
            if each.outcome is None and clock.monotonic() >= deadline:
                message = _("It was not replaced within %g s, but still may be. Check its log.")
                each.outcome, each.error = "timed_out", message % timeout


def _print_results(console: Console, restarts: list[RestartProgress]) -> list[RestartProgress]:
    """Print the restarts that have ended, and return the pending ones."""
    for each in restarts:
        if each.outcome == "replaced":
            text = _("Node %s was replaced.") % each.node.name
            if (new := each.successor) and new.directory:
                loaded = f"{new.directory} ({new.release})" if new.release else new.directory
                text += " " + _("It has loaded %s.") % loaded
            if each.finishing:
                text += " " + _("Finishing on the old code: %s") % name_runs(each.finishing)
            console.info(text, "green")
        elif each.outcome:
            console.error(f"{each.node.name}: {' '.join(each.error.split())}")
    return [each for each in restarts if each.outcome is None]
