"""``schedulerctl bench``."""

from collections.abc import Callable
from typing import Any

from django.core.management.base import CommandParser
from django.utils import formats
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import named_lock_name, new_owner_token
from distcron_app.locks.levels import get_backend
from distcron_app.management.cli.arguments import seconds
from distcron_app.management.cli.exits import DEPENDENCY_DOWN, Exit
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.models import Schedule
from distcron_app.queries.json_schema import NUMBER, STRING, Schemas, array, record
from distcron_app.timetable.rules import build
from distcron_app.timetable.text.phrases import group_digits

HELP = gettext_lazy("Benchmark the database, locks and cron evaluation.")
EXAMPLES = ("", "--seconds 0.1 --json")

SCHEMAS: Schemas = {
    "bench": [
        record(
            measured=array(
                record(code=STRING, title=STRING, per_second=NUMBER, p50_ms=NUMBER, p99_ms=NUMBER)
            )
        )
    ]
}

_LOCK_TTL_MS = 5_000
_BATCH = 50  # The number of locks that a node acquires per round trip.
_COLUMNS = (
    Column(title=gettext_lazy("OPERATION"), flexible=True),
    Column(title=gettext_lazy("PER SECOND"), right=True),
    Column(title=gettext_lazy("P50"), right=True),
    Column(title=gettext_lazy("P99"), right=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--seconds",
        type=seconds,
        default=1.0,
        metavar="SECONDS",
        help=_("Duration of each benchmark (default: 1)."),
    )


def handle(console: Console, options: dict[str, Any]) -> None:
    """Run each benchmark. The only writes are temporary locks."""
    results: list[dict[str, Any]] = []
    lock_error = ""
    for code, title, operation in _BENCHMARKS:
        console.info(_("measuring: %s") % title)
        try:
            results.append(
                {"code": code, "title": str(title), **_measure(operation, options["seconds"])}
            )
        except LockUnavailable as error:
            lock_error = str(error)
    if console.options.as_json:
        console.json("bench", measured=results)
    else:
        console.table(_COLUMNS, [_row(result) for result in results])
    if lock_error:
        raise Exit(DEPENDENCY_DOWN, lock_error)


def _measure(operation: Callable[[], object], seconds: float) -> dict[str, Any]:
    """Measure the throughput and latency of an operation."""
    clock = Clock()
    operation()  # warm up the connection
    started_at = before = clock.monotonic()
    durations = []
    while before - started_at < seconds:
        operation()
        now = clock.monotonic()
        durations.append(now - before)
        before = now
    durations.sort()
    return {
        "per_second": round(len(durations) / (before - started_at), 1),
        "p50_ms": round(durations[len(durations) // 2] * 1000, 3),
        "p99_ms": round(durations[len(durations) * 99 // 100] * 1000, 3),
    }


def _row(result: dict[str, Any]) -> list[Cell | str]:
    rate = result["per_second"]
    times = (
        _("%s ms") % formats.number_format(result[name], 2 if result[name] < 10 else 0)
        for name in ("p50_ms", "p99_ms")
    )
    return [result["title"], group_digits(round(rate)), *times]


def _poll_due() -> None:
    list(Schedule.objects.due(within_seconds=1.0).values_list("pk")[:_BATCH])


def _lock(count: int) -> None:
    backend = get_backend()
    # Unique names keep concurrent benchmarks from contending.
    token = new_owner_token()
    tokens = {named_lock_name(f"bench-{token}-{index}"): token for index in range(count)}
    backend.release(backend.acquire(tokens, _LOCK_TTL_MS).values())


def _plan() -> None:
    build(kind="cron", cron="30 2 * * mon-fri", timezone="America/New_York").next_after(
        Clock().now()
    )


_BENCHMARKS: tuple[tuple[str, Any, Callable[[], object]], ...] = (
    ("database", gettext_lazy("database round trip"), database_now),
    ("due", gettext_lazy("poll for due schedules"), _poll_due),
    ("lock", gettext_lazy("acquire and release a lock"), lambda: _lock(1)),
    ("locks", gettext_lazy("acquire and release 50 locks"), lambda: _lock(_BATCH)),
    ("plan", gettext_lazy("compute the next scheduled time"), _plan),
)
