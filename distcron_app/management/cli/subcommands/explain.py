"""``schedulerctl explain``: say why a schedule did or did not run at a given time."""

from collections.abc import Callable
from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import EPOCH
from distcron_app.database.instants import database_now
from distcron_app.management.cli.exits import usage_errors
from distcron_app.management.cli.lookup import find_schedule
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.parsing.instants import read_datetime, read_relative
from distcron_app.queries.json_schema import (
    DATETIME,
    INTEGER,
    OBJECT,
    STRING,
    Document,
    Schemas,
    iso,
    nullable,
    record,
)
from distcron_app.queries.time_explanations.explain import explain_time
from distcron_app.queries.time_explanations.inquiry import Detail, TimeExplanation
from distcron_app.timetable.rules import latest

HELP = gettext_lazy("Explain why a schedule did or did not run at a given time.")
EXAMPLES = (
    'invoice-close --at "2026-11-28 02:00"',
    "invoice-close --at 2026-11-27T19:00Z --json",
)

_EXPLANATION = Document[TimeExplanation](
    at=(DATETIME, lambda it: iso(it.at)),
    code=(STRING, lambda it: it.code),
    text=(STRING, lambda it: it.sentence),
    run=(nullable(INTEGER), lambda it: it.run and it.run.pk),
    state=(nullable(STRING), lambda it: it.run and it.run.state),
    reason=(nullable(STRING), lambda it: it.run and it.run.reason),
    facts=(OBJECT, lambda it: {fact.code: _value(fact, iso) for fact in it.facts}),
)
SCHEMAS: Schemas = {"explain": [record(key=STRING, timezone=STRING, **_EXPLANATION["properties"])]}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", metavar="KEY", help=_("Schedule key."))
    parser.add_argument(
        "--at",
        metavar="TIME",
        help=_(
            "Time in the schedule's time zone or with an offset, e.g. 2027-03-12T02:00 or 02:00"
            " (default: the latest scheduled time)."
        ),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    schedule = find_schedule(options["key"])
    now = database_now()
    if given := options["at"]:
        at = _parse_at(given, schedule.timezone, now)
    else:
        at = latest(schedule.timetable(), after=EPOCH, until=now) or now
    explanation = explain_time(schedule, at, now=now)
    if console.options.as_json:
        data = _EXPLANATION.serialize(explanation)
        console.json("explain", key=schedule.key, timezone=schedule.timezone, **data)
        return
    zone = console.options.zone or schedule.timezone
    console.line(f"{times.format_datetime(explanation.at, zone)}  {explanation.sentence}", "bold")
    for fact in explanation.facts:
        console.line(f"  {fact.label}: {_value(fact, lambda at: times.format_datetime(at, zone))}")


def _value(fact: Detail, format_time: Callable[[datetime], str | None]) -> str | int | None:
    return format_time(fact.value) if isinstance(fact.value, datetime) else fact.value


def _parse_at(text: str, zone_name: str, now: datetime) -> datetime:
    """Parse ``--at``. A time of day means its latest occurrence in the schedule's time zone."""
    with usage_errors("--at"):
        recent = read_relative(text, times.zone_for_times(zone_name), now=now, direction=-1)
        return recent or read_datetime(text)
