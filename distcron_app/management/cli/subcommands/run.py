"""``schedulerctl run``."""

from __future__ import annotations

import json
import threading
from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.errors import ScheduleBusy
from distcron_app.formatting import format_approximate
from distcron_app.management.cli.arguments import (
    add_change_flags,
    add_user,
    named_value,
    seconds,
)
from distcron_app.management.cli.dry_run import rollback_if_dry_run
from distcron_app.management.cli.exits import FAILED, REFUSED, TIMED_OUT, USAGE, Exit, busy_message
from distcron_app.management.cli.job_arguments import merge_arguments
from distcron_app.management.cli.lookup import (
    actor_kwargs,
    authorize,
    find_schedule,
)
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import bar
from distcron_app.management.cli.output.run_display import outcome_message, show_run
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import Run, Schedule
from distcron_app.operations import actions
from distcron_app.parsing.instants import read_instant
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.json_schema import BOOLEAN, Schemas, record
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
_CLEAR_LINE = "\r\x1b[K"


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", metavar="KEY", help=_("Schedule key."))
    parser.add_argument(
        "--arg",
        action="append",
        type=named_value,
        default=[],
        metavar="NAME=VALUE",
        help=_("Override one job argument for this run; may be repeated."),
    )
    parser.add_argument(
        "--arguments", metavar="JSON", help=_("Replace all job arguments with this JSON object.")
    )
    parser.add_argument(
        "--at",
        metavar="TIME",
        help=_("Scheduled time to pass to the job, in the schedule's time zone."),
    )
    parser.add_argument(
        "--wait",
        action="store_true",
        help=_("Wait for the run to finish; exit 0 only if it succeeds."),
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        help=_("With --wait: exit 7 after this time. The run continues."),
    )
    parser.add_argument(
        "--behind",
        action="store_true",
        help=_("If the schedule is busy, queue this run behind the active one."),
    )
    add_change_flags(parser)
    add_user(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    schedule = find_schedule(options["key"])
    user = authorize(options, actions.RUN_NOW, schedule)
    try:
        with rollback_if_dry_run(console, options["dry_run"]):
            run = actions.RUN_NOW.perform(
                schedule,
                **actor_kwargs(user),
                reason=options["reason"],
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
    has_ended = (
        not options["wait"] or _RunWaiter(console, run, options["timeout"]).wait_until_finished()
    )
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
    try:
        return read_instant(text, zone(schedule.timezone))
    except (ValueError, OverflowError) as error:
        raise Exit(USAGE, f"--at: {error}") from None


class _RunWaiter:
    """Waits for a run and shows its progress."""

    def __init__(self, console: Console, run: Run, timeout: float | None) -> None:
        self._console = console
        self._run = run
        self._clock = Clock()
        self._started = self._clock.monotonic()
        self._timeout = timeout
        self._last_printed = ""
        self._printed_at = self._started

    def wait_until_finished(self) -> bool:
        """Block until the run finishes. Return False on timeout."""
        never_set = threading.Event()
        try:
            while True:
                self._run = Run.objects.select_related("node").get(pk=self._run.pk)
                if self._run.is_final:
                    return True
                elapsed = self._clock.monotonic() - self._started
                if self._timeout is not None and elapsed >= self._timeout:
                    return False
                self._print_progress()
                self._clock.wait(never_set, self._poll_delay(elapsed))
        except KeyboardInterrupt:
            self._clear()
            message = _(
                "run %d continues in the background. See: python manage.py schedulerctl runs"
            )
            self._console.info(message % self._run.pk)
            raise
        finally:
            self._clear()

    def _poll_delay(self, elapsed: float) -> float:
        if self._timeout is None:
            return _POLL_SECONDS
        return min(_POLL_SECONDS, self._timeout - elapsed)

    def _print_progress(self) -> None:
        err = self._console.err
        if self._console.options.is_quiet:
            return
        if err.is_tty:
            err.write(f"{_CLEAR_LINE}{err.escape(self._progress())}", end="")
            err.flush()
            self._last_printed = "overwritten"
            return
        now = self._clock.monotonic()
        if self._run.state != self._last_printed or now - self._printed_at >= _PROGRESS_SECONDS:
            self._last_printed, self._printed_at = self._run.state, now
            self._console.info(self._progress())

    def _progress(self) -> str:
        run = self._run
        parts = [_("run %d") % run.pk, states.run_label(run.state)]
        if run.is_over_limit:
            parts.append(_("timeout exceeded"))
        if run.node is not None:
            parts.append(str(run.node))
        if run.progress_percent is not None:
            done = f"{bar(run.progress_percent, _BAR_CELLS)} {run.progress_percent:.0f} %"
            parts.append(" ".join(filter(None, (done, self._remaining(run)))))
        if run.progress_message:
            parts.append(run.progress_message)
        elapsed = self._clock.monotonic() - self._started
        return " · ".join((*parts, format_approximate(elapsed)))

    def _remaining(self, run: Run) -> str:
        """Estimate the remaining time from the progress so far."""
        percent = run.progress_percent or 0.0
        if run.started_at is None or not 0 < percent < 100:
            return ""
        elapsed = (self._clock.now() - run.started_at).total_seconds()
        return f"~{times.format_countdown(max(0.0, elapsed * (100 / percent - 1)))}"

    def _clear(self) -> None:
        if self._last_printed == "overwritten":
            self._console.err.write(_CLEAR_LINE, end="")
            self._last_printed = ""
