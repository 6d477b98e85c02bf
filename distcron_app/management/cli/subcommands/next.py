"""``schedulerctl next``. Previewing a cron expression needs neither Redis nor the database."""

import dataclasses
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.management.cli.arguments import add_count, add_timezone
from distcron_app.management.cli.exits import USAGE, Exit, usage_errors
from distcron_app.management.cli.lookup import find_schedule
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.schedule_fields import describe_timing, validate_cron_lines
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import Schedule
from distcron_app.models.predictions import Prediction, times_from
from distcron_app.queries.chains.parents import load_parents
from distcron_app.queries.documents.schedules import (
    OCCURRENCE,
    SCHEDULE_STATE,
    rule_text,
    serialize_occurrence,
)
from distcron_app.queries.history.run_search import run_page, runs_matching
from distcron_app.queries.json_schema import COUNT, STRING, Schemas, array, nullable, record
from distcron_app.queries.run_explanations.upcoming import (
    UpcomingRun,
    describe_pause,
    upcoming_runs,
)
from distcron_app.queries.scheduling.schedules import schedule_warnings
from distcron_app.text.formatting import format_relative
from distcron_app.timetable.text.warnings import (
    TimetableWarning,
    spelling_warnings,
    timetable_warnings,
)

HELP = gettext_lazy("Show the next times of a schedule or cron expression.")
EXAMPLES = (
    "invoice-close -n 3",
    '"30 2 * * *" --timezone America/New_York --from 2027-03-12 -n 4',
)

_MARKS = array(record(code=STRING, text=STRING))
SCHEMAS: Schemas = {
    "next": [
        record(
            key=nullable(STRING),
            state=nullable(SCHEDULE_STATE),
            rule=STRING,
            timezone=STRING,
            words=STRING,
            spread_seconds=COUNT,
            runs_planned=COUNT,
            max_runs=nullable(COUNT),
            marks=_MARKS,
            occurrences=array(OCCURRENCE),
        )
    ]
}

_KEY = re.compile(r"[-\w]+")


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "rules",
        nargs="+",
        metavar="KEY_OR_CRON",
        help=_('A schedule key, or one or more cron expressions such as "30 2 * * *".'),
    )
    add_timezone(parser)
    parser.add_argument(
        "--gap",
        metavar="POLICY",
        help=_("DST policy for skipped times: shift or skip. Cron expressions only."),
    )
    parser.add_argument(
        "--fold",
        metavar="POLICY",
        help=_("DST policy for repeated times: first, second or both. Cron expressions only."),
    )
    parser.add_argument(
        "--from",
        dest="start",
        metavar="TIME",
        help=_("Start time (inclusive) in the schedule's time zone, e.g. 2027-03-12T06:00."),
    )
    add_count(parser, _("Number of times to show, 1 to 1000 (default: 5)."), default=5)


def handle(console: Console, options: dict[str, Any]) -> None:
    now = Clock().now()
    schedule, rule, marks = _preview(options, now)
    is_stored = schedule.pk is not None
    scheduled = _scheduled_times(schedule, options["start"], now)
    upcoming = list(upcoming_runs(schedule, itertools.islice(scheduled, options["count"])))
    if is_stored:
        warn_of_standstill(console)
    if console.options.as_json:
        tz = times.zone_for_times(console.options.zone or schedule.timezone)
        data = [serialize_occurrence(schedule, occurrence, tz) for occurrence in upcoming]
        console.json(
            "next",
            key=schedule.key if is_stored else None,
            rule=rule,
            timezone=schedule.timezone,
            words=schedule.in_words(),
            state=schedule.state if is_stored else None,
            spread_seconds=schedule.spread_seconds,
            runs_planned=schedule.runs_planned,
            max_runs=schedule.max_runs,
            marks=[dataclasses.asdict(warning) for warning in marks],
            occurrences=data,
        )
        return
    if console.options.has_header:
        console.line(describe_timing(schedule), "bold")
    _show_table(console, schedule, upcoming, now)
    for line in _notes(schedule, marks):
        console.line(line, "yellow")
    if is_stored and (note := schedule.environment_note()):
        console.line(note, "yellow")
    _print_state(console, schedule, is_empty=not upcoming)


