"""Benchmark MySQL, MariaDB and SQLite against PostgreSQL.

    python -m benchmarks.databases [--quick] [--rounds 3] [--backlog 10000] [--lead 4]

Prints one JSON line. On each database, two default nodes run ``backlog`` no-op jobs that become due
at once, ``lead`` seconds after they are scheduled. The rate is measured from that moment to the end
of the last run. The databases take turns, and ratios are computed per round.

All four sync every commit to disk. MySQL and MariaDB use PyMySQL. SQLite uses file locks, and the
others use Redis.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from benchmarks import mysql
from benchmarks.figures import Target, machine, ratio_target, ratios, summary, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import (
    Database,
    MariaServer,
    PostgresServer,
    SqliteFile,
    mariadb_and_sqlite_versions,
    server_versions,
)

BASELINE = "PostgreSQL"
DATABASES: Mapping[str, Callable[[], Database]] = {
    BASELINE: PostgresServer,
    "MySQL": mysql.MySQLServer,
    "MariaDB": MariaServer,
    "SQLite": SqliteFile,
}
MIN_RATIOS = {"MySQL": 0.3, "MariaDB": 0.3, "SQLite": 0.15}
# Long enough that no run misfires.
GRACE_SECONDS = 3_600

_RESCHEDULE = """
UPDATE distcron_schedule
SET state = 'active', state_reason = '', run_at = '{at}', next_run_at = '{at}',
    version = version + 1
"""


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 3, "backlog": 10_000, "lead": 4}, {"rounds": 1, "backlog": 3_000}
    )
    versions = {**server_versions(), **mariadb_and_sqlite_versions(), "mysql": mysql.VERSION}
    environment = machine("pymysql", **versions)
    rates: dict[str, list[float]] = {name: [] for name in DATABASES}
    counts: Counter[str] = Counter()
    with contextlib.ExitStack() as stack:
        clusters = {}
        for name, database_class in DATABASES.items():
            progress(f"starting {name}")
            clusters[name] = stack.enter_context(Nodes(2, database=database_class()))
            prepare(clusters[name], options.backlog)
        for number in range(1, options.rounds + 1):
            for name, nodes in clusters.items():
                progress(f"round {number} of {options.rounds}: {name}")
                rates[name].append(options.backlog / time_burst(nodes, options.lead))
        for nodes in clusters.values():
            nodes.drain()
            counts.update(nodes.verify_runs(options.rounds * options.backlog))
    results = {
        name: {
            "per_second": round(summary(values).median, 1),
            "ratio": round(ratios(values, rates[BASELINE]).median, 3),
        }
        for name, values in rates.items()
    }
    show("databases", results)
    errors = {name: counts[name] for name in ("lost", "doubled")}
    report("databases", options, environment, {**results, **errors}, targets(rates, errors))


def prepare(nodes: Nodes, count: int) -> None:
    """Create ``count`` one-off schedules that are not due yet, and start the nodes."""
    nodes.add_schedules(
        "backlog",
        count,
        job="benchmarks.noop",
        kind="once",
        run_at=datetime.now(UTC).replace(microsecond=0) + timedelta(days=1),
        misfire_grace_seconds=GRACE_SECONDS,
    )
    nodes.start()


def time_burst(nodes: Nodes, lead_seconds: int) -> float:
    """Make all schedules due at once and return the seconds until their runs have finished."""
    at = (datetime.now(UTC) + timedelta(seconds=lead_seconds + 0.5)).replace(microsecond=0)
    offset = "+00" if isinstance(nodes.database, PostgresServer) else ""
    with nodes.database.connect() as connection, contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(_RESCHEDULE.format(at=f"{at:%Y-%m-%d %H:%M:%S.%f}{offset}"))
        cursor.execute(nodes.database.ANALYZE)
    if datetime.now(UTC) > at:
        raise SystemExit("The schedules became due during setup. Increase --lead.")
    nodes.finish(at)
    last = as_utc(nodes.database.value("SELECT max(finished_at) FROM distcron_run"))
    return (last - at).total_seconds()


def as_utc(value: datetime | str) -> datetime:
    """Convert a column value, which is in UTC if it is naive, to an aware datetime.

    >>> as_utc("2027-01-05 10:00:00.5")
    datetime.datetime(2027, 1, 5, 10, 0, 0, 500000, tzinfo=datetime.timezone.utc)
    """
    parsed = datetime.fromisoformat(f"{value}")
    return parsed.astimezone(UTC) if parsed.tzinfo else parsed.replace(tzinfo=UTC)


def targets(rates: Mapping[str, Sequence[float]], errors: Mapping[str, int]) -> list[Target]:
    """Evaluate the targets, given each round's runs per second."""
    results = [
        ratio_target(
            BASELINE,
            f"no-op on {name}",
            rates[name],
            rates[BASELINE],
            limit,
            unit="/s",
            at_least=True,
        )
        for name, limit in MIN_RATIOS.items()
    ]
    return [*results, *zero_targets(**errors)]


if __name__ == "__main__":
    main()
