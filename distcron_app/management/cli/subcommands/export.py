"""``schedulerctl export``."""

from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.management.cli.lookup import find_schedules
from distcron_app.management.cli.output.console import Console
from distcron_app.models import Schedule
from distcron_app.models.schedule_validation import require_action
from distcron_app.queries.json_schema import OBJECT, Schemas, array, record
from distcron_app.transfer.documents import VERSION, export_document, to_yaml

HELP = gettext_lazy("Export schedules as YAML or JSON.")
EXAMPLES = ("--json", "invoice-close mail-digest")

SCHEMAS: Schemas = {"export": [record(calendars=array(OBJECT), schedules=array(OBJECT))]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("keys", nargs="*", metavar="KEY", help=_("Schedule keys (default: all)."))
    parser.add_argument(
        "--with-secrets",
        action="store_true",
        help=_("Do not mask secret arguments."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    selected = schedules_to_export(options["keys"])
    schedules = [schedule for schedule in selected if not schedule.is_in_code]
    document = export_document(schedules, with_secrets=options["with_secrets"])
    if console.options.as_json:
        console.json("export", **document)
    else:
        try:
            text = to_yaml({"version": VERSION, **document}, unicode=console.out.is_utf8)
        except ImportError:
            console.info(_("PyYAML is not installed, so the export is JSON."))
            console.json("export", **document)
        else:
            console.out.write(text, end="")
    skipped = len(selected) - len(schedules)
    if skipped:
        text = ngettext(
            "%d schedule is defined in code and was not exported.",
            "%d schedules are defined in code and were not exported.",
            skipped,
        )
        console.info(text % skipped)


def schedules_to_export(keys: Sequence[str]) -> list[Schedule]:
    if keys:
        named = find_schedules(keys)
        require_action("edit", *named)
        return named
    return list(Schedule.objects.of(SCHEDULES).select_related("calendar").order_by("key"))
