"""``schedulerctl silence``."""

import dataclasses
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.exits import REFUSED, Exit
from distcron_app.management.cli.lookup import (
    actor_kwargs,
    authorize,
    find_run,
    run_argument,
    until_option,
)
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.models import FailureKey, Run, Schedule
from distcron_app.operations import actions
from distcron_app.queries.documents.failures import FAILURE_KEY
from distcron_app.queries.history.failures import error_of
from distcron_app.queries.json_schema import BOOLEAN, DATETIME, STRING, Schemas, iso, record

HELP = gettext_lazy("Silence alerts for an error until a given time.")
EXAMPLES = (
    '88123 --by-job --until +2h --reason "mail server is down"',
    '88124 --until 18:00 --reason "known, see the runbook" --json',
)

SCHEMAS: Schemas = {
    "silence": [
        record(dry_run=BOOLEAN, schedule=STRING, failure=STRING, until=DATETIME),
        record(FAILURE_KEY["properties"], dry_run=BOOLEAN, until=DATETIME),
    ]
}


def add_arguments(parser: CommandParser) -> None:
    add_failure_arguments(parser)
    add_change_flags(parser, requires_reason=True)
    parser.add_argument(
        "--until",
        required=True,
        metavar="TIME",
        help=_("End time, e.g. +2h, 18:00 or 2027-03-12T06:00."),
    )


def add_failure_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "run", type=run_argument, metavar="RUN", help=_("ID of a run that failed with this error.")
    )
    parser.add_argument(
        "--by-job", action="store_true", help=_("Apply to all schedules of the run's job.")
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    action: actions.Action[..., Any] = actions.SILENCE_JOB if options["by_job"] else actions.SILENCE
    failure = find_failure(options, action)
    zone_name = console.options.zone or failure.timezone
    until = until_option(options["until"], zone_name)
    dry_run = options["dry_run"]
    with console.rollback_if_dry_run(dry_run):
        action.perform(*failure.arguments, until=until, **failure.actor)
    if console.options.as_json:
        console.json("silence", dry_run=dry_run, **failure.as_json(), until=iso(until))
    else:
        text = _("%(failure)s (%(key)s) is silenced until %(time)s.")
        if dry_run:
            text = _("%(failure)s (%(key)s) would be silenced until %(time)s.")
        console.info(text % (failure.names | {"time": times.format_datetime(until, zone_name)}))


@dataclasses.dataclass(frozen=True, slots=True)
class Failure:
    """An error in one schedule, or in all schedules of its job if ``schedule`` is None."""

    error: FailureKey
    schedule: Schedule | None
    # The keyword arguments of the silence action: the reason, and who performs it.
    actor: dict[str, Any]

    @property
    def arguments(self) -> tuple[Any, ...]:
        """Return the positional arguments of the action that starts or ends the silence."""
        return (self.schedule, self.error.fingerprint) if self.schedule else (self.error,)

    @property
    def timezone(self) -> str:
        return self.schedule.timezone if self.schedule else str(settings.TIME_ZONE)

    @property
    def names(self) -> dict[str, str]:
        key = self.schedule.key if self.schedule else self.error.label
        return {"failure": self.error.fingerprint, "key": key}

    def as_json(self) -> dict[str, Any]:
        if self.schedule is None:
            return FAILURE_KEY.serialize(self.error)
        return {"schedule": self.schedule.key, "failure": self.error.fingerprint}


def find_failure(options: dict[str, Any], action: actions.Action[..., Any]) -> Failure:
    """Return the error of the run that the command line names, after checking permissions."""
    user = authorize(options, action)
    run, by_job = find_run(options["run"]), options["by_job"]
    if not (by_job or run.schedule) or run.state not in Run.BROKEN_STATES or not run.fingerprint:
        message = _("run %d: neither failed nor lost, or its schedule was deleted.")
        raise Exit(REFUSED, message % run.pk)
    actor = actor_kwargs(user, options)
    return Failure(error_of(run), None if by_job else run.schedule, actor)
