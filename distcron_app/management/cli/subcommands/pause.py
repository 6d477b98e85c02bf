"""``schedulerctl pause``."""

from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags, add_selection, add_until
from distcron_app.management.cli.exits import USAGE, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, until_option
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.times import zone_for_times
from distcron_app.management.cli.state_changes import STATE_CHANGE, change_state, selected_schedules
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.parsing.instants import end_before_day
from distcron_app.queries.json_schema import Schemas

HELP = gettext_lazy("Pause schedules. Active runs continue.")
EXAMPLES = (
    'invoice-close --reason "books are closed"',
    '--all --key-prefix digest- --reason "outage" --dry-run',
)

SCHEMAS: Schemas = {"pause": [STATE_CHANGE]}


def add_arguments(parser: CommandParser) -> None:
    add_change_flags(parser, requires_reason=True)
    add_until(parser)
    add_selection(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.PAUSE)
    until = None
    if options["until"]:
        zone_name = console.options.zone or _common_zone(selected_schedules(options))
        until = until_option(options["until"], zone_name)
        until = end_before_day(options["until"], zone_for_times(zone_name)) or until
    change_state(console, options, actions.PAUSE, until=until, **actor_kwargs(user, options))


def _common_zone(schedules: Sequence[Schedule]) -> str:
    """Return the schedules' shared time zone. Raise Exit if they differ."""
    zones = {schedule.timezone for schedule in schedules}
    if len(zones) > 1:
        message = _(
            "--until: the schedules have different time zones (%s). Add --tz ZONE or --utc."
        )
        raise Exit(USAGE, message % ", ".join(sorted(zones)))
    return zones.pop() if zones else ""
