"""``schedulerctl cancel``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.exits import USAGE, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_run
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.run_display import show_run
from distcron_app.management.cli.run_selection import (
    RUN_BATCH,
    add_run_selection,
    change_all,
    selects_all,
)
from distcron_app.models import Run
from distcron_app.operations import actions
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.json_schema import BOOLEAN, Schemas, enum, record
from distcron_app.queries.run_explanations.stopping import kill_grace_seconds

HELP = gettext_lazy("Cancel queued runs, or ask running ones to stop.")
EXAMPLES = (
    '88140 --reason "wrong month"',
    '--all --state queued --tag billing --reason "wrong month" --dry-run',
)

SCHEMAS: Schemas = {
    "cancel": [
        record(
            dry_run=BOOLEAN, outcome=enum("cancelled", "asked", "asked_before", "forced"), run=RUN
        ),
        RUN_BATCH,
    ]
}


def add_arguments(parser: CommandParser) -> None:
    add_run_selection(parser, actions.CANCEL_RUN.states)
    parser.add_argument(
        "--due",
        choices=("now", "later", "any"),
        help=_("Filter by due time. Without this, deferred calls are left out."),
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help=_("Kill the worker of a cancelled run that has outlasted its grace period."),
    )
    add_change_flags(parser, requires_reason=True)


def handle(console: Console, options: dict[str, Any]) -> None:
    force = options["force"]
    if selects_all(options):
        if force:
            raise Exit(USAGE, _("--force takes one run, so it cannot be used with --all."))
        change_all(console, options, actions.CANCEL_RUN)
        return
    user = authorize(options, actions.CANCEL_RUN)
    run = find_run(options["run"])
    # A job gets its grace period before it is killed, so the first --force only cancels the run.
    is_stopping = run.state == Run.State.RUNNING and run.cancel_requested_at is not None
    action = actions.FORCE_STOP if force and is_stopping else actions.CANCEL_RUN
    dry_run = options["dry_run"]
    with console.rollback_if_dry_run(dry_run):
        result = action.perform(run, **actor_kwargs(user, options))
        previews = {
            "cancelled": _("Run %d would be cancelled."),
            "asked": _("Run %d would be asked to stop."),
            "forced": _("Run %d would be forced to stop."),
        }
        is_change = dry_run and result.outcome in previews
        console.info(previews[result.outcome] % run.pk if is_change else result.in_words())
    if force and result.outcome == "asked" and kill_grace_seconds(run) is None:
        message = _("To kill the job, repeat the command with --force after its grace period.")
        console.info(message, "yellow")
    run.refresh_from_db()
    show_run(console, "cancel", run, dry_run=dry_run, outcome=result.outcome)
