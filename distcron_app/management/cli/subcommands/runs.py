"""``schedulerctl runs``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.instants import database_now
from distcron_app.management.cli.arguments import add_count, object_id
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Column, Console
from distcron_app.management.cli.output.run_display import (
    RUN_COLUMNS,
    run_row,
    schedule_handle,
)
from distcron_app.management.cli.run_selection import add_run_filters, run_search
from distcron_app.models import Run
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.history.run_search import RunListPage
from distcron_app.queries.json_schema import BOOLEAN, INTEGER, Schemas, array, nullable, record

HELP = gettext_lazy("List or search runs, newest first.")
EXAMPLES = ("invoice-close --state failed --since 24h", '--search "mail server" --json')

SCHEMAS: Schemas = {
    "runs": [
        record(
            runs=array(RUN), older=nullable(INTEGER), truncated=BOOLEAN, id_match=nullable(INTEGER)
        )
    ]
}

_COLUMNS = (
    RUN_COLUMNS[0],
    Column(title=gettext_lazy("KEY"), flexible=True),
    *RUN_COLUMNS[1:],
    Column(title=gettext_lazy("CALL"), flexible=True, sparse=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", nargs="?", metavar="KEY", help=_("Filter by schedule key."))
    add_run_filters(parser, Run.State.values)
    parser.add_argument(
        "--before", type=object_id, metavar="ID", help=_("Show runs older than this run ID.")
    )
    add_count(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    search, zone_name = run_search(console, options)
    page = search.page(before=options["before"], size=options["count"])
    if console.options.as_json:
        # Leave out the paging keys under --jsonl, so that it prints one run per line.
        paging = {"older": page.older, "truncated": page.is_cut, "id_match": page.id_match}
        paging = {} if console.options.is_jsonl else paging
        console.json("runs", runs=RUN.serialize_all(page.rows), **paging)
    elif page.rows:
        _show_table(console, page, zone_name)
    else:
        console.info(_("No runs match these filters."))
    if page.id_match:
        console.info(_("Run %s matched by its ID.") % page.id_match)
    if page.is_cut:
        if page.scanned_to:
            console.info(
                _("Searched back to %s.") % times.format_datetime(page.scanned_to, zone_name)
            )
        console.info(
            _("Older runs were not searched. To continue, add --before %s.") % page.older, "yellow"
        )
    elif page.older:
        console.info(_("For older runs, add --before %s.") % page.older)


def _show_table(console: Console, page: RunListPage, zone_name: str) -> None:
    now = database_now()
    rows = []
    for run, call in page.with_calls():
        run_id, *cells = run_row(run, zone_name, now)
        rows.append([run_id, schedule_handle(run), *cells, call])
    console.table(_COLUMNS, rows)
