"""Warn that nothing runs, under the same conditions as the dashboard's banners."""

from __future__ import annotations

from django.utils.translation import gettext as _

from distcron_app.management.cli.console import Console
from distcron_app.queries.nodes import read_membership


def warn_of_standstill(console: Console, *, has_queued_run: bool = False) -> None:
    """Write a line to stderr for maintenance mode, and one for a missing scheduler."""
    members = read_membership()
    if members.maintenance:
        headline = _("Maintenance mode: no new runs start.")
        console.info(
            f"{headline} “{members.maintenance.reason}” · {members.maintenance.by}", "yellow"
        )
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
