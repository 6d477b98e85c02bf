"""``schedulerctl edit``."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.errors import StaleVersion
from distcron_app.lifecycle import audit
from distcron_app.management.cli.arguments import add_change_flags, add_timezone
from distcron_app.management.cli.exits import FAILED, NOT_FOUND, REFUSED, USAGE, Exit
from distcron_app.management.cli.importing import file_errors_as_exits
from distcron_app.management.cli.lookup import find_schedule, permitted_actor
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.schedule_fields import (
    add_set_flag,
    assignments,
    format_next_run,
    next_run_time,
    parse_assignments,
    warn_about_change,
)
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import OVERRIDABLE_FIELDS, Schedule
from distcron_app.models.schedule_validation import require_action
from distcron_app.operations.actor import Actor
from distcron_app.operations.permissions import MANAGE_SCHEDULES
from distcron_app.parsing.text import decode_text
from distcron_app.platforms import native
from distcron_app.queries.json_schema import (
    BOOLEAN,
    DATETIME,
    OBJECT,
    STRING,
    Schemas,
    array,
    iso,
    nullable,
    record,
)
from distcron_app.timetable.zones import zone
from distcron_app.transfer.documents import editable_text, parse_edited
from distcron_app.transfer.importer import ImportEntry, ImportResult
from distcron_app.transfer.plans import import_schedules

HELP = gettext_lazy("Edit a schedule with --set or in a text editor.")
EXAMPLES = (
    'invoice-close --set cron="0 19 * * *" --reason "books close later"',
    "invoice-close --set max_attempts=3 --timezone Europe/Berlin --dry-run",
)

SCHEMAS: Schemas = {
    "edit": [
        record(
            dry_run=BOOLEAN,
            key=STRING,
            changed=array(STRING),
            before=OBJECT,
            after=OBJECT,
            next_run_at=nullable(DATETIME),
        )
    ]
}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", metavar="KEY", help=_("Schedule key."))
    add_timezone(parser, _("Change the time zone in which the schedule runs."))
    add_set_flag(parser)
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    actor = permitted_actor(options, MANAGE_SCHEDULES)
    schedule = find_schedule(options["key"])
    require_action("edit", schedule)
    pairs = assignments(options)
    if schedule.is_in_code and {name for name, _text in pairs} - {*OVERRIDABLE_FIELDS}:
        message = _(
            "schedule %(key)r: defined in code (%(place)s). Edit it there; only these fields "
            "can be overridden: %(names)s."
        )
        names = ", ".join(OVERRIDABLE_FIELDS)
        params = {"key": schedule.key, "place": schedule.defined_in, "names": names}
        raise Exit(REFUSED, message % params)
    if pairs:
        entry = parse_assignments(schedule.key, pairs)
        result = _save(entry, actor, dry_run=options["dry_run"])
    else:
        result = _edit_interactively(console, schedule, actor, dry_run=options["dry_run"])
    _show(console, result, dry_run=options["dry_run"])
    for change in result.links:
        # Do not report that a link from another schedule to this one was kept, because the editor's
        # text never lists such links.
        if change.outcome != "kept" or change.link.parent == schedule.key:
            console.info(str(change))
    warn_about_change(console, result, dry_run=options["dry_run"])
    if result.after and {*result.changed} & {*(result.after.overridden or ())}:
        message = _("A changed value overrides the code, even after a deploy, until you reset it.")
        console.info(message, "yellow")
    warn_of_standstill(console)
    if result.after and options["tz"] and options["tz"] != result.after.timezone:
        message = _("--tz only affects the display. The schedule runs in %s; see --timezone.")
        console.info(message % result.after.timezone, "yellow")


def _save(entry: ImportEntry, actor: Actor, *, dry_run: bool) -> ImportResult:
    (result,) = import_schedules([entry], actor, dry_run=dry_run)
    if result.problems:
        raise Exit(USAGE, " ".join(result.problems))
    return result


def _edit_interactively(
    console: Console, schedule: Schedule, actor: Actor, *, dry_run: bool
) -> ImportResult:
    """Reopen the editor until the text is valid. Raise Exit if the user gives up."""
    if not (sys.stdin.isatty() and console.err.is_tty):
        raise Exit(USAGE, _("--set is required without a terminal, e.g. --set cron='30 2 * * *'."))
    descriptor, name = tempfile.mkstemp(prefix=f"{schedule.key}-", suffix=".yaml")
    os.close(descriptor)
    path = Path(name)
    path.write_text(editable_text(schedule), encoding="utf-8")
    while True:
        try:
            _run_editor(path)
        except Exit:
            path.unlink()
            raise
        try:
            with file_errors_as_exits(name):
                text = decode_text(path.read_bytes())
            result = _save(parse_edited(schedule, text), actor, dry_run=dry_run)
        except StaleVersion as error:
            raise Exit(REFUSED, f"{error} {_('Your edits are saved in %s.') % path}") from None
        except (ValueError, Exit) as error:
            console.error(str(error))
            console.info(_("Your edits are saved in %s.") % path)
            console.confirm(_("Reopen the editor?"), confirmed=False)
        else:
            path.unlink()
            return result


def _run_editor(path: Path) -> None:
    command = native.split_command(os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi")
    try:
        # Runs the user's own editor, as crontab -e does.
        code = subprocess.run([*command, str(path)], check=False).returncode  # noqa: S603
    except FileNotFoundError:
        message = _("%s: editor not found. Set EDITOR, or use --set NAME=VALUE.")
        raise Exit(NOT_FOUND, message % command[0]) from None
    if code:
        message = _("%(editor)s exited with code %(code)d; nothing was changed.")
        raise Exit(FAILED, message % {"editor": command[0], "code": code})


def _show(console: Console, result: ImportResult, *, dry_run: bool) -> None:
    old, new = result.before, result.after
    if old is None or new is None:
        raise Exit(
            NOT_FOUND, _("schedule %r: deleted while you were editing it.") % result.wanted.key
        )
    before, after = audit.changes(audit.snapshot(old), audit.snapshot(new))
    next_run = next_run_time(new, is_planned=not dry_run)
    if console.options.as_json:
        console.json(
            "edit",
            dry_run=dry_run,
            key=new.key,
            changed=list(result.changed),
            before=before,
            after=after,
            next_run_at=iso(next_run),
        )
        return
    if not result.changed:
        console.info(_("%s is unchanged.") % new.key)
        return
    zone_name = console.options.zone or new.timezone
    differences = audit.differences(before, after, zone(zone_name))
    rows = [(item.label, f"{item.before or '∅'} → {item.after or '∅'}") for item in differences]
    console.details([*rows, (_("Next run"), format_next_run(new, next_run, zone_name))])
    if dry_run:
        console.dry_run_notice()
