"""``schedulerctl failures``."""

from datetime import timedelta
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.instants import database_now
from distcron_app.management.cli.arguments import add_since
from distcron_app.management.cli.lookup import find_schedule, since_option
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.run_display import schedule_handle
from distcron_app.queries.documents.failures import (
    FAILURE_DETAILS,
    FAILURE_GROUP,
    serialize_failure_group,
)
from distcron_app.queries.history.failures import (
    FailureGroup,
    failure_groups,
    job_groups,
    with_silences,
)
from distcron_app.queries.json_schema import STRING, Schemas, array, nullable, record
from distcron_app.text.formatting import format_relative

HELP = gettext_lazy("List failures grouped by error, for each schedule or job.")
EXAMPLES = ("--by-job", "invoice-close --since 2h --json")

_OF_SCHEDULE = record(
    {"schedule": nullable(STRING), "schedule_name": STRING} | FAILURE_DETAILS["properties"]
)
SCHEMAS: Schemas = {
    "failures": [record(failures=array(_OF_SCHEDULE)), record(groups=array(FAILURE_GROUP))]
}

_RUNS = Column(title=gettext_lazy("RUNS"), right=True)
_SCHEDULE_COLUMNS = (Column(title=gettext_lazy("KEY"), flexible=True),)
_JOB_COLUMNS = (
    Column(title=gettext_lazy("SCHEDULES"), right=True),
    Column(title=gettext_lazy("JOB"), flexible=True),
)
_COLUMNS = (
    Column(title=gettext_lazy("ERROR"), flexible=True),
    Column(title=gettext_lazy("LAST")),
    Column(title=gettext_lazy("FIRST"), optional=True),
    Column(title=gettext_lazy("LATEST RUN"), right=True),
    Column(title=gettext_lazy("NODES"), wide_only=True),
    Column(title=gettext_lazy("SILENCED UNTIL"), sparse=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", nargs="?", metavar="KEY", help=_("Filter by schedule key."))
    add_since(parser, _("Start of the period, e.g. 2h, 08:00 or 2027-03-12 (default: 24h)."))
    parser.add_argument(
        "--by-job", action="store_true", help=_("Combine the schedules of each job.")
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    """List failure groups, most recent first and silenced ones last."""
    now = database_now()
    zone_name = console.zone
    start = since_option(options["since"], zone_name) or now - timedelta(days=1)
    schedule = find_schedule(options["key"]) if options["key"] else None
    by_job = options["by_job"]
    find_groups = job_groups if by_job else failure_groups
    groups = with_silences(find_groups(start, schedule.pk if schedule else None))
    if console.options.as_json:
        name, serialize = (
            ("groups", serialize_failure_group) if by_job else ("failures", _serialize)
        )
        console.json("failures", **{name: [serialize(group) for group in groups]})
        return
    since = times.format_short_datetime(start, zone_name, now)
    if not groups:
        console.info(_("No failures since %s.") % since)
        return
    rows: list[list[Cell | str]] = [
        [
            str(group.count),
            *_subject(group, by_job=by_job),
            Cell(_error(group), "red"),
            _ago(group.newest.finished_at, now),
            _ago(group.first_at, now),
            str(group.newest.pk),
            ", ".join(group.nodes),
            times.format_short_datetime(group.silence.until, zone_name, now)
            if group.silence
            else "-",
        ]
        for group in groups
    ]
    columns = [_RUNS, *(_JOB_COLUMNS if by_job else _SCHEDULE_COLUMNS), *_COLUMNS]
    console.table(columns, rows)
    newest = groups[0].newest.pk
    hint = _("Failures since %(since)s. For the latest: python manage.py schedulerctl show %(run)d")
    console.info(hint % {"since": since, "run": newest})


def _subject(group: FailureGroup, *, by_job: bool) -> list[Cell | str]:
    if by_job:
        return [str(group.schedule_count), group.error.label]
    return [schedule_handle(group.newest)]


def _error(group: FailureGroup) -> str:
    run = group.newest
    return run.error or str(run.get_reason_display() if run.reason else run.get_state_display())


def _ago(at: Any, now: Any) -> str:
    return format_relative(at, now) if at else "-"


def _serialize(group: FailureGroup) -> dict[str, Any]:
    run = group.newest
    return {
        "schedule": run.schedule and run.schedule.key,
        "schedule_name": run.schedule_name,
        **FAILURE_DETAILS.serialize(group),
    }
