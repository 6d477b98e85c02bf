"""Warn that nothing runs, under the same conditions as the dashboard's banners."""

from __future__ import annotations

from datetime import datetime

from django.conf import settings
from django.utils.translation import gettext as _

from distcron_app.management.cli import times
from distcron_app.management.cli.console import Console
from distcron_app.queries.nodes import read_membership


def warn_of_standstill(console: Console, *, has_queued_run: bool = False) -> None:
    """Write a line to stderr for maintenance mode, and one for a missing or unreachable node."""
    members = read_membership()
    if members.maintenance:
        headline = _("Maintenance mode: no new runs start.")
        console.info(
            f"{headline} “{members.maintenance.reason}” · {members.maintenance.by}", "yellow"
        )
    elif members.asleep_until:
        if members.is_out_of_reach:
            _warn_of_sleep(console, members.asleep_until, has_queued_run=has_queued_run)
    elif has_queued_run and members.waiting and not members.alive:
        console.info(_("The run starts at the next trigger."))
    if members.has_scheduler:
        return
    headline, command = _("No scheduler is running."), "python manage.py runscheduler"
    if members.is_triggered:
        parts = [
            headline,
            _("A trigger was missed. Check what starts this command:"),
            command,
            "--once",
        ]
    elif has_queued_run:
        parts = [
            _("No node is alive, so the run stays queued. Start one: python manage.py runscheduler")
        ]
    else:
        parts = [headline, _("Start a node to run jobs:"), command]
    console.info(" ".join(parts), "yellow")


def _warn_of_sleep(console: Console, until: datetime, *, has_queued_run: bool) -> None:
    if has_queued_run:
        message = _("The node is asleep and could not be woken. The run starts when it wakes:")
    else:
        message = _(
            "The node is asleep and cannot be woken from here. Changes take effect when it wakes:"
        )
    at = times.format_datetime(until, console.options.zone or settings.TIME_ZONE)
    console.info(f"{message} {at}", "yellow")
