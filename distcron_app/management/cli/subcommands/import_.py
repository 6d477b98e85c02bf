"""``schedulerctl import``."""

import dataclasses
import functools
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.exits import FAILED, INTERRUPTED, PARTIAL, Exit
from distcron_app.management.cli.importing import (
    IMPORT_REPORT,
    ImportSource,
    add_import_flags,
    apply_with_progress,
    exit_if_skipped,
    file_errors_as_exits,
    import_actor,
    read_input,
    review_plan,
    show_report,
    shown_name,
)
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.schedule_fields import warn_about_zones
from distcron_app.models.schedule_batches import in_transaction
from distcron_app.operations.actor import Actor
from distcron_app.parsing.text import decode_text
from distcron_app.queries.json_schema import Schemas
from distcron_app.transfer import loading
from distcron_app.transfer.documents import (
    create_calendars,
    plan_calendars,
    read_document,
    top_level_warnings,
)
from distcron_app.transfer.importer import ImportResult
from distcron_app.transfer.plans import plan_import

HELP = gettext_lazy("Create or update schedules from a YAML or JSON file.")
EXAMPLES = ("schedules.yaml --dry-run", 'schedules.yaml --yes --reason "new host"')

SCHEMAS: Schemas = {"import": [IMPORT_REPORT]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", metavar="FILE", help=_("YAML or JSON file, or - for stdin."))
    parser.add_argument(
        "--skip-invalid",
        action="store_true",
        help=_("Import the valid schedules even if others have errors."),
    )
    add_import_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    """Import a YAML or JSON document in one transaction, after validating all of it."""
    name = options["file"]
    with file_errors_as_exits(name):
        document = loading.parse_document(decode_text(read_input(name, loading.MAX_BYTES)))
        entries = read_document(document)
        calendars = plan_calendars(document)
    if not options["skip_invalid"]:
        entries = [dataclasses.replace(item, group=name) for item in entries]
    warnings = top_level_warnings(document)
    source = ImportSource(
        verb="import", name=shown_name(name), wanted=entries, calendars=calendars, warnings=warnings
    )
    actor = import_actor(options, source)
    new_calendars = {item.calendar.name for item in calendars if item.is_new}
    plan = plan_import(entries, actor, new_calendars, if_missing=options["if_missing"])
    if any(item.problems for item in plan) and not options["skip_invalid"]:
        source = dataclasses.replace(source, calendars=())
        show_report(console, source, plan, dry_run=options["dry_run"])
        raise Exit(PARTIAL, _("Nothing was imported. Fix the errors, or add --skip-invalid."))
    for item in plan:
        warn_about_zones(console, item)
    if review_plan(console, options, source, plan):
        plan = in_transaction(functools.partial(_apply, console, source, plan, actor))
        show_report(console, source, plan, dry_run=False)
    exit_if_skipped(plan)


def _apply(
    console: Console, source: ImportSource, plan: Sequence[ImportResult], actor: Actor
) -> list[ImportResult]:
    create_calendars(source.calendars)
    results = apply_with_progress(console, source, plan, actor)
    if len(results) < len(plan):
        raise Exit(INTERRUPTED, _("Interrupted. Nothing was imported."))
    for planned, result in zip(plan, results, strict=True):
        if result.problems and not planned.problems:
            problem = f"{result.wanted.origin}: {' '.join(result.problems)}"
            raise Exit(FAILED, _("Nothing was imported. %s") % problem)
    return results
