"""``schedulerctl audit``."""

from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.management.cli.arguments import add_count, add_since
from distcron_app.management.cli.lookup import find_schedule, since_option
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.models import AuditEntry
from distcron_app.queries.documents.audit import AUDIT_ENTRY
from distcron_app.queries.json_schema import Schemas, array, record
from distcron_app.timetable.zones import zone

HELP = gettext_lazy("Show the audit log.")
EXAMPLES = ("invoice-close", "--action pause --since 24h --json")

SCHEMAS: Schemas = {"audit": [record(entries=array(AUDIT_ENTRY))]}

COLUMNS = (
    Column(title=gettext_lazy("WHEN")),
    Column(title=gettext_lazy("USER"), flexible=True),
    Column(title=gettext_lazy("VIA"), wide_only=True),
    Column(title=gettext_lazy("ACTION")),
    Column(title=gettext_lazy("OBJECT"), flexible=True),
    Column(title=gettext_lazy("REASON"), flexible=True),
    Column(title=gettext_lazy("CHANGE"), flexible=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", nargs="?", metavar="KEY", help=_("Filter by schedule key."))
    parser.add_argument("--by", metavar="NAME", help=_("Filter by part of the user name."))
    parser.add_argument(
        "--action",
        choices=AuditEntry.Verb.values,
        metavar="ACTION",
        help=_("Filter by action, e.g. pause."),
    )
    add_since(parser, _("Start of the period, e.g. 2h, 08:00 or 2027-03-12."))
    add_count(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    zone_name = console.zone
    since = since_option(options["since"], zone_name)
    entries = AuditEntry.objects.order_by("-id")
    if options["key"]:
        schedule_id = str(find_schedule(options["key"]).pk)
        entries = entries.filter(object_type="schedule", object_id=schedule_id)
    if options["by"]:
        entries = entries.filter(actor__icontains=options["by"])
    if options["action"]:
        entries = entries.filter(verb=options["action"])
    if since:
        entries = entries.filter(at__gte=since)
    results = list(entries[: options["count"]])
    if console.options.as_json:
        console.json("audit", entries=AUDIT_ENTRY.serialize_all(results))
    elif results:
        now = database_now()
        console.table(COLUMNS, [audit_row(entry, zone_name, now) for entry in results])
    else:
        console.info(_("No audit entries match these filters."))


def audit_row(entry: AuditEntry, zone_name: str, now: datetime) -> list[Cell | str]:
    return [
        times.format_short_datetime(entry.at, zone_name, now),
        entry.actor,
        entry.get_via_display(),
        entry.get_verb_display(),
        entry.object_label,
        entry.reason,
        # Listing every field of a new object would swamp the table; --json has them.
        "" if entry.verb == AuditEntry.Verb.ADD else _describe_change(entry, zone_name),
    ]


def _describe_change(entry: AuditEntry, zone_name: str) -> str:
    """Describe each changed field of an audit entry as "before → after".

    If the entry has only old or only new values, list those.
    """
    before, after = entry.before or {}, entry.after or {}
    results = audit.differences(before, after, zone(zone_name), entry.object_type)
    if entry.before is None or entry.after is None:
        return "; ".join(f"{item.label}: {item.before or item.after}" for item in results)
    return "; ".join(
        f"{item.label}: {item.before or '∅'} → {item.after or '∅'}" for item in results
    )
