"""``schedulerctl maintenance``."""

from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags, add_until, add_wait
from distcron_app.management.cli.exits import FAILED, TIMED_OUT, USAGE, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, until_option
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import polls
from distcron_app.models import Maintenance, Node, Run, RunQuerySet
from distcron_app.operations import actions
from distcron_app.queries.json_schema import (
    BOOLEAN,
    DATETIME,
    INTEGER,
    STRING,
    Schemas,
    array,
    iso,
    nullable,
    record,
)

HELP = gettext_lazy("Turn maintenance mode on or off.")
EXAMPLES = (
    'on --until +30m --reason "database move"',
    "on --reason deploy --wait --timeout 1h",
    "off --reason deploy",
    "off --force",
)

_FIELDS = {
    "dry_run": BOOLEAN,
    "on": BOOLEAN,
    "changed": BOOLEAN,
    "reason": STRING,
    "by": STRING,
    "until": nullable(DATETIME),
}
SCHEMAS: Schemas = {"maintenance": [record(_FIELDS), record(_FIELDS, active_runs=array(INTEGER))]}
# Every node notices maintenance mode within this time. A node keeps claiming runs until its next
# sweep (its periodic check of the database). That is due within 3 s, and claiming can delay it by
# another 2 s.
NOTICE_SECONDS = 6.0
_POLL_SECONDS = 0.5
_NAMED_RUNS = 5


def _wait_until_idle(
    console: Console, timeout_seconds: float | None
) -> tuple[dict[str, Any], Exit | None]:
    """Block until no run is active or can start, the mode ends, or the timeout passes.

    Return the JSON fields of the state at that point, and the error to raise unless it is idle.
    """
    # Only nodes that are active now need time to notice. A node that starts or wakes later reads
    # the mode before its first claim.
    may_claim = Node.objects.scheduling().filter(state=Node.State.ACTIVE).exists()
    notice_seconds = NOTICE_SECONDS if may_claim else 0.0
    shown: Sequence[tuple[int, str]] = ()
    for elapsed in polls(_POLL_SECONDS, timeout_seconds):
        runs = _list_active(_executing())
        # Read the mode after the runs, so that it is known to have been on when they were read.
        is_on = Maintenance.objects.on().exists()
        is_noticed = elapsed >= notice_seconds
        is_idle = is_on and is_noticed and not runs
        if is_idle or not is_on:
            break
        if is_noticed and runs != shown:
            shown = runs
            console.info(_("Waiting for these runs: %s") % _name_runs(runs))
    _warn_of_dead_nodes(console)
    state = {"on": is_on, "active_runs": [run_id for run_id, _job in runs]}
    if not is_on:
        message = _("maintenance mode ended during the wait, so runs can start again.")
        return state, Exit(FAILED, message)
    if runs:
        message = _("timed out waiting for %s. Maintenance mode is still on.")
        return state, Exit(TIMED_OUT, message % _name_runs(runs))
    message = _("timed out before all nodes could notice maintenance mode. It is still on.")
    return state, None if is_idle else Exit(TIMED_OUT, message)


def _name_runs(runs: Sequence[tuple[int, str]]) -> str:
    names = ", ".join(f"#{run_id} {job}" for run_id, job in runs[:_NAMED_RUNS])
    return names if len(runs) <= _NAMED_RUNS else f"{names} (+{len(runs) - _NAMED_RUNS})"


def _executing() -> RunQuerySet:
    """Select the runs of live nodes, and those that this environment has sent to a task queue.

    Maintenance mode applies to every environment, so all nodes count. Runs that another environment
    sent to a task queue do not: if this database is a copy of that environment's, they never end
    here.
    """
    on_nodes = Run.objects.filter(node__in=Node.objects.leased())
    return on_nodes | Run.objects.here().filter(node=None)


def _warn_of_dead_nodes(console: Console) -> None:
    # The wait leaves out the runs of nodes without a lease. If no live node is left, nothing would
    # ever recover them, and the wait would never end.
    if runs := _list_active(Run.objects.exclude(node=None).exclude(node__in=Node.objects.leased())):
        message = _("Did not wait for these runs, because their nodes do not respond: %s")
        console.info(message % _name_runs(runs), "yellow")


