"""``schedulerctl forecast``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.database.instants import database_now
from distcron_app.management.cli.arguments import integer_between
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.queries.json_schema import COUNT, DATETIME, Schemas, array, iso, record
from distcron_app.queries.scheduling import forecast
from distcron_app.timetable.forecast import MAX_HOURS
from distcron_app.timetable.zones import zone as find_zone

HELP = gettext_lazy("Show upcoming runs per hour and the busiest minutes.")
EXAMPLES = ("", "--hours 48 --tz Asia/Jakarta --json")

_BUCKETS = array(record(at=DATETIME, count=COUNT))
SCHEMAS: Schemas = {
    "forecast": [
        record(
            start=DATETIME,
            hours=COUNT,
            schedules=COUNT,
            total=COUNT,
            by_hour=_BUCKETS,
            busiest=_BUCKETS,
            minutes=array(COUNT),
        )
    ]
}

_BAR_CELLS = 40
_BUSIEST = 5
_COLUMNS = (
    Column(title=gettext_lazy("HOUR")),
    Column(title=gettext_lazy("RUNS"), right=True),
    Column(title="", flexible=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--hours",
        type=integer_between(1, MAX_HOURS),
        default=24,
        help=_("Hours to forecast, 1 to 744 (default: 24)."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    result = forecast.build_forecast(database_now(), options["hours"])
    zone = console.zone
    warn_of_standstill(console)
    hours, busiest = result.by_hour(find_zone(zone)), result.busiest(_BUSIEST)
    if console.options.as_json:
        console.json(
            "forecast",
            start=iso(result.start),
            hours=options["hours"],
            schedules=result.schedules,
            total=result.total,
            by_hour=[{"at": iso(at), "count": count} for at, count in hours],
            busiest=[{"at": iso(at), "count": count} for at, count in busiest],
            minutes=list(result.counts),
        )
        return
    peak = max(count for _at, count in hours)
    rows: list[list[Cell | str]] = [
        [times.format_datetime(at, zone), str(count), Cell(_bar(count, peak), "cyan")]
        for at, count in hours
    ]
    console.table(_COLUMNS, rows)
    if busiest:
        console.line(_("Busiest minutes:"), "bold")
        console.table(
            _COLUMNS,
            [[f"  {times.format_datetime(at, zone)}", str(count), ""] for at, count in busiest],
            has_header=False,
        )
    message = ngettext(
        "%(runs)d runs in %(hours)d h from %(count)d active schedule.",
        "%(runs)d runs in %(hours)d h from %(count)d active schedules.",
        result.schedules,
    )
    params = {"runs": result.total, "hours": options["hours"], "count": result.schedules}
    console.line(message % params)


def _bar(count: int, peak: int) -> str:
    """Return a proportional bar, at least one cell long for a non-zero count."""
    return "▓" * (-(-count * _BAR_CELLS // peak) if count else 0)
