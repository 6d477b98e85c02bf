"""``schedulerctl resume``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.management.cli.arguments import add_change_flags, add_selection
from distcron_app.management.cli.lookup import actor_kwargs, authorize
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.management.cli.state_changes import STATE_CHANGE, change_state, selected_schedules
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.pauses import plan_catch_up
from distcron_app.queries.json_schema import Schemas
from distcron_app.queries.monitoring.backlog import count_held, describe_held
from distcron_app.queries.scheduling.dropped_work import (
    describe_dropped_one_offs,
    describe_skipping_followers,
)

HELP = gettext_lazy("Resume paused schedules.")
EXAMPLES = (
    "invoice-close --missed latest",
    '--all --pause-reason "outage" --dry-run',
)

SCHEMAS: Schemas = {"resume": [STATE_CHANGE]}

# Maps the --missed values to their names in the resume operation, where those differ.
_MISSED = {"skip": Schedule.OnResume.FROM_NOW, "policy": Schedule.OnResume.MISFIRE}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--missed",
        choices=["skip", "latest", "all", "policy"],
        help=_(
            "Runs missed while paused: skip them, run the latest, run all, or apply the misfire"
            " policy (default: each schedule's setting)."
        ),
    )
    add_change_flags(parser)
    add_selection(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    missed = _MISSED.get(options["missed"], options["missed"] or "")
    paused = [each for each in selected_schedules(options) if actions.RESUME.applies_to(each)]
    is_catch_up = missed in Schedule.CatchUp.values
    # Catching up on missed runs needs permission for every selected schedule. In a plain resume,
    # --all instead skips the schedules that the user may not resume.
    required = paused if is_catch_up or not options["all"] else None
    user = authorize(options, actions.RESUME, required, missed=missed)
    if is_catch_up:
        _announce_catch_up(console, paused, missed)
    ids = [schedule.pk for schedule in paused]
    if held := count_held(ids):
        console.info(describe_held(held))
    if warning := describe_dropped_one_offs(ids, missed):
        console.info(f"{warning} {_advice(options)}", "yellow")
    change_state(console, options, actions.RESUME, missed=missed, **actor_kwargs(user, options))
    warn_of_standstill(console)


def _advice(options: dict[str, Any]) -> str:
    """Return advice on running a one-off whose missed run the resume would skip.

    ``--missed`` is suggested only if the user can still back out, in a dry run or at the prompt.
    """
    if options["dry_run"] or (options["all"] and not options["yes"]):
        return _("To run the missed runs, add --missed latest.")
    return _("To run a skipped one-off: python manage.py schedulerctl run KEY")


def _announce_catch_up(console: Console, paused: list[Schedule], missed: str) -> None:
    plans = [plan_catch_up(schedule, missed) for schedule in paused]
    count = sum(plan.count for plan in plans if plan)
    text = ngettext("%d missed run to catch up.", "%d missed runs to catch up.", count)
    console.info(text % count)
    counts = {row.pk: plan.count for row, plan in zip(paused, plans, strict=True) if plan}
    several = [pk for pk, runs in counts.items() if runs > 1]
    if warning := describe_skipping_followers(several, max(counts.values(), default=0)):
        console.info(warning, "yellow")