def _list_active(runs: RunQuerySet) -> list[tuple[int, str]]:
    return sorted(runs.filter(state__in=Run.ACTIVE_STATES).order_by().values_list("pk", "job"))


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "switch",
        choices=["on", "off"],
        metavar="on|off",
        help=_("Turning it on requires --reason. Give the same reason to turn it off."),
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help=_("Also end or shorten maintenance that was started earlier or by someone else."),
    )
    add_wait(
        parser,
        _("Wait until no job is running."),
        _("With --wait: exit 7 after this time. Maintenance mode stays on."),
    )
    add_change_flags(parser)
    add_until(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    is_on = options["switch"] == "on"
    if options["until"] and not is_on:
        raise Exit(USAGE, _("--until applies only to maintenance on."))
    if options["wait"] and not is_on:
        raise Exit(USAGE, _("--wait applies only to maintenance on."))
    if options["timeout"] and not options["wait"]:
        raise Exit(USAGE, _("--timeout requires --wait."))
    user = authorize(options, actions.BEGIN_MAINTENANCE if is_on else actions.END_MAINTENANCE)
    actor = {"force": options["force"], **actor_kwargs(user, options)}
    zone_name = console.zone
    dry_run = options["dry_run"]
    until = until_option(options["until"], zone_name) if options["until"] else None
    with console.rollback_if_dry_run(dry_run):
        if is_on:
            changed: Maintenance | None = actions.BEGIN_MAINTENANCE.perform(until=until, **actor)
        else:
            changed = actions.END_MAINTENANCE.perform(**actor)
    maintenance = changed or Maintenance.objects.on().first()
    if maintenance and maintenance.is_on and not is_on:
        console.warning(_describe_other(maintenance, zone_name))
    elif maintenance and maintenance.is_on and maintenance.until != until:
        console.info(_describe_other(maintenance, zone_name), "yellow")
    elif not console.options.as_json:
        console.info((_dry_run_message if dry_run else _message)(maintenance, zone_name))
    is_waiting = options["wait"] and not dry_run
    waited, error = _wait_until_idle(console, options["timeout"]) if is_waiting else ({}, None)
    if console.options.as_json:
        data = {
            "on": maintenance is not None and maintenance.is_on,
            "reason": maintenance.reason if maintenance else "",
            "by": maintenance.by if maintenance else "",
            "until": iso(maintenance.until) if maintenance else None,
            "changed": changed is not None,
        }
        console.json("maintenance", dry_run=dry_run, **data | waited)
    if error:
        raise error
    if is_waiting:
        console.info(_("No job is running."))


def _describe_other(maintenance: Maintenance, zone_name: str) -> str:
    text = _(
        "%(state)s %(by)s started it for “%(reason)s”. To end or shorten that too, add --force."
    )
    state = _message(maintenance, zone_name)
    return text % {"state": state, "by": maintenance.by, "reason": maintenance.reason}


def _dry_run_message(maintenance: Maintenance | None, zone_name: str) -> str:
    if maintenance is None:
        return _message(maintenance, zone_name)
    if not maintenance.is_on:
        return _("Maintenance mode would be turned off.")
    if maintenance.until is None:
        return _("Maintenance mode would be turned on. No runs would start.")
    message = _("Maintenance mode would be on until %s. No runs would start.")
    return message % times.format_datetime(maintenance.until, zone_name)


def _message(maintenance: Maintenance | None, zone_name: str) -> str:
    if maintenance is None:
        return _("Maintenance mode is already off.")
    if not maintenance.is_on:
        return _("Maintenance mode is off. Runs will start again.")
    if maintenance.until is None:
        return _("Maintenance mode is on. No runs will start until it is turned off.")
    message = _("Maintenance mode is on until %s. No runs will start.")
    return message % times.format_datetime(maintenance.until, zone_name)
