"""``schedulerctl sync``."""

import difflib
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.jobs.defined import defined_keys
from distcron_app.management.cli.arguments import add_change_flags
from distcron_app.management.cli.exits import FAILED, NOT_FOUND, REFUSED, Exit
from distcron_app.management.cli.lookup import actor_name, permitted_user
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.operations.permissions import ADD_SCHEDULES, MANAGE_SCHEDULES
from distcron_app.queries.documents.schedules import LINK_CHANGE
from distcron_app.queries.json_schema import BOOLEAN, STRING, Document, Schemas, array, record
from distcron_app.transfer.sync.synchronizer import SyncReport, SyncResult, sync

HELP = gettext_lazy("Sync schedules defined in code to the database.")
EXAMPLES = ("--dry-run", "--json")

_RESULT = Document[SyncResult](
    key=(STRING, lambda entry: entry.key),
    job=(STRING, lambda entry: entry.job),
    defined_in=(STRING, lambda entry: entry.defined_in),
    outcome=(STRING, lambda entry: entry.outcome),
    changed=(array(STRING), lambda entry: list(entry.changed)),
    overridden=(array(STRING), lambda entry: list(entry.overridden)),
    problems=(array(STRING), lambda entry: list(entry.problems)),
    warnings=(array(STRING), lambda entry: list(entry.warnings)),
    links=(array(LINK_CHANGE), lambda entry: [change.as_json() for change in entry.links]),
)
SCHEMAS: Schemas = {"sync": [record(dry_run=BOOLEAN, schedules=array(_RESULT))]}

_COLUMNS = (
    Column(title=gettext_lazy("OUTCOME")),
    Column(title=gettext_lazy("KEY"), flexible=True),
    Column(title=gettext_lazy("DEFINED IN"), flexible=True),
    Column(title=gettext_lazy("CHANGED FIELDS"), flexible=True),
)
# Label and colour of each outcome.
_OUTCOMES = {
    "created": (gettext_lazy("created"), "green"),
    "changed": (gettext_lazy("changed"), "cyan"),
    "adopted": (gettext_lazy("adopted"), "cyan"),
    "returned": (gettext_lazy("back in code"), "green"),
    "left": (gettext_lazy("no longer in code"), "yellow"),
    "unchanged": (gettext_lazy("unchanged"), "grey"),
    "refused": (gettext_lazy("refused"), "red"),
    "unusable": (gettext_lazy("invalid"), "red"),
}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--adopt",
        action="append",
        default=[],
        metavar="KEY",
        help=_("Let code take over this manually created schedule; may be repeated."),
    )
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user = permitted_user(options["user"], ADD_SCHEDULES, MANAGE_SCHEDULES)
    _check_adopted(options["adopt"])
    report = sync(
        actor_name(user),
        user=user,
        reason=options["reason"],
        adopt=options["adopt"],
        dry_run=options["dry_run"],
    )
    if console.options.as_json:
        data = _RESULT.serialize_all(report.entries)
        console.json("sync", dry_run=options["dry_run"], schedules=data)
    else:
        _show(console, report, dry_run=options["dry_run"])
    for entry in report.entries:
        for problem in SyncReport(entries=(entry,)).problems:
            if entry.outcome in ("refused", "unusable", "left"):
                console.error(problem)
            else:
                console.cautions(problem)
    console.cautions(*report.warnings)
    if report.has("unusable"):
        raise Exit(FAILED, _skipped_message(report))
    if report.has("refused"):
        raise Exit(REFUSED, _skipped_message(report))


def _check_adopted(keys: Sequence[str]) -> None:
    """Raise Exit if an ``--adopt`` key is not defined in code."""
    defined = defined_keys()
    for key in keys:
        if key in defined:
            continue
        suggestions = difflib.get_close_matches(key, defined, n=1, cutoff=0.5)
        message = _("--adopt %(key)r: no schedule in code has this key.")
        if suggestions:
            message = _("--adopt %(key)r: no schedule in code has this key. Did you mean %(near)s?")
        raise Exit(NOT_FOUND, message % {"key": key, "near": "".join(suggestions)})


def _show(console: Console, report: SyncReport, *, dry_run: bool) -> None:
    shown = [
        entry for entry in report.entries if entry.outcome != "unchanged" or console.options.is_wide
    ]
    if shown:
        console.table(_COLUMNS, [_row(entry) for entry in shown])
    for change in report.links:
        console.info(str(change))
    console.info(_("Schedules in code: %s.") % report.in_words())
    if not report.entries:
        console.info(_('Define one: @job(schedule=cron("0 2 * * *", timezone="Asia/Jakarta"))'))
    if dry_run:
        console.dry_run_notice()


def _row(entry: SyncResult) -> list[Cell | str]:
    label, colour = _OUTCOMES[entry.outcome]
    overridden = [_("%s (overridden)") % name for name in entry.overridden]
    differing = [name for name in entry.changed if name not in entry.overridden]
    return [
        Cell(str(label), colour),
        entry.key,
        entry.defined_in,
        ", ".join([*differing, *overridden]),
    ]


def _skipped_message(report: SyncReport) -> str:
    count = len([item for item in report.entries if item.outcome in ("refused", "unusable")])
    text = ngettext(
        "%d schedule in code was skipped; the others were synced.",
        "%d schedules in code were skipped; the others were synced.",
        count,
    )
    return text % count
