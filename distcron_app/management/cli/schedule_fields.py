"""Parse and show schedule fields and job arguments for ``add``, ``edit``, ``run`` and ``next``."""

import contextlib
import copy
import json
import shutil
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any

from django.core.management.base import CommandParser
from django.db import models
from django.utils.translation import gettext as _

from distcron_app.database.instants import InstantField, database_now
from distcron_app.errors import InvalidArguments, TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.conversion import TEXT_KINDS, Parameter
from distcron_app.management.cli.arguments import add_pairs
from distcron_app.management.cli.exits import USAGE, Exit
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console, wrap
from distcron_app.management.cli.output.times import zone_for_times
from distcron_app.models import Schedule, default_timezone
from distcron_app.parsing.arguments import parse_argument
from distcron_app.queries.scheduling.duplicates import Outline, find_duplicates
from distcron_app.queries.scheduling.schedules import (
    interval_warning,
    next_effective_run,
    no_run_warning,
)
from distcron_app.text.formatting import format_relative
from distcron_app.timetable.grammar import cron_lines
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.rules import build
from distcron_app.timetable.text.warnings import cron_warnings
from distcron_app.transfer.importer import COLUMNS, ImportEntry, ImportResult

# Setting one of these fields implies the schedule's kind.
_KINDS = {"cron": "cron", "interval_seconds": "interval", "run_at": "once"}
_MAX_DUPLICATES = 20


def add_set_flag(parser: CommandParser) -> None:
    """Add ``--set``, and list the fields that it accepts in the help."""
    add_pairs(parser, "--set", _("Set one of the fields listed below; may be repeated."))
    parser.add_argument_group(_("fields"), _field_help())


