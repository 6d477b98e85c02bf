"""``schedulerctl tail``."""

import threading
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.db.models import Q
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.clock import Clock
from distcron_app.management.cli.arguments import add_count, add_since
from distcron_app.management.cli.exits import FAILED, USAGE, Exit
from distcron_app.management.cli.lookup import find_schedules_and_runs, since_option
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Console, pad
from distcron_app.management.cli.output.run_display import (
    appended_text,
    error_summary,
    outcome_message,
    schedule_key,
)
from distcron_app.models import Run, RunOutput, RunQuerySet, Schedule
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.history.run_search import with_schedule_and_node
from distcron_app.queries.json_schema import INTEGER, STRING, Schemas, array, enum, nullable, record
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.text.formatting import format_duration
from distcron_app.workers.output.output_lines import LEVELS, level_of
from distcron_app.workers.output.redraws import last_states

HELP = gettext_lazy("Show or follow recent runs with their output.")
EXAMPLES = ("mail-digest --since 1h --level warning", "88122 --follow")

SCHEMAS: Schemas = {
    "tail": [
        record(
            events=array(
                {
                    "anyOf": [
                        record(event=enum("queued", "started", "ended"), run=RUN),
                        record(
                            event=enum("output"),
                            run=INTEGER,
                            schedule=nullable(STRING),
                            text=STRING,
                        ),
                    ]
                }
            )
        )
    ]
}

