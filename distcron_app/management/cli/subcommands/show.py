"""``schedulerctl show``."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any, cast

from django.conf import settings
from django.core.management.base import CommandParser
from django.db import models
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.errors import TimetableError
from distcron_app.jobs.commands.command_names import command_line
from distcron_app.jobs.registry import masked_arguments
from distcron_app.lifecycle import audit
from distcron_app.management.cli.exits import NOT_FOUND, Exit
from distcron_app.management.cli.lookup import find_schedules_and_runs
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.run_display import (
    RUN_COLUMNS,
    run_row,
    schedule_handle,
)
from distcron_app.management.cli.schedule_fields import describe_timing
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.management.cli.subcommands.audit import COLUMNS as AUDIT_COLUMNS
from distcron_app.management.cli.subcommands.audit import audit_row
from distcron_app.models import DEFINED_FIELDS, Attempt, Run, RunOutput, Schedule
from distcron_app.queries.documents.audit import AUDIT_ENTRY
from distcron_app.queries.documents.runs import (
    RUN,
    RUN_DETAILS,
    RunDetails,
    read_run_details,
    serialize_run_details,
)
from distcron_app.queries.documents.schedules import (
    SCHEDULE,
    ScheduleStatus,
    read_schedule_statuses,
)
from distcron_app.queries.history.run_search import run_page, runs_matching
from distcron_app.queries.history.shutdowns import translate_error
from distcron_app.queries.json_schema import OBJECT, STRING, Schemas, array, record
from distcron_app.queries.run_explanations.output import (
    app_frames,
    escape_control_characters,
    logged_error_advice,
)
from distcron_app.queries.run_explanations.states import describe_trigger, node_label
from distcron_app.queries.run_explanations.tasks import task_call
from distcron_app.queries.run_explanations.upcoming import upcoming_runs
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.queries.scheduling.schedules import recent_changes
from distcron_app.text.formatting import format_duration, format_logged_errors, format_relative
from distcron_app.transfer.from_code.deploy_problems import problems_of

HELP = gettext_lazy("Show the details of a schedule or run.")
EXAMPLES = ("invoice-close", "88122 --json")

SCHEMAS: Schemas = {
    "show": [
        record(
            schedule=SCHEDULE,
            settings=OBJECT,
            runs=array(RUN),
            changes=array(AUDIT_ENTRY),
            problems=array(STRING),
        ),
        RUN_DETAILS,
    ]
}

_UPCOMING = 3
_RUNS = 5
_CHANGES = 5
# Fields that have their own line above the settings.
_HEADER_FIELDS = frozenset(
    {"key", "name", "job", "arguments", "kind", "cron", "timezone", "interval_anchor", "notes"}
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("subject", metavar="KEY_OR_RUN", help=_("Schedule key or run ID."))


def handle(console: Console, options: dict[str, Any]) -> None:
    schedules, runs = find_schedules_and_runs([options["subject"]])
    if runs:
        _show_run(console, runs[0].pk)
    else:
        _show_schedule(console, schedules[0])
    if not runs or runs[0].state == Run.State.QUEUED:
        warn_of_standstill(console)


def _show_schedule(console: Console, schedule: Schedule) -> None:
    (status,) = read_schedule_statuses(
        Schedule.objects.select_related("calendar").filter(pk=schedule.pk)
    )
    runs = run_page(runs_matching(schedule_id=schedule.pk)).rows[:_RUNS]
    changes = recent_changes(schedule, _CHANGES)
    if console.options.as_json:
        console.json(
            "show",
            schedule=SCHEDULE.serialize(status),
            settings=audit.masked(audit.snapshot(status.schedule)),
            runs=RUN.serialize_all(runs),
            changes=AUDIT_ENTRY.serialize_all(changes),
            problems=[str(problem) for problem in problems_of(schedule)],
        )
        return
    zone_name = console.options.zone or schedule.timezone
    state_cell = states.cell(schedule.state, schedule.state_label)
    title = f"{schedule.key}  {state_cell.text}"
    console.line(title if schedule.name == schedule.key else f"{title}  {schedule.name}", "bold")
    console.details(list(_schedule_details(status, zone_name)))
    if runs:
        console.line("")
        console.table(RUN_COLUMNS, [run_row(run, zone_name, status.now) for run in runs])
    if changes:
        console.line("")
        console.table(AUDIT_COLUMNS, [audit_row(entry, zone_name, status.now) for entry in changes])


def _schedule_details(status: ScheduleStatus, zone_name: str) -> Iterator[tuple[str, str]]:
    schedule = status.schedule
    warnings = filter(None, [status.lost_parent, *problems_of(schedule)])
    yield _("warning"), "\n".join(map(str, warnings))
    yield _("when"), describe_timing(schedule)
    yield "cron", schedule.cron
    yield _("next"), schedule.environment_note() or _upcoming(status, zone_name)
    if schedule.state != Schedule.State.ACTIVE:
        yield _("reason"), translate_reason(schedule.state_reason)
        yield _("changed by"), schedule.state_by
    if schedule.paused_until:
        yield _("until"), times.format_short_datetime(schedule.paused_until, zone_name, status.now)
    yield _("job"), _format_call(schedule.job, schedule.arguments)
    if status.median_seconds is not None:
        yield _("median duration"), format_duration(status.median_seconds)
    yield (
        _("triggers"),
        "\n".join(f"{item.follower.key}: {item.get_event_display()}" for item in status.starts),
    )
    yield (
        _("triggered by"),
        "\n".join(f"{item.schedule.key}: {item.get_event_display()}" for item in status.started_by),
    )
    yield _("settings"), "\n".join(_settings(schedule))
    yield _("notes"), schedule.notes
    yield _("defined in"), schedule.defined_in if schedule.is_in_code else ""
    yield (
        _("values in code"),
        audit.format_changes(audit.masked(schedule.overridden or {}, schedule.job), None),
    )


def _upcoming(status: ScheduleStatus, zone_name: str) -> str:
    try:
        scheduled_times = status.schedule.upcoming(_UPCOMING)
    except TimetableError:
        return ""
    lines = []
    for occurrence in upcoming_runs(status.schedule, scheduled_times):
        at, due, excluded = occurrence.scheduled_at, occurrence.due_at, occurrence.excluded
        note = _("⤼ skipped: %s") % excluded if excluded else format_relative(due, status.now)
        lines.append(f"{times.format_datetime(at, zone_name)}  {note}")
    return "\n".join(lines)


def _settings(schedule: Schedule) -> Iterator[str]:
    """Yield the settings that differ from their defaults."""
    hidden = _HEADER_FIELDS
    if limits := schedule.task_limits:
        # A unique task stores max_active 1, which limits only its equal calls.
        hidden |= {"overlap", "max_active"}
        yield limits
    for name in DEFINED_FIELDS:
        field = cast("models.Field[Any, Any]", Schedule._meta.get_field(name))
        value = getattr(schedule, name)
        if name in hidden or value == field.get_default() or value in (None, ""):
            continue
        shown = getattr(schedule, f"get_{name}_display", lambda value=value: value)()
        if name.startswith("keep_") and not value:
            shown = _("unlimited")
        yield f"{field.verbose_name}: {shown}"


def _format_call(job: str, arguments: dict[str, Any]) -> str:
    formatted = ", ".join(
        f"{name}={value!r}" for name, value in masked_arguments(arguments, job).items()
    )
    return command_line(job, arguments) or f"{job}({formatted})"


def _show_run(console: Console, run_id: int) -> None:
    details = read_run_details(run_id)
    if details is None:  # The run was pruned after it was looked up.
        raise Exit(NOT_FOUND, _("run %d: not found, or its history was pruned.") % run_id)
    if console.options.as_json:
        console.json("show", **serialize_run_details(details))
        return
    run, text = details.run, details.text
    state_cell = states.cell(run.state, states.run_label(run.state))
    key = schedule_handle(run)
    title = _("run %(run)d of %(key)s  %(state)s")
    console.line(title % {"run": run.pk, "key": key, "state": state_cell.text}, "bold")
    zone_name = console.options.zone or (
        run.schedule.timezone if run.schedule else settings.TIME_ZONE
    )
    console.details(list(_run_details(details, zone_name)))
    tracebacks = {attempt.number: attempt.traceback for attempt in details.attempts}
    if text and (latest := text.traceback or details.first_logged_error):
        tracebacks[run.attempt] = latest
    for number, traceback in tracebacks.items():
        if traceback:
            console.line("")
            if details.attempts:
                console.line(_("attempt %d") % number, "bold")
            console.out.write(escape_control_characters(app_frames(traceback)).rstrip())
    _print_hints(console, run, text)


def _run_details(details: RunDetails, zone_name: str) -> Iterator[tuple[str, str]]:
    run, attempts, explanation = details.run, details.attempts, details.explanation

    def format_time(at: datetime | None) -> str:
        return times.format_datetime(at, zone_name) if at else ""

    yield _("summary"), explanation.why
    yield _("advice"), explanation.advice or logged_error_advice(run)
    yield _("warning"), explanation.warning
    yield _("triggered by"), describe_trigger(run)
    task = task_call(run)
    yield _("enqueued") if task else _("scheduled time"), format_time(run.scheduled_time)
    if span := explanation.stretch:
        values = {"count": span.count, "last": format_time(span.last)}
        yield _("covers"), _("%(count)d scheduled times, until %(last)s") % values
    yield _("due"), format_time(run.due_at)
    yield _("started"), format_time(run.started_at)
    yield _("ended"), format_time(run.finished_at)
    if run.duration_seconds is not None:
        yield _("duration"), format_duration(run.duration_seconds)
    if run.lag_seconds is not None:
        yield _("start delay"), format_duration(run.lag_seconds)
    yield _("node"), node_label(run)
    if task:
        yield _("task"), str(task)
        yield _("result ID"), task.result_id
        yield _("queue"), run.queue
        yield _("priority"), str(task.priority)
    else:
        yield _("job"), _format_call(run.job, run.arguments)
    if run.progress_percent is not None and not run.is_final:
        yield _("progress"), f"{run.progress_percent:.0f} % {run.progress_message}"
    yield _("error"), translate_error(run.error)
    yield _("logged errors"), str(run.logged_error_count or "")
    if run.attempt > 1 or attempts:
        yield _("attempt"), str(run.attempt)
    yield _("earlier attempts"), "\n".join(_attempt_text(item, zone_name) for item in attempts)
    if run.result is not None:
        yield _("result"), str(run.result)


def _attempt_text(attempt: Attempt, zone_name: str) -> str:
    parts = [
        _("attempt %d") % attempt.number,
        node_label(attempt),
        times.format_datetime(attempt.ended_at, zone_name),
        translate_error(attempt.error) or str(attempt.get_reason_display()),
        format_logged_errors(attempt.logged_error_count),
    ]
    return " · ".join(filter(None, parts))


def _print_hints(console: Console, run: Run, text: RunOutput | None) -> None:
    if not run.is_final:
        console.info(_("To follow it: python manage.py schedulerctl tail %d --follow") % run.pk)
    elif text and text.output:
        console.info(_("To see the output: python manage.py schedulerctl logs %d") % run.pk)
    if run.attempt > 1:
        console.info(
            _("Output of an earlier attempt: python manage.py schedulerctl logs %d --attempt 1")
            % run.pk
        )
    if run.is_retryable and run.schedule:
        console.info(_("To retry: python manage.py schedulerctl retry %d") % run.pk)
