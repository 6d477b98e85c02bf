"""Benchmark failover from a node that dies or drains.

    python -m benchmarks.failover [--quick] [--rounds 5] [--schedules 2000]

Prints one JSON line with two measurements:

- The time from SIGKILL of a node in a long job until the other node claims that schedule.
- The time from SIGTERM of a busy node until all its runs have finished or been requeued.
"""

import os
import signal
import time
from collections.abc import Sequence
from datetime import UTC, datetime

from benchmarks.figures import Target, machine, summary, target
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions, until

LEASE_SECONDS = 15.0  # the default of NODE_LEASE_SECONDS
JOB_SECONDS = 60
BUSY_SECONDS = 5.0
TIMEOUT_SECONDS = 120.0

_RUNNING = """
SELECT n.name FROM distcron_run r JOIN distcron_node n ON n.id = r.node_id
WHERE r.state = 'running'
"""
_CLAIMED = """
SELECT extract(epoch FROM min(r.claimed_at) - %s)::float
FROM distcron_run r JOIN distcron_node n ON n.id = r.node_id
WHERE n.name <> %s AND r.state IN ('claimed', 'running')
"""
_HELD = """
SELECT count(*) FROM distcron_run r JOIN distcron_node n ON n.id = r.node_id
WHERE n.name = %s AND r.state IN ('claimed', 'running')
"""


def main() -> None:
    options = read_options(__doc__, {"rounds": 5, "schedules": 2_000}, {"rounds": 1})
    environment = machine(**server_versions())
    killed, drained = [], []
    for number in range(1, options.rounds + 1):
        progress(f"round {number} of {options.rounds}: a node is killed")
        with Nodes(2) as nodes:
            killed.append(seconds_after_kill(nodes))
        progress(f"round {number} of {options.rounds}: a node drains")
        with Nodes(2) as nodes:
            drained.append(seconds_to_drain(nodes, options.schedules))
    results = {
        "after_kill": round(summary(killed).median, 3),
        "after_kill_worst": round(max(killed), 3),
        "handed_back": round(summary(drained).median, 3),
        "handed_back_worst": round(max(drained), 3),
    }
    show("seconds", {name: {"": value} for name, value in results.items()})
    report("failover", options, environment, {"seconds": results}, targets(killed, drained))


def seconds_after_kill(nodes: Nodes) -> float:
    """Kill the node that is running a job and return the seconds until the next claim."""
    nodes.start()
    nodes.add_schedules(
        "held",
        1,
        job="benchmarks.hold",
        arguments={"seconds": JOB_SECONDS},
        kind="interval",
        interval_seconds=1,
    )
    until(lambda: nodes.postgres.value(_RUNNING), TIMEOUT_SECONDS, "the job")
    name = nodes.postgres.value(_RUNNING)
    at = datetime.now(UTC)
    os.kill(nodes.pid(name), signal.SIGKILL)
    until(
        lambda: nodes.postgres.value(_CLAIMED, at, name) is not None,
        TIMEOUT_SECONDS,
        "a claim by the other node",
    )
    return float(nodes.postgres.value(_CLAIMED, at, name))


def seconds_to_drain(nodes: Nodes, schedules: int) -> float:
    """Drain one of two busy nodes and return the seconds until it holds no runs."""
    nodes.start()
    nodes.add_schedules(
        "busy", schedules, job="benchmarks.noop", kind="interval", interval_seconds=1
    )
    time.sleep(BUSY_SECONDS)
    name = nodes.names[0]
    with nodes.postgres.connect() as connection:
        until(
            lambda: connection.execute(_HELD, [name]).fetchone() != (0,),
            TIMEOUT_SECONDS,
            f"a run of {name}",
        )
        started_at = time.monotonic()
        os.kill(nodes.pid(name), signal.SIGTERM)
        until(
            lambda: connection.execute(_HELD, [name]).fetchone() == (0,),
            TIMEOUT_SECONDS,
            f"{name} to drain",
        )
    return time.monotonic() - started_at


def targets(killed: Sequence[float], drained: Sequence[float]) -> list[Target]:
    """Evaluate the targets on the slowest round."""
    return [
        target("failover after SIGKILL, worst round", [max(killed)], LEASE_SECONDS + 5, unit="s"),
        target("drain after SIGTERM, worst round", [max(drained)], 1.0, unit="s"),
    ]


if __name__ == "__main__":
    main()