MAX_RUNS = 1000  # The most runs that --since shows.
_PAST_LINES = 10  # The lines shown for each past run, if several runs are shown.
_STATE_CELLS = 12
_POLL_SECONDS = 0.5
# A run can be committed after one with a higher ID. To find such runs, each poll rereads this many
# IDs below the highest that it has seen.
_ID_OVERLAP = 200


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "subjects",
        nargs="*",
        metavar="KEY_OR_RUN",
        help=_("Schedule keys or run IDs (default: all)."),
    )
    parser.add_argument(
        "-f", "--follow", action="store_true", help=_("Follow new runs and output until Ctrl-C.")
    )
    add_count(
        parser, _("Number of past runs to show, 0 to 1000 (default: 10)."), default=10, least=0
    )
    add_since(parser, _("Start of the period, e.g. 2h, 08:00 or 2027-03-12."))
    parser.add_argument("--failed", action="store_true", help=_("Show only failed and lost runs."))
    parser.add_argument(
        "--level",
        choices=LEVELS,
        help=_("Minimum log level to show."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    """Show recent runs and their output.

    With ``--follow`` and a single run, exit when it ends, with an error unless it succeeded.
    """
    follow = options["follow"]
    if follow and console.options.as_json and not console.options.is_jsonl:
        raise Exit(USAGE, _("--follow cannot be combined with --json. Use --jsonl."))
    schedules, runs = find_schedules_and_runs(options["subjects"])
    since = since_option(options["since"], console.zone)
    tail = _Tail(console, _select_runs(schedules, runs), options, is_single_run=len(runs) == 1)
    tail.print_updates(_recent_runs(tail.queryset, options, since))
    if follow:
        only = runs[0] if len(runs) == 1 and not schedules else None
        tail.follow(None if only is None else only.pk)
    elif console.options.as_json and not console.options.is_jsonl:
        console.json("tail", events=tail.events)
    elif not tail.has_printed:
        console.info(_("No matching runs yet. Add --follow to wait for one."))


def _select_runs(schedules: Sequence[Schedule], runs: Sequence[Run]) -> RunQuerySet:
    selected = with_schedule_and_node(Run.objects.all())
    if not schedules and not runs:
        return selected
    return selected.filter(
        Q(schedule__in=[item.pk for item in schedules]) | Q(pk__in=[item.pk for item in runs])
    )


def _recent_runs(runs: RunQuerySet, options: dict[str, Any], since: datetime | None) -> list[Run]:
    """Return the most recent matching runs, oldest first."""
    if options["failed"]:
        runs = runs.filter(state__in=Run.BROKEN_STATES)
    count = MAX_RUNS if since else options["count"]
    selected = list(runs.order_by("-id")[:count])
    if since is not None:
        selected = [run for run in selected if run.finished_at is None or run.finished_at >= since]
    return selected[::-1]


class _Tail:
    """Prints each run's state changes and output once."""

    def __init__(
        self,
        console: Console,
        queryset: RunQuerySet,
        options: dict[str, Any],
        *,
        is_single_run: bool,
    ) -> None:
        self.queryset = queryset
        self.events: list[dict[str, Any]] = []
        self.has_printed = False
        self._console = console
        self._only_failed = options["failed"]
        self._level = options["level"]
        self._is_single_run = is_single_run
        self._open: dict[int, _RunCursor] = {}
        self._ended: set[int] = set()
        self._max_id = 0

    def follow(self, only: int | None) -> None:
        """Poll until Ctrl-C, or until run ``only`` finishes. Raise Exit unless it succeeded."""
        clock, never_set = Clock(), threading.Event()
        while only is None or only in self._open:
            clock.wait(never_set, _POLL_SECONDS)
            is_recent = Q(pk__gt=self._max_id - _ID_OVERLAP) | Q(state__in=Run.ACTIVE_STATES)
            condition = is_recent & ~Q(pk__in=self._ended) if only is None else Q(pk=only)
            self.print_updates(
                self.queryset.filter(condition | Q(pk__in=list(self._open))).order_by("id")
            )
        run = self.queryset.get(pk=only)
        if run.state != Run.State.SUCCEEDED:
            raise Exit(FAILED, outcome_message(run))

    def print_updates(self, runs: Iterable[Run]) -> None:
        selected = list(runs)
        if not self._max_id:
            self._ignore_earlier_runs(selected)
        texts = RunOutput.objects.in_bulk([run.pk for run in selected])
        for run in selected:
            self._print_run(run, texts[run.pk].output if run.pk in texts else "")
        self._max_id = max([self._max_id, *(run.pk for run in selected)])
        self._ended = {pk for pk in self._ended if pk > self._max_id - 2 * _ID_OVERLAP}
        self._console.out.flush()

    def _ignore_earlier_runs(self, selected: Sequence[Run]) -> None:
        """Mark the recent finished runs that are not in ``selected`` as already printed.

        Later polls reread recent IDs, and would otherwise print those runs.
        """
        newest = Run.objects.order_by("-id").values_list("id", "state")[:_ID_OVERLAP]
        shown = {run.pk for run in selected}
        self._ended = {pk for pk, state in newest if state not in Run.OPEN_STATES} - shown
        self._max_id = max((pk for pk, _state in newest), default=0)

    def _print_run(self, run: Run, output: str) -> None:
        cursor = self._open.setdefault(run.pk, _RunCursor(self._level))
        if not self._only_failed or run.state in Run.BROKEN_STATES:
            lines = cursor.new_lines(run, output)
            if not self._console.options.as_json:
                lines = list(last_states(lines).values())
            phase = _phase(run)
            started = ("started", run.attempt)
            if lines and run.started_at and cursor.last_event != started:
                self._event("started", run, run.started_at)
                cursor.last_event = started
            for line in self._last_lines(run, lines, is_past=cursor.last_event is None):
                self._output(run, line)
            # Do not print the claim: the start follows at once, so it would only add noise.
            if run.state != Run.State.CLAIMED and cursor.last_event != (phase, run.attempt):
                self._event(phase, run, run.finished_at or run.started_at or run.due_at)
                cursor.last_event = (phase, run.attempt)
        if run.is_final:
            self._open.pop(run.pk, None)
            self._ended.add(run.pk)

    def _last_lines(self, run: Run, lines: list[str], *, is_past: bool) -> list[str]:
        """Keep only the last lines of a past run if several runs are shown."""
        omitted = len(lines) - _PAST_LINES
        if self._is_single_run or self._console.options.as_json or not is_past or omitted <= 0:
            return lines
        text = ngettext("… %(count)d earlier line: ", "… %(count)d earlier lines: ", omitted)
        command = f"python manage.py schedulerctl logs {run.pk}"
        return [text % {"count": omitted} + command, *lines[omitted:]]

    def _event(self, event: str, run: Run, at: datetime) -> None:
        self.has_printed = True
        if self._console.options.as_json:
            self._emit_json({"event": event, "run": RUN.serialize(run)})
            return
        state = Run.State.RUNNING if event == "started" else run.state
        state_cell = states.cell(state, states.run_label(state))
        parts = [f"{schedule_key(run)} #{run.pk}"]
        if event == "ended" and run.duration_seconds is not None:
            parts.append(format_duration(run.duration_seconds))
        if run.node is not None:
            parts.append(str(run.node))
        if event != "started":
            parts.append(error_summary(run))
        out = self._console.out
        label = out.colourize(pad(out.escape(state_cell.text), _STATE_CELLS), state_cell.colour)
        time = times.format_log_time(at, self._console.zone)
        out.write(f"{time}  {label}  {out.escape(' · '.join(filter(None, parts)))}")

    def _output(self, run: Run, line: str) -> None:
        if self._console.options.as_json:
            self._emit_json(
                {"event": "output", "run": run.pk, "schedule": schedule_key(run), "text": line}
            )
            return
        # Output of several runs is interleaved, so label each line.
        prefix = "  " if self._is_single_run else f"  {schedule_key(run)} #{run.pk} | "
        self._console.out.write(prefix + escape_control_characters(line))

    def _emit_json(self, event: dict[str, Any]) -> None:
        if self._console.options.is_jsonl:
            self._console.json("tail", **event)
        else:
            self.events.append(event)


class _RunCursor:
    """Tracks how much of one run has been printed."""

    def __init__(self, level: str | None) -> None:
        self.last_event: tuple[str, int] | None = None
        self._attempt = 0
        self._output = ""
        self._partial_line = ""
        self._min_level = LEVELS.index(level) if level else 0
        self._is_shown = level is None

    def new_lines(self, run: Run, output: str) -> list[str]:
        """Return new complete lines, and the unterminated last line of a finished run."""
        if run.attempt != self._attempt:
            self._attempt, self._output, self._partial_line = run.attempt, "", ""
        new = appended_text(self._output, output)
        self._output = output
        text = self._partial_line + (output if new is None else new)
        *lines, self._partial_line = text.split("\n")
        if run.is_final and self._partial_line:
            lines.append(self._partial_line)
        return [line for line in lines if self._passes_level(line)]

    def _passes_level(self, line: str) -> bool:
        """Apply ``--level``. A line without a level inherits that of the previous line."""
        level = level_of(line)
        if level:
            self._is_shown = LEVELS.index(level) >= self._min_level
        return self._is_shown


def _phase(run: Run) -> str:
    if run.is_final:
        return "ended"
    return "started" if run.state == Run.State.RUNNING else "queued"
