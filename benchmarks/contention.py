"""Benchmark nodes that contend for one schedule.

    python -m benchmarks.contention [--quick] [--nodes 10] [--seconds 60]

Prints one JSON line. The schedule is due every second. PostgreSQL's statement log is used to count
the statements sent by nodes that lost the race.
"""

import collections
import dataclasses
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from psycopg.rows import class_row

from benchmarks.figures import Target, machine, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, server_versions
from benchmarks.statements import losers_statements, read_statements, shape

# Longer than the node lease and the delay before pruning, so that every periodic statement appears.
IDLE_SECONDS = 50.0
LEAD_SECONDS = 12
_TOTALS = 'INSERT INTO "distcron_runtotal"'
# Part of reading due schedules; sent once per schedule version.
_SCHEDULE_DETAILS = 'SELECT ROW("distcron_schedule"."lock_level"'


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Run:
    """A run row. Skipped runs have no owner token."""

    scheduled_at: datetime
    state: str
    reason: str
    owner_token: str
    node: str

    @property
    def mark(self) -> tuple[str, str]:
        """The node's name and a string that identifies its statements about this run."""
        return self.node, self.owner_token or f"{self.scheduled_at.astimezone(UTC)}"


def main() -> None:
    options = read_options(__doc__, {"nodes": 10, "seconds": 60}, {"nodes": 3, "seconds": 10})
    environment = machine(**server_versions())
    progress("starting the servers")
    postgres = PostgresServer(logs_statements=True)
    with Nodes(
        options.nodes, "--processes=1", "--threads=8", "--log", "json", "-v", "2", database=postgres
    ) as nodes:
        progress(f"starting {options.nodes} nodes")
        nodes.start()
        started = f"{datetime.now(UTC)}"
        progress(f"{options.nodes} nodes contend for {options.seconds} s")
        expected = _add_schedule(nodes, options.seconds)
        nodes.finish(expected[-1])
        # Give the losers of the last race time to finish.
        time.sleep(1.0)
        progress("recording idle statements")
        ended = f"{datetime.now(UTC)}"
        time.sleep(IDLE_SECONDS)
        statements = read_statements(nodes.postgres.statements, nodes.names)
        idle_shapes = {shape(query.sql) for query in statements if not started <= query.at <= ended}
        nodes.drain()
        runs = _runs(nodes.postgres)
        winners = {run.node for run in runs}
        wasted = [
            query
            for query in losers_statements(statements, idle_shapes, [run.mark for run in runs])
            # Nodes write their run totals every few seconds.
            if not (query.node in winners and query.sql.startswith(_TOTALS))
            and not query.sql.startswith(_SCHEDULE_DETAILS)
        ]
        counts = {
            **_count_runs(runs, nodes.trace, expected),
            "losers_statements": len(wasted),
            "lost_at_the_lock": nodes.count("stood_back"),
        }
    show(f"{options.nodes} nodes", {"distcron": counts})
    results = {
        **counts,
        "not_succeeded": [
            f"{run.scheduled_at.astimezone(UTC)} {run.node}: {run.state} {run.reason}"
            for run in runs
            if run.state != "succeeded"
        ],
        "statements": len(statements),
        "losers_examples": [
            f"{query.at} {query.node}: {shape(query.sql)[:120]}" for query in wasted[:5]
        ],
    }
    report("contention", options, environment, results, _targets(counts, options.seconds))


def _add_schedule(nodes: Nodes, seconds: int) -> list[datetime]:
    """Add the schedule and return its scheduled times."""
    first = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=LEAD_SECONDS)
    instants = [first + timedelta(seconds=number) for number in range(seconds)]
    nodes.add_schedules(
        "contended",
        1,
        job="benchmarks.trace",
        kind="interval",
        interval_seconds=1,
        interval_anchor=first,
        starts_at=first,
        ends_at=instants[-1],
    )
    return instants


def _runs(postgres: PostgresServer) -> list[_Run]:
    with postgres.connect() as connection:
        connection.row_factory = class_row(_Run)
        return connection.execute(
            "SELECT r.scheduled_at, r.state, r.reason, r.owner_token, n.name AS node "
            "FROM distcron_run r JOIN distcron_node n ON n.id = r.node_id"
        ).fetchall()


def _count_runs(runs: Sequence[_Run], trace: Path, expected: Sequence[datetime]) -> dict[str, int]:
    """Count successful, duplicate and lost runs, using the job's trace file.

    A scheduled time is lost if it has neither a trace line nor a run. A skipped run is not lost,
    but lowers the number of successes.
    """
    lines = trace.read_text().splitlines() if trace.exists() else []
    executed = collections.Counter(map(datetime.fromisoformat, lines))
    return {
        "runs": sum(run.state == "succeeded" for run in runs),
        "doubled": executed.total() - len(executed) + len(set(executed) - set(expected)),
        "lost": len(set(expected) - set(executed) - {run.scheduled_at for run in runs}),
    }


def _targets(counts: Mapping[str, int], seconds: int) -> list[Target]:
    return [
        Target(what=f"runs in {seconds} s", value=counts["runs"], limit=seconds, at_least=True),
        *zero_targets(doubled=counts["doubled"], lost=counts["lost"]),
        Target(what="statements by losers", value=counts["losers_statements"], limit=0),
    ]


if __name__ == "__main__":
    main()
