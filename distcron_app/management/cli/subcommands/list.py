"""``schedulerctl list``."""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext

from distcron_app.jobs.commands.command_names import shown_name
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.management.cli.arguments import add_exact_job, add_shared_filters, schedule_state
from distcron_app.management.cli.lookup import SCHEDULE_FILTERS, filter_schedules
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import Schedule, ScheduleQuerySet
from distcron_app.queries.documents.schedules import (
    SCHEDULE,
    ScheduleStatus,
    read_schedule_statuses,
)
from distcron_app.queries.json_schema import Schemas, array, record
from distcron_app.queries.monitoring.tasks import TaskLoad, read_task_loads
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.text.formatting import (
    format_duration,
    format_logged_errors,
    format_relative,
    zone_to_name,
)

HELP = gettext_lazy("List schedules with their state, last result and next run.")
EXAMPLES = ("--failing", "--job demo --json", "--tasks")

SCHEMAS: Schemas = {"list": [record(schedules=array(SCHEDULE))]}

_MAX_STREAK = 5  # The STREAK column shows this many failures at most, and a plus sign for more.
_COLUMNS = (
    Column(title=gettext_lazy("STATE")),
    Column(title=gettext_lazy("KEY"), flexible=True),
    Column(title=gettext_lazy("WHEN"), flexible=True, optional=True),
    Column(title=gettext_lazy("LAST")),
    Column(title=gettext_lazy("NEXT")),
    Column(title=gettext_lazy("IN"), optional=True),
    Column(title=gettext_lazy("P50"), right=True, optional=True),
    Column(title=gettext_lazy("STREAK"), optional=True),
    Column(title=gettext_lazy("JOB"), wide_only=True),
    Column(title=gettext_lazy("QUEUE"), wide_only=True),
    Column(title=gettext_lazy("PRIORITY"), right=True, wide_only=True),
    Column(title=gettext_lazy("ZONE"), wide_only=True),
    Column(title=gettext_lazy("REASON"), wide_only=True),
    Column(title=gettext_lazy("DEFINED IN"), wide_only=True),
    Column(title=gettext_lazy("TRIGGERS"), wide_only=True),
)
_TASK_COLUMNS = (
    *_COLUMNS[:2],
    Column(title=gettext_lazy("TASK"), flexible=True, optional=True),
    Column(title=gettext_lazy("LAST")),
    Column(title=gettext_lazy("NOT YET DUE"), right=True),
    Column(title=gettext_lazy("WAITING"), right=True),
    Column(title=gettext_lazy("RUNNING"), right=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--state",
        type=schedule_state,
        help=_("Filter by state: active, paused, finished or invalid."),
    )
    parser.add_argument("--job", metavar="TEXT", help=_("Filter by part of the job name."))
    add_exact_job(parser)
    parser.add_argument("--queue", metavar="NAME", help=_("Filter by queue."))
    add_shared_filters(parser)
    parser.add_argument(
        "--failing",
        action="store_true",
        help=_("Show only schedules that are failing or invalid."),
    )
    parser.add_argument("--tasks", action="store_true", help=_("List tasks instead of schedules."))


def handle(console: Console, options: dict[str, Any]) -> None:
    listed = Schedule.objects.of(TASKS if options["tasks"] else SCHEDULES)
    statuses = read_schedule_statuses(filter_schedules(options, listed))
    if options["failing"]:
        statuses = [status for status in statuses if status.is_failing]
    if console.options.as_json:
        console.json("list", schedules=SCHEDULE.serialize_all(statuses))
    else:
        if statuses and options["tasks"]:
            loads = read_task_loads(statuses[0].now)
            console.table(_TASK_COLUMNS, [_task_row(status, loads) for status in statuses])
        elif statuses:
            console.table(_COLUMNS, [_row(status, console.options.zone) for status in statuses])
        _print_summary(console, options, [each.schedule.handle for each in statuses], listed)
        if not options["tasks"] and TASKS.is_used:
            console.info(_("To list tasks instead, add --tasks."))
    if statuses:
        warn_of_standstill(console)


def _row(status: ScheduleStatus, zone: str) -> list[Cell | str]:
    schedule, at = status.schedule, status.next_effective_run_at
    words = schedule.in_words()
    return [
        _state(status),
        schedule.key,
        " · ".join(filter(None, (words, zone_to_name(schedule, words)))),
        _last(status),
        times.format_short_datetime(at, zone or schedule.timezone, status.now) if at else "-",
        format_relative(at, status.now) if at else "",
        "-" if status.median_seconds is None else format_duration(status.median_seconds),
        _streak(status.failures_in_a_row),
        shown_name(schedule.job, schedule.arguments),
        schedule.queue,
        str(schedule.priority),
        schedule.timezone,
        str(status.lost_parent or "")
        or translate_reason(schedule.state_reason)
        or schedule.environment_note(),
        schedule.defined_in if schedule.is_in_code else "",
        ", ".join(f"{item.event} → {item.follower.key}" for item in status.starts),
    ]


def _task_row(status: ScheduleStatus, loads: Mapping[int, TaskLoad]) -> list[Cell | str]:
    task = status.schedule
    load = loads.get(task.pk, TaskLoad())
    # An active run may only be waiting for its retry, so RUNNING has its own column.
    state = _state(dataclasses.replace(status, active=()))
    counts = load.deferred, load.waiting, load.running
    return [state, task.key, task.name, _last(status), *map(str, counts)]


def _state(status: ScheduleStatus) -> Cell:
    state = status.schedule.state
    if state in (Schedule.State.INVALID, Schedule.State.PAUSED):
        return states.cell(state, status.schedule.state_label)
    if status.lost_parent:
        return states.cell("blocked", pgettext("state", "lost its parent"))
    if status.over_limit_at is not None:
        return states.cell("over_limit", _("timeout exceeded"))
    if status.active_run_id is not None:
        return states.cell("running", states.run_label("running"))
    if state == Schedule.State.ACTIVE and not status.schedule.runs_here:
        return states.cell("elsewhere", pgettext("state", "other environment"))
    if status.is_failing:
        return states.cell("failing", _("failing"))
    return states.cell(state, states.schedule_label(state))


def _last(status: ScheduleStatus) -> Cell:
    if status.dropped_run_id and not status.has_open_failure:
        return states.cell("dropped", pgettext("state", "runs dropped"))
    run = status.outcome
    if run is None:
        return Cell(_("never"), "grey")
    shown = states.cell(run.state, states.run_label(run.state))
    if run.finished_at is None:
        return shown
    text = f"{shown.text} {times.format_age(run.finished_at, status.now)}"
    if run.state == "succeeded" and run.logged_error_count:
        return Cell(f"{text}, {format_logged_errors(run.logged_error_count)}", "yellow")
    return Cell(text, shown.colour)


def _streak(failures: int) -> Cell:
    shown = "✖" * min(failures, _MAX_STREAK)
    return Cell(shown + ("+" if failures > _MAX_STREAK else ""), "red")


def _print_summary(
    console: Console, options: dict[str, Any], keys: Sequence[str], listed: ScheduleQuerySet
) -> None:
    shown, first_key = len(keys), next(iter(keys), "")
    names = (*SCHEDULE_FILTERS, "failing")
    filters = ", ".join(
        name if options[name] is True else f"{name.replace('_', '-')} {options[name]}"
        for name in names
        if options[name]
    )
    if filters:
        params = {"shown": shown, "total": listed.count(), "filters": filters}
        console.info(_("%(shown)d of %(total)d, filters: %(filters)s") % params)
        if options["failing"] and first_key:
            console.info(_("For details: python manage.py schedulerctl show %s") % first_key)
    elif not shown and options["tasks"]:
        console.info(_("No tasks yet."))
    elif not shown:
        console.info(
            _(
                "No schedules yet. Create one in the admin, or see: "
                "python manage.py schedulerctl add --help"
            )
        )
        console.info(
            _('To preview a cron expression: python manage.py schedulerctl next "30 2 * * *"')
        )