def _preview(
    options: dict[str, Any], now: datetime
) -> tuple[Schedule, str, Sequence[TimetableWarning]]:
    """Return the stored schedule or an unsaved one, with its rule and its warnings."""
    expressions, gap, fold = options["rules"], options["gap"], options["fold"]
    if len(expressions) > 1 or not _KEY.fullmatch(expressions[0]):
        timezone = options["timezone"] or options["tz"] or settings.TIME_ZONE
        gap, fold = gap or "shift", fold or "first"
        text = "\n".join(validate_cron_lines(expressions, timezone, gap, fold))
        schedule = Schedule(cron=text, timezone=timezone, gap=gap, fold=fold)
        marks = [*spelling_warnings(text), *timetable_warnings(schedule.timetable(), after=now)]
        return schedule, text, marks
    if options["timezone"]:
        message = _("schedule %r: has its own time zone. Use --tz to show times in another.")
        raise Exit(USAGE, message % expressions[0])
    if gap or fold:
        message = _("schedule %r: has its own DST policy. Remove --gap and --fold.")
        raise Exit(USAGE, message % expressions[0])
    schedule = find_schedule(expressions[0])
    load_parents([schedule])
    newest = run_page(runs_matching(schedule_id=schedule.pk))
    return schedule, rule_text(schedule), schedule_warnings(schedule, now, newest.rows)


def _scheduled_times(schedule: Schedule, start: str | None, now: datetime) -> Iterable[datetime]:
    if start is not None:
        # Start just before --from, which is inclusive. Pass runs=None, because the number of runs
        # before that time is unknown.
        with usage_errors("--from"):
            after = times.parse_from(start, schedule.timezone) - timedelta(microseconds=1)
        return times_from(schedule, schedule.first_after(after), runs=None)
    # Start from the schedule's stored next run time if it has one, even if that run is due and not
    # yet claimed.
    return Prediction(schedule, now, from_now=not schedule.upcoming(1))


def _show_table(
    console: Console, schedule: Schedule, upcoming: Sequence[UpcomingRun], now: datetime
) -> None:
    zone = console.options.zone or schedule.timezone
    rows: list[list[Cell | str]] = [
        [
            f"  {times.format_datetime(occurrence.scheduled_at, zone)}",
            times.format_utc_time(occurrence.scheduled_at, zone),
            format_relative(occurrence.scheduled_at, now),
            _start_text(occurrence, zone),
            _note_cell(occurrence),
        ]
        for occurrence in upcoming
    ]
    columns = [Column(title="") for _place in range(4)] + [Column(title="", flexible=True)]
    # Drop the start column if every run starts at its scheduled time.
    if all(each.due_at == each.scheduled_at for each in upcoming):
        rows, columns = [[*row[:3], row[4]] for row in rows], [*columns[:3], columns[4]]
    console.table(columns, rows, has_header=False)


def _start_text(occurrence: UpcomingRun, zone: str) -> str:
    if occurrence.excluded:
        return ""
    return _("starts %s") % times.format_short_datetime(
        occurrence.due_at, zone, occurrence.scheduled_at
    )


def _note_cell(occurrence: UpcomingRun) -> Cell | str:
    if occurrence.excluded:
        return Cell(_("⤼ skipped: %s") % occurrence.excluded, "yellow")
    note = " ".join(warning.text for warning in occurrence.marks)
    return Cell(f"⚠ {note}", "yellow") if note else ""


def _notes(schedule: Schedule, marks: Sequence[TimetableWarning]) -> Iterator[str]:
    """Yield notes and warnings about the schedule as a whole."""
    if schedule.spread_seconds:
        data = {"seconds": schedule.spread_seconds, "how": schedule.get_spread_by_display()}
        yield _("Start jitter: up to %(seconds)d s (%(how)s).") % data
    if schedule.max_runs is not None:
        data = {"done": schedule.runs_planned, "most": schedule.max_runs}
        yield _("Run limit: %(done)d of %(most)d used.") % data
    for warning in marks:
        yield f"⚠ {warning.text}"


def _print_state(console: Console, schedule: Schedule, *, is_empty: bool) -> None:
    if not schedule.has_timetable:
        console.info(_("This schedule runs only when triggered."))
    elif is_empty:
        console.info(_("No upcoming runs."))
    if schedule.state == Schedule.State.PAUSED:
        console.info(describe_pause(schedule), "yellow")
