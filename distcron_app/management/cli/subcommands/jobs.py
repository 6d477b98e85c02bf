"""``schedulerctl jobs``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.jobs.commands.command_names import allowed_commands, without_prefix
from distcron_app.jobs.commands.command_parser import describe_command
from distcron_app.jobs.registry import Job, all_jobs
from distcron_app.management.cli.output.console import Column, Console
from distcron_app.queries.documents.jobs import JOB
from distcron_app.queries.json_schema import STRING, Schemas, array, record

HELP = gettext_lazy("List the registered jobs and their arguments.")
EXAMPLES = ("", "invoice --json")

SCHEMAS: Schemas = {"jobs": [record(jobs=array(JOB), commands=array(STRING))]}

_COLUMNS = (
    Column(title=gettext_lazy("JOB")),
    Column(title=gettext_lazy("ARGUMENTS"), flexible=True),
    Column(title=gettext_lazy("DESCRIPTION"), flexible=True, optional=True),
    Column(title=gettext_lazy("PERMISSION"), wide_only=True),
    Column(title=gettext_lazy("DEFINED IN"), wide_only=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "text", nargs="?", default="", metavar="TEXT", help=_("Filter by part of the job name.")
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    jobs = [job for job in all_jobs() if options["text"].lower() in job.name.lower()]
    commands = allowed_commands(options["text"])
    if console.options.as_json:
        console.json("jobs", jobs=JOB.serialize_all(jobs), commands=commands)
    elif jobs or commands:
        console.table(_COLUMNS, [*map(_row, jobs), *map(_command_row, commands)])
    else:
        console.info(_("No jobs found. Register one with @job in an app's jobs.py."))


def _row(job: Job) -> list[str]:
    arguments = []
    for parameter in job.parameters:
        text = f"{parameter.name}: {parameter.type.kind}"
        arguments.append(text if parameter.is_required else f"[{text}]")
    if job.accepts_extra:
        arguments.append("…")
    return [job.name, ", ".join(arguments) or "-", job.summary, job.permission or "-", job.source]


def _command_row(name: str) -> list[str]:
    summary, usage = describe_command(without_prefix(name))
    options = usage.removeprefix(name).strip()
    return [name, options or "-", " ".join(summary.split()), "-", "MANAGEMENT_COMMANDS"]
