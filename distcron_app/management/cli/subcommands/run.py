"""``schedulerctl run``."""

import json
from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.errors import ScheduleBusy
from distcron_app.management.cli.arguments import add_change_flags, add_pairs, add_wait
from distcron_app.management.cli.exits import (
    FAILED,
    REFUSED,
    TIMED_OUT,
    Exit,
    busy_message,
    usage_errors,
)
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_schedule
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import bar, polls
from distcron_app.management.cli.output.run_display import outcome_message, show_run
from distcron_app.management.cli.schedule_fields import merge_arguments
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import Run, Schedule
from distcron_app.operations import actions
from distcron_app.parsing.instants import read_instant
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.json_schema import BOOLEAN, Schemas, record
from distcron_app.text.formatting import format_approximate
from distcron_app.timetable.zones import zone

HELP = gettext_lazy("Run a schedule now.")
EXAMPLES = (
    'invoice-close --arg batch=100 --reason "month end"',
    "mail-digest --wait --timeout 600",
)

SCHEMAS: Schemas = {"run": [record(dry_run=BOOLEAN, run=RUN)]}

_POLL_SECONDS = 0.25
_PROGRESS_SECONDS = 10.0  # The interval of progress lines if stderr is not a terminal.
_BAR_CELLS = 10


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", metavar="KEY", help=_("Schedule key."))
    add_pairs(parser, "--arg", _("Override one job argument for this run; may be repeated."))
    parser.add_argument(
        "--arguments", metavar="JSON", help=_("Replace all job arguments with this JSON object.")
    )
    parser.add_argument(
        "--at",
        metavar="TIME",
        help=_("Scheduled time to pass to the job, in the schedule's time zone."),
    )
    add_wait(
        parser,
        _("Wait for the run to finish; exit 0 only if it succeeds."),
        _("With --wait: exit 7 after this time. The run continues."),
    )
    parser.add_argument(
        "--behind",
        action="store_true",
        help=_("If the schedule is busy, queue this run behind the active one."),
    )
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    schedule = find_schedule(options["key"])
    user = authorize(options, actions.RUN_NOW, schedule)
    try:
        with console.rollback_if_dry_run(options["dry_run"]):
            run = actions.RUN_NOW.perform(
                schedule,
                **actor_kwargs(user, options),
                arguments=merge_arguments(schedule, options["arguments"], dict(options["arg"])),
                nominal_at=_parse_at(schedule, options["at"]),
                behind=options["behind"],
            )
    except ScheduleBusy as error:
        hint = _("To queue it behind that run: --behind")
        raise Exit(REFUSED, busy_message(error), hint=hint) from error
    if options["dry_run"]:
        _show_dry_run(console, run)
        return
    console.info(_("run %(run)d of %(key)s queued.") % {"run": run.pk, "key": schedule.key})
    warn_of_standstill(console, has_queued_run=True)
    try:
        has_ended = not options["wait"] or _wait(console, run, options["timeout"])
    except KeyboardInterrupt:
        message = _("run %d continues in the background. See: python manage.py schedulerctl runs")
        console.info(message % run.pk)
        raise
    run.refresh_from_db()
    show_run(console, "run", run, dry_run=False)
    if not has_ended:
        message = _("run %(run)d: still %(state)s after %(seconds)g s. It was not cancelled.")
        data = {"run": run.pk, "state": states.run_label(run.state)}
        raise Exit(TIMED_OUT, message % (data | {"seconds": options["timeout"]}))
    if options["wait"] and run.state != Run.State.SUCCEEDED:
        raise Exit(FAILED, outcome_message(run))


def _show_dry_run(console: Console, run: Run) -> None:
    data = RUN.serialize(run) | {"id": None}
    if console.options.as_json:
        console.json("run", dry_run=True, run=data)
        return
    if line := data["command_line"]:
        console.line(_("%(key)s would run once: %(job)s") % {"key": data["schedule"], "job": line})
        return
    arguments = json.dumps(data["arguments"], ensure_ascii=False)
    text = _("%(key)s would run once: %(job)s with %(arguments)s")
    console.line(text % {"key": data["schedule"], "job": run.job, "arguments": arguments})


def _parse_at(schedule: Schedule, text: str | None) -> datetime | None:
    if text is None:
        return None
    with usage_errors("--at:"):
        return read_instant(text, zone(schedule.timezone))


def _wait(console: Console, run: Run, timeout: float | None) -> bool:
    """Block until the run finishes, and show its progress. Return False on timeout."""
    is_in_place = console.err.is_tty and not console.options.is_quiet
    shown_state, shown_at = "", 0.0
    try:
        for elapsed in polls(_POLL_SECONDS, timeout):
            run = Run.objects.select_related("node").get(pk=run.pk)
            if run.is_final:
                return True
            if is_in_place:
                console.err.overwrite(_progress(run, elapsed))
            elif run.state != shown_state or elapsed - shown_at >= _PROGRESS_SECONDS:
                shown_state, shown_at = run.state, elapsed
                console.info(_progress(run, elapsed))
    finally:
        if is_in_place:
            console.err.overwrite()
    return False


def _progress(run: Run, elapsed: float) -> str:
    parts = [_("run %d") % run.pk, states.run_label(run.state)]
    if run.is_over_limit:
        parts.append(_("timeout exceeded"))
    if run.node is not None:
        parts.append(str(run.node))
    if (percent := run.progress_percent) is not None:
        parts.append(f"{bar(percent, _BAR_CELLS)} {percent:.0f} %")
        if run.started_at and 0 < percent < 100:
            left = (Clock().now() - run.started_at).total_seconds() * (100 / percent - 1)
            parts[-1] += f" ~{times.format_countdown(max(0.0, left))}"
    if run.progress_message:
        parts.append(run.progress_message)
    return " · ".join((*parts, format_approximate(elapsed)))
