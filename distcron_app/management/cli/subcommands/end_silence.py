"""``schedulerctl end-silence``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.subcommands.silence import add_failure_arguments, find_failure
from distcron_app.operations import actions
from distcron_app.queries.documents.failures import FAILURE_KEY
from distcron_app.queries.history.failures import job_silences
from distcron_app.queries.json_schema import BOOLEAN, STRING, Schemas, record

HELP = gettext_lazy("Resume alerts for a silenced error.")
EXAMPLES = ("88123 --by-job", '88124 --reason "vendor is back" --json')

SCHEMAS: Schemas = {
    "end-silence": [
        record(dry_run=BOOLEAN, schedule=STRING, failure=STRING, changed=BOOLEAN),
        record(FAILURE_KEY["properties"], dry_run=BOOLEAN, changed=BOOLEAN),
    ]
}


def add_arguments(parser: CommandParser) -> None:
    add_failure_arguments(parser)
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    by_job, dry_run = options["by_job"], options["dry_run"]
    action: actions.Action[..., bool] = actions.END_JOB_SILENCE if by_job else actions.END_SILENCE
    failure = find_failure(options, action)
    with console.rollback_if_dry_run(dry_run):
        is_changed = action.perform(*failure.arguments, **failure.actor)
    if console.options.as_json:
        console.json("end-silence", dry_run=dry_run, **failure.as_json(), changed=is_changed)
        return
    text = _("%(failure)s (%(key)s) was not silenced.")
    if is_changed:
        text = _("%(failure)s (%(key)s) is no longer silenced.")
    if is_changed and dry_run:
        text = _("%(failure)s (%(key)s) would no longer be silenced.")
    if not by_job and failure.error in job_silences():
        text = _(
            "%(failure)s (%(key)s) is still silenced for the whole job. Add --by-job to end that."
        )
    console.info(text % failure.names)
