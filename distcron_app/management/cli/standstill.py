"""Warn on the command line if no runs can start, as the dashboard's banners do."""

import contextlib
from collections.abc import Iterator
from datetime import datetime

from django.utils.translation import gettext as _

from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.models import wakeups
lazy from distcron_app.queries.cluster import node_warnings, nodes


@contextlib.contextmanager
def delays_reported(console: Console) -> Iterator[None]:
    """After the block, warn if its changes could not wake a sleeping node.

    The warning says when the node wakes. It is printed even if the block raised after a commit.
    """
    with wakeups.reported_by_caller() as changes:
        try:
            yield
        finally:
            is_unreported = changes.has_committed and not console.has_warned_of_nodes
            if is_unreported and (until := wakeups.read_delay()):
                _warn_of_delay(console, until)


def warn_of_standstill(console: Console, *, has_queued_run: bool = False) -> None:
    """Warn on stderr if runs cannot start now.

    The causes are maintenance mode, paused nodes, a sleeping node that cannot be woken, and the
    lack of any node. ``has_queued_run`` words the warning for a run that the command has just
    queued.
    """
    members = nodes.read_membership()
    if members.maintenance:
        headline = _("Maintenance mode: no new runs start.")
        console.info(
            f"{headline} “{members.maintenance.reason}” · {members.maintenance.by}", "yellow"
        )
    elif members.is_all_paused:
        console.info(_("All nodes are paused: no new runs start."), "yellow")
    elif members.asleep_until:
        warn_of_sleep(console, members, has_queued_run=has_queued_run)
    elif has_queued_run and members.waiting and not members.alive:
        console.info(_("The run starts at the next trigger."))
    if members.has_scheduler:
        return
    headline, command = _("No scheduler is running."), "python manage.py runscheduler"
    if members.is_triggered:
        advice = _("A trigger was missed. Check what starts this command:")
        text = f"{headline} {advice} {command} --once"
    elif has_queued_run:
        text = _(
            "No node is alive, so the run stays queued. Start one: python manage.py runscheduler"
        )
    else:
        advice = _("Start a node to run jobs:")
        text = f"{headline} {advice} {command}"
    console.info(text, "yellow")
    console.has_warned_of_nodes = True


def warn_of_nodes(console: Console, members: nodes.Membership) -> None:
    """Write the warnings that ``status`` and ``nodes`` share to stderr."""
    # Omit the version and old-code warnings in JSON mode: both are normal during a deploy.
    codes = () if console.options.as_json else (node_warnings.VERSIONS, node_warnings.OLD_CODE)
    for finding in node_warnings.node_findings(members, *codes):
        fix = f". {finding.fix}" if finding.code == node_warnings.OLD_CODE else ""
        console.info(_("warning: %s") % f"{finding.text}{fix}", "yellow")
    _warn_of_pauses(console, members)
    if members.alive:
        for text in node_warnings.warning_texts(members, node_warnings.WAKEUP):
            console.info(_("warning: %s") % text, "yellow")
    else:
        warn_of_sleep(console, members)


def _warn_of_pauses(console: Console, members: nodes.Membership) -> None:
    """Write a line for each paused node name, and for each node that ignores its pause."""
    for pause in members.pauses:
        name = f"{pause.name} ({pause.environment})" if pause.environment else pause.name
        line = _("Node %(name)s is paused.") % {"name": name} + f" “{pause.reason}” · {pause.by}"
        if pause.until:
            at = times.format_datetime(pause.until, console.zone)
            line += " · " + _("until") + f" {at}"
        console.info(line, "yellow")


def warn_of_sleep(
    console: Console, members: nodes.Membership, *, has_queued_run: bool = False
) -> None:
    """Write a line to stderr if the node is asleep, and this process cannot wake it."""
    until = members.asleep_until
    if until is not None and members.is_out_of_reach:
        _warn_of_delay(console, until, has_queued_run=has_queued_run)


def _warn_of_delay(console: Console, until: datetime, *, has_queued_run: bool = False) -> None:
    if has_queued_run:
        message = _(
            "The node is asleep and could not be woken. If its command is still running, the run "
            "starts when it wakes:"
        )
    else:
        message = str(wakeups.OUT_OF_REACH)
    at = times.format_datetime(until, console.zone)
    console.info(f"{message} {at}", "yellow")
    console.has_warned_of_nodes = True
