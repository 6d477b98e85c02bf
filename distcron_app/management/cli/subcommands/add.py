"""``schedulerctl add``."""

import re
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.jobs.commands.command_names import (
    command_arguments,
    command_line,
    is_command,
    shown_name,
    stored_job,
)
from distcron_app.management.cli.arguments import (
    add_change_flags,
    add_if_missing,
    add_pairs,
    add_timezone,
)
from distcron_app.management.cli.exits import REFUSED, USAGE, Exit, usage_errors
from distcron_app.management.cli.lookup import permitted_actor
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.schedule_fields import (
    add_set_flag,
    assignments,
    describe_timing,
    format_next_run,
    merge_arguments,
    next_run_time,
    parse_assignments,
    validate_cron_lines,
    warn_about_change,
)
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import Schedule, default_timezone
from distcron_app.models.schedule_validation import require_action
from distcron_app.operations.permissions import ADD_SCHEDULES
from distcron_app.parsing.durations import parse_seconds
from distcron_app.queries.chains.parents import load_parents
from distcron_app.queries.json_schema import (
    BOOLEAN,
    DATETIME,
    STRING,
    Schemas,
    iso,
    nullable,
    record,
)
from distcron_app.timetable.zones import parse_zone
from distcron_app.transfer.importer import ImportEntry
from distcron_app.transfer.plans import import_schedules

HELP = gettext_lazy("Create a schedule.")
EXAMPLES = (
    'tidy-up "manage.py clearsessions" "0 3 * * *"',
    "alive project.demo.heartbeat --set interval_seconds=60 --dry-run",
)
_INTERVAL = re.compile(r"(?:@?every|setiap|tiap) (.+)|rate\((.+)\)", re.IGNORECASE)

SCHEMAS: Schemas = {
    "add": [
        record(
            dry_run=BOOLEAN,
            created=BOOLEAN,
            key=STRING,
            job=STRING,
            command_line=nullable(STRING),
            timezone=STRING,
            words=STRING,
            next_run_at=nullable(DATETIME),
        )
    ]
}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", metavar="KEY", help=_("Key of the new schedule."))
    parser.add_argument(
        "job",
        metavar="JOB",
        help=_('Job name, as listed by the jobs subcommand, or "manage.py NAME OPTIONS".'),
    )
    parser.add_argument(
        "rules",
        nargs="*",
        metavar="CRON",
        help=_('One or more cron expressions such as "30 2 * * *".'),
    )
    add_pairs(parser, "--arg", _("Set a job argument; may be repeated."))
    add_timezone(parser)
    add_set_flag(parser)
    add_if_missing(parser)
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    actor = permitted_actor(options, ADD_SCHEDULES)
    key, dry_run = options["key"], options["dry_run"]
    if not options["if_missing"] and (stored := Schedule.objects.filter(key=key).first()):
        require_action("edit", stored)
        hint = _("To edit it: python manage.py schedulerctl edit %s") % key
        raise Exit(REFUSED, _("schedule %r: already exists.") % key, hint=hint)
    (result,) = import_schedules([_import_entry(key, options)], actor, dry_run=dry_run)
    if result.problems or result.after is None:
        raise Exit(USAGE, " ".join(result.problems))
    created = result.before is None
    for change in result.links:
        console.info(str(change))
    if created:
        warn_about_change(console, result, dry_run=dry_run)
        warn_of_standstill(console)
    schedule = result.after
    load_parents([schedule])
    next_run = next_run_time(schedule, is_planned=not (dry_run and created))
    if console.options.as_json:
        console.json(
            "add",
            dry_run=dry_run,
            created=created,
            key=schedule.key,
            job=schedule.job,
            command_line=command_line(schedule.job, schedule.arguments) or None,
            timezone=schedule.timezone,
            words=schedule.in_words(),
            next_run_at=iso(next_run),
        )
        return
    console.line(f"{schedule.key}  {shown_name(schedule.job, schedule.arguments)}", "bold")
    zone_name = console.options.zone or schedule.timezone
    when = describe_timing(schedule)
    console.details(
        [(_("when"), when), (_("next"), format_next_run(schedule, next_run, zone_name))]
    )
    if not created:
        console.info(_("The schedule exists already, and was not changed."))
    elif dry_run:
        console.dry_run_notice()
    else:
        console.info(_("To run it now: python manage.py schedulerctl run %s --wait") % schedule.key)


def _import_entry(key: str, options: dict[str, Any]) -> ImportEntry:
    job = options["job"]
    requested_zone = dict(assignments(options)).get("timezone") or options["tz"]
    timezone = parse_zone(requested_zone) if requested_zone else default_timezone()
    fields: dict[str, Any] = {"job": job, "timezone": timezone}
    target = _target(job, timezone)
    if options["rules"]:
        _reject_interval(" ".join(options["rules"]))
        fields["cron"] = "\n".join(validate_cron_lines(options["rules"], timezone))
    arguments = merge_arguments(target, None, dict(options["arg"]))
    if arguments is not None:
        fields["arguments"] = arguments
    assigned = parse_assignments(key, options["set"]).columns
    if not ({"cron", "kind"} & {*fields, *assigned}):
        message = _(
            "CRON is required unless you pass --set interval_seconds=60 or --set kind=manual."
        )
        raise Exit(USAGE, message)
    columns = {**fields, **assigned}
    return ImportEntry(key=key, origin=key, columns=columns, if_missing=options["if_missing"])


def _reject_interval(text: str) -> None:
    """Raise Exit if the text is an interval, such as "every 90 minutes", instead of cron.

    The error names the options that create such a schedule.
    """
    match = _INTERVAL.fullmatch(text)
    try:
        seconds = parse_seconds(match[1] or match[2]) if match else 0
    except ValueError:
        return
    days, rest = divmod(seconds, 86_400)
    if rest:
        message = _("%(text)r is an interval. Replace it with --set interval_seconds=%(seconds)d.")
        raise Exit(USAGE, message % {"text": text, "seconds": seconds})
    if days:
        # Suggest a calendar interval for whole days. Unlike elapsed seconds, it keeps its time of
        # day when DST begins or ends.
        flags = (
            f"--set kind=calendar --set calendar_every={days} "
            "--set calendar_date=YYYY-MM-DD --set calendar_time=HH:MM"
        )
        message = _("%(text)r is an interval. Replace it with its first date and time: %(flags)s")
        raise Exit(USAGE, message % {"text": text, "flags": flags})


def _target(job: str, timezone: str) -> Schedule:
    """Return an unsaved schedule with the job and time zone, for parsing ``--arg``."""
    if not is_command(job):
        return Schedule(job=job, timezone=timezone)
    with usage_errors("job:"):
        return Schedule(job=stored_job(job), arguments=command_arguments(job), timezone=timezone)