def assignments(options: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the (name, value) pairs of ``--set``, plus one for ``--timezone`` if given."""
    pairs = list(options["set"])
    if options["timezone"]:
        if "timezone" in dict(pairs):
            raise Exit(USAGE, _("use either --timezone or --set timezone=ZONE."))
        pairs.append(("timezone", options["timezone"]))
    return pairs


def describe_timing(schedule: Schedule) -> str:
    """Describe when a schedule runs, and add its time zone if the text lacks it.

    A schedule that runs only when triggered gets no time zone.
    """
    description, suffix = schedule.in_words(), f"({schedule.timezone})"
    is_complete = suffix in description or not schedule.has_timetable
    return description if is_complete else f"{description} {suffix}"


def warn_about_change(console: Console, result: ImportResult, *, dry_run: bool) -> None:
    """Warn about everything that may surprise the user in a new or edited schedule."""
    assert result.after is not None  # noqa: S101
    schedule, expression = copy.copy(result.after), result.wanted.columns.get("cron")
    if dry_run:
        schedule.prepare_insert(database_now())  # This computes the next run time, without saving.
    console.cautions(result.job_warning)
    if schedule.kind == Schedule.Kind.CRON and isinstance(expression, str):
        console.cautions(*cron_warnings(expression))
    warn_about_zones(console, result)
    console.cautions(no_run_warning(schedule, is_new=result.before is None), *result.alert_notes)
    warn_about_duplicates(console, [result.possible_duplicate])


def warn_about_duplicates(console: Console, schedules: Iterable[Schedule | Outline | None]) -> None:
    """Print a warning for each of the schedules that repeats another one."""
    duplicates = find_duplicates(filter(None, schedules))
    console.cautions(*duplicates[:_MAX_DUPLICATES])
    if more := len(duplicates[_MAX_DUPLICATES:]):
        console.cautions(_("%d more") % more)


def warn_about_zones(console: Console, result: ImportResult) -> None:
    """Warn about an interval or a time whose time zone may surprise the user.

    That is an interval whose time of day moves with DST, or a time without an offset that would
    mean something else in the project's time zone.
    """
    schedule, project = result.after, default_timezone()
    if schedule is None or not result.is_accepted:
        return
    is_retimed = result.before is None or {"interval_seconds", "timezone"} & {*result.changed}
    if is_retimed and (warning := interval_warning(schedule)):
        console.cautions(f"{schedule.key}: {warning}")
    message = _(
        "%(key)s: %(field)s is read in the schedule's time zone as %(time)s, not in the "
        "project's (%(project)s). Add an offset to hide this warning."
    )
    for name, given in result.wanted.columns.items():
        if isinstance(COLUMNS.get(name), InstantField) and (at := getattr(schedule, name)):
            # ValueError means that the value is empty, or out of range in the project's zone.
            with contextlib.suppress(ValueError):
                if times.parse_from(given, project) != at.astimezone(UTC):
                    time = times.format_datetime(at, schedule.timezone)
                    values = {"key": schedule.key, "field": name, "time": time, "project": project}
                    console.cautions(message % values)


def parse_assignments(key: str, pairs: Sequence[tuple[str, str]]) -> ImportEntry:
    """Convert ``--set`` pairs into an import entry."""
    fields = {name: _field_value(name, text) for name, text in pairs}
    kinds = {kind for name, kind in _KINDS.items() if name in fields}
    if len(kinds) == 1:
        fields = {"kind": kinds.pop()} | fields
    return ImportEntry(key=key, origin=key, columns=fields)


def next_run_time(schedule: Schedule, *, is_planned: bool) -> datetime | None:
    """Return the schedule's next scheduled time.

    Pass ``is_planned=False`` if ``next_run_at`` is not up to date, as after a dry run. The time is
    then computed, provided that the schedule is active.
    """
    planned: datetime | None = schedule.next_run_at
    if is_planned or schedule.state != Schedule.State.ACTIVE:
        return planned
    return schedule.first_after(database_now())


def format_next_run(schedule: Schedule, planned_at: datetime | None, zone_name: str) -> str:
    """Format the first time from ``planned_at`` on that the holiday calendar does not skip."""
    if note := schedule.environment_note():
        return note
    planned = copy.copy(schedule)
    planned.next_run_at = planned_at
    at = next_effective_run(planned)
    if at is None:
        return "-"
    return f"{times.format_datetime(at, zone_name)}  {format_relative(at, database_now())}"


def validate_cron_lines(
    expressions: Sequence[str], timezone: str, gap: str = "shift", fold: str = "first"
) -> list[str]:
    """Split and validate cron expressions. Raise Exit, marking the position of any error."""
    lines = cron_lines("\n".join(expressions))
    # Validate only up to the limit, because the schedule rejects further lines anyway.
    for line in lines[:MAX_CRON_LINES]:
        try:
            build(kind="cron", cron=line, timezone=timezone, gap=gap, fold=fold)
        except TimetableError as error:
            raise Exit(USAGE, error, hint=_error_marker(line, error)) from error
    return lines


def _field_help() -> str:
    indent = max(map(len, COLUMNS)) + 2
    width = max(20, shutil.get_terminal_size().columns - indent - 4)
    lines = []
    for name, field in COLUMNS.items():
        choices = ", ".join(str(value) for value, _label in field.flatchoices if value)
        if isinstance(field, models.BooleanField):
            choices = "true, false"
        text = f"{field.verbose_name}: {choices}" if choices else str(field.verbose_name)
        first, *rest = wrap(text, width)
        lines += [name.ljust(indent) + first, *(" " * indent + line for line in rest)]
    return "\n".join(lines)


def _field_value(name: str, text: str) -> Any:
    """Convert a ``--set`` value for its field. The importer validates it later."""
    field = COLUMNS.get(name)
    if field is not None and field.null and not text:
        return None
    if isinstance(field, models.BooleanField | models.JSONField):
        try:
            return json.loads(text)
        except ValueError:
            return text
    return text


def _error_marker(expression: str, error: TimetableError) -> str:
    """Return the expression with carets under the error, or "" if its position is unknown."""
    if error.position is None or not error.token:
        return ""
    end = error.position + len(error.token)
    # The position refers to either the normalized or the original text.
    for text in (" ".join(expression.lower().split()), expression):
        if text[error.position : end] == error.token and text.isprintable():
            return f"  {text}\n  {' ' * error.position}{'^' * len(error.token)}"
    return ""


def merge_arguments(
    schedule: Schedule, text: str | None, named: Mapping[str, str]
) -> dict[str, Any] | None:
    """Apply ``--arguments`` (``text``) and ``--arg`` (``named``) to the schedule's arguments.

    Return None if neither was given.
    """
    if text is None and not named:
        return None
    job = registry.get(schedule.job)
    if text is not None and not named:
        return job.parse(text)
    parameters = {parameter.name: parameter for parameter in job.parameters}
    tz = zone_for_times(schedule.timezone)
    converted = {name: _convert(parameters.get(name), value, tz) for name, value in named.items()}
    if job.name == MANAGEMENT_COMMAND and not isinstance(converted.get("args"), list | None):
        message = _(
            'must be a JSON list such as ["--region", "us"]. To save options with a schedule, you '
            'can also write them in its job name: "manage.py NAME --region us".'
        )
        raise InvalidArguments(job.name, {"args": message})
    base = dict(schedule.arguments) if text is None else _json_object(job, text)
    return job.dump(base | converted)


def _json_object(job: registry.Job, text: str) -> dict[str, Any]:
    """Parse ``--arguments`` without validation, since ``--arg`` may supply missing values."""
    try:
        arguments = json.loads(text)
    except ValueError, RecursionError:
        return job.parse(text)  # This raises an error that includes the position of the mistake.
    return arguments if isinstance(arguments, dict) else job.dump(arguments)


def _convert(parameter: Parameter | None, text: str, tz: tzinfo) -> Any:
    """Convert ``text`` to the parameter's JSON type.

    Invalid values stay strings, so that the job's validation reports them.
    """
    kind = parameter.type.kind if parameter else "json"
    if parameter and parameter.type.is_nullable and text == "null":
        return None
    if (value := parse_argument(kind, text, tz)) is not None:
        return value
    # A path goes on to the JSON parser below, because it may be given as a JSON string.
    if kind in TEXT_KINDS and kind != "Path":
        return text
    if parameter and kind == "choice":
        forms = (form for form, _member in parameter.type.choices)
        return next((form for form in forms if str(form) == text), text)
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text
