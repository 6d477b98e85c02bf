"""``schedulerctl import-crontab``."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.arguments import add_timezone
from distcron_app.management.cli.exits import FAILED, USAGE, Exit
from distcron_app.management.cli.importing import (
    IMPORT_REPORT,
    STDIN,
    ImportSource,
    add_import_flags,
    add_source_flags,
    file_errors_as_exits,
    import_valid_entries,
    pause_reason,
    read_input,
    shown_name,
)
from distcron_app.management.cli.output.console import Console
from distcron_app.parsing.text import decode_text
from distcron_app.queries.json_schema import Schemas
from distcron_app.timetable import crontab
from distcron_app.transfer.crontab import crontabs
from distcron_app.transfer.crontab.crontabs import read_crontab
from distcron_app.transfer.plans import unpaused

HELP = gettext_lazy("Import schedules from a crontab.")
EXAMPLES = (
    "backup.crontab --timezone Asia/Jakarta --dry-run",
    "backup.crontab --disable-source --yes",
)

SCHEMAS: Schemas = {"import-crontab": [IMPORT_REPORT]}

# The crontabs at these paths have a user column, so they are read as with --system.
_SYSTEM_CRONTABS = (Path("/etc/crontab"), Path("/etc/cron.d"))


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", metavar="FILE", help=_("Crontab file, or - for stdin."))
    parser.add_argument(
        "--system",
        action="store_true",
        help=_("Expect a user name before each command, as in /etc/crontab and /etc/cron.d."),
    )
    parser.add_argument(
        "--shell",
        action="store_true",
        help=_(
            "Use a shell for lines that need one. Anyone who can edit schedules can then run "
            "any command."
        ),
    )
    parser.add_argument(
        "--source",
        default="",
        metavar="NAME",
        help=_("Name that identifies this crontab in later imports; default: host and path."),
    )
    add_timezone(parser)
    add_source_flags(parser)
    add_import_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    name = options["file"]
    label = shown_name(name)
    timezone = options["timezone"] or console.zone
    with file_errors_as_exits(name):
        if options["disable_source"]:
            _check_writable(name)
        data = read_input(name, crontab.MAX_BYTES)
        parsed = read_crontab(
            decode_text(data),
            name=name,
            timezone=timezone,
            has_users=options["system"] or _is_system_crontab(name),
            with_shell=options["shell"],
            paused=pause_reason(options, label),
            source=options["source"],
            if_missing=options["if_missing"],
        )
    if options["pause_removed"] and parsed.unreadable and unpaused(parsed.removed):
        message = _(
            "--pause-removed: line %d cannot be read, so its schedule may only look removed. "
            "Run without the flag to see the error, then fix the line or comment it out."
        )
        raise Exit(USAGE, message % parsed.unreadable[0])
    warnings = list(parsed.warnings)
    if not (options["timezone"] or options["tz"]):
        warnings.append(_("Times are read in %s. Use --timezone ZONE to change this.") % timezone)
    if parsed.ignored:
        warnings.append(_("Not imported: %s.") % ", ".join(parsed.ignored))

    def switch_off(indexes: Sequence[int]) -> str:
        try:
            backup = crontabs.comment_out(Path(name), data, {parsed.lines[i] for i in indexes})
        except OSError as error:
            message = _("The schedules were imported, but cron still runs them too: %s")
            raise Exit(FAILED, message % error) from None
        message = _("Commented out the imported lines in %(file)s. Backup: %(copy)s")
        return message % {"file": name, "copy": backup}

    source = ImportSource(
        verb="import-crontab",
        name=label,
        wanted=parsed.wanted,
        warnings=warnings,
        switch_off=switch_off,
        removed=parsed.removed,
    )
    if any("job" in each.columns and "overlap" not in each.columns for each in parsed.wanted):
        message = _(
            "Unlike cron, a schedule skips a run while its previous run is still active, unless "
            "you set overlap=allow."
        )
        console.info(message)
    import_valid_entries(console, options, source)


def _check_writable(name: str) -> None:
    path = Path(name)
    if name == STDIN or path.is_fifo():
        raise Exit(USAGE, _("--disable-source needs a file, not a pipe."))
    if path.exists() and not (os.access(path, os.W_OK) and os.access(path.parent, os.W_OK)):
        raise Exit(USAGE, _("--disable-source needs write access to %s and its directory.") % name)


def _is_system_crontab(name: str) -> bool:
    path = Path(name).absolute()
    return path in _SYSTEM_CRONTABS or path.parent in _SYSTEM_CRONTABS
