"""Benchmark claiming with up to 100 nodes and a million schedules.

    python -m benchmarks.scale [--quick] [--most 100] [--seconds 10] [--schedules 1000000]

Prints one JSON line. Simulated nodes claim overdue schedules as fast as possible and mark the runs
as succeeded without executing them. Each round uses a different number of nodes, and starts once
all have made a claim. The last rounds use small batches, like nodes with few slots and long jobs.

Nodes and servers share one machine, so the CPU cost per claim predicts a real cluster better than
the claim rate does. The same runs are checked for losses and duplicates.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from benchmarks.figures import machine, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, server_versions

NODES = (1, 2, 5, 10, 20, 50, 100)
BATCH = 1_000
# The node count for the small-batch rounds. A node has 16 slots by default.
SMALL_BATCH_NODES = 10
SMALL_BATCHES = (100, 16)
DAY_SECONDS = 86_400

_MAKE_DUE = """
UPDATE distcron_schedule SET next_run_at = now() - floor(60 * random()) * interval '1 second'
WHERE next_run_at > now()
"""
_GROWTH = """
SELECT coalesce(sum(pg_table_size(relid)), 0)::bigint AS table_bytes,
       coalesce(sum(pg_indexes_size(relid)), 0)::bigint AS index_bytes,
       (pg_current_wal_lsn() - '0/0')::bigint AS log_bytes,
       (SELECT coalesce(max(id), 0) FROM distcron_run) AS last_id
FROM pg_stat_user_tables WHERE relname LIKE 'distcron%'
"""
_ROWS = """
SELECT count(*), count(DISTINCT schedule_id), count(*) FILTER (WHERE state = 'succeeded')
FROM distcron_run WHERE id > %s
"""
_ANY_DUE = "SELECT EXISTS (SELECT FROM distcron_schedule WHERE next_run_at < now())"


def main() -> None:
    options = read_options(
        __doc__,
        {"most": max(NODES), "seconds": 10, "schedules": 1_000_000},
        {"most": 5, "seconds": 3, "schedules": 50_000},
    )
    environment = machine(**server_versions())
    rounds = [(count, BATCH) for count in NODES if count <= options.most]
    rounds += [(min(SMALL_BATCH_NODES, options.most), batch) for batch in SMALL_BATCHES]
    results = []
    with Nodes(0, database=PostgresServer(counts_statements=True)) as nodes:
        progress(f"adding {options.schedules:,} schedules")
        add_schedules(nodes, options.schedules)
        for count, batch in rounds:
            progress(f"{count} nodes that claim {batch:,} at a time")
            results.append(measure(nodes, count, batch, options.seconds))
    show(
        "claims",
        {
            f"{result['nodes']} nodes, {result['batch']} per batch": table_row(result)
            for result in results
        },
    )
    errors = {name: sum(result[name] for result in results) for name in ("lost", "doubled")}
    report("scale", options, environment, {"rounds": results}, zero_targets(**errors))


def add_schedules(nodes: Nodes, count: int) -> None:
    """Add schedules that are not due yet and cannot misfire."""
    nodes.add_schedules(
        "many",
        count,
        job="benchmarks.noop",
        delivery="at_least_once",
        kind="interval",
        interval_seconds=DAY_SECONDS,
        # Puts each schedule's next run after the end of the benchmark.
        interval_anchor=datetime.now(UTC) + timedelta(hours=12),
        misfire_grace_seconds=DAY_SECONDS,
    )
    with nodes.postgres.connect() as connection:
        connection.execute("CREATE EXTENSION pg_stat_statements")


def measure(nodes: Nodes, count: int, batch: int, seconds: int) -> dict[str, Any]:
    """Run one round with ``count`` nodes and return its throughput and costs."""
    with nodes.postgres.connect() as connection:
        connection.execute(_MAKE_DUE)
        connection.execute("VACUUM ANALYZE distcron_schedule")
    before = sizes(nodes.postgres)
    servers = {"postgres": nodes.postgres.pid, "redis": nodes.redis.pid}
    counters = nodes.call("claiming.claim_together", count, seconds, batch, servers)
    after = sizes(nodes.postgres)
    with nodes.postgres.connect() as connection:
        rows = connection.execute(_ROWS, [before["last_id"]]).fetchone()
    if not nodes.postgres.value(_ANY_DUE):
        raise SystemExit("Ran out of due schedules. Increase --schedules.")
    assert rows is not None
    growth = {name: after[name] - before[name] for name in before}
    claims = max(1, sum(node["claimed"] for node in counters["nodes"]))
    slowest = [{"us": round(us / claims, 1), "sql": sql} for us, sql in counters["slowest"]]
    results = {**figures(counters, growth), **verify_runs(counters, rows), "slowest": slowest}
    return {"nodes": count, "batch": batch, **results}


def sizes(postgres: PostgresServer) -> dict[str, int]:
    """Return the size of the tables, indexes and WAL in bytes, and the latest run id."""
    with postgres.connect() as connection:
        row = connection.execute(_GROWTH).fetchone()
    assert row is not None
    return dict(zip(("table_bytes", "index_bytes", "log_bytes", "last_id"), row, strict=True))


def figures(counters: Mapping[str, Any], growth: Mapping[str, int]) -> dict[str, float]:
    """Return the cost per claim and how evenly the claims were distributed.

    ``least_share`` and ``most_share`` belong to the least and most busy nodes; 1 is an equal share.
    """
    nodes: Sequence[Mapping[str, float]] = counters["nodes"]
    total = {name: sum(node[name] for node in nodes) for name in nodes[0]}
    claims = total["claimed"]
    if not claims:
        raise SystemExit(f"{len(nodes)} nodes claimed nothing.")
    requested = max(1, total["locks_wanted"])
    rows = claims + total["claimed_before"]
    shares = [node["claimed"] * len(nodes) / claims for node in nodes]
    results = {
        "per_second": claims / counters["seconds"],
        "lost_at_locks_percent": 100 * (1 - total["locks_won"] / requested),
        "lost_later_percent": 100 * (total["locks_won"] - claims) / requested,
        "lock_failures": total["lock_failures"],
        "statements": 1000 * counters["statements"] / claims,
        "lock_calls": 1000 * total["lock_calls"] / claims,
        **{f"{name}_us": 1e6 * spent / claims for name, spent in counters["cpu_seconds"].items()},
        "nodes_us": 1e6 * total["cpu_seconds"] / claims,
        **{name: growth[name] / rows for name in ("table_bytes", "index_bytes", "log_bytes")},
        "node_mb": max(node["resident_mb"] for node in nodes),
        "least_share": min(shares),
        "most_share": max(shares),
    }
    return {name: round(figure, 2) for name, figure in results.items()}


def verify_runs(counters: Mapping[str, Any], rows: Sequence[int]) -> dict[str, int]:
    """Count duplicate claims and lost runs.

    ``rows`` has the numbers of new runs, distinct schedules and successes. Each schedule was due
    once, so any further claim is a duplicate, even if it left no row.
    """
    runs, schedules, succeeded = rows
    claimed = sum(node["claimed"] + node["claimed_before"] for node in counters["nodes"])
    return {"doubled": max(runs, claimed) - schedules, "lost": runs - succeeded}


def table_row(result: Mapping[str, float]) -> dict[str, float]:
    """Select the columns for the terminal table."""
    return {
        "claims/s": result["per_second"],
        "lost lock races, %": result["lost_at_locks_percent"],
        "PostgreSQL, us": result["postgres_us"],
        "nodes, us": result["nodes_us"],
        "MB per node": result["node_mb"],
    }


if __name__ == "__main__":
    main()
