"""Benchmark one node that is far from the database and Redis.

    python -m benchmarks.latency [--quick] [--seconds 30]

Ten schedules run an empty job, five every 5 s and five every 15 s, through proxies that delay each
reply. Prints one JSON line with, for each case, the occurrences that ran and their start delay.
"""

import contextlib
import json
import statistics
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from urllib.parse import urlsplit

from benchmarks.figures import machine, target
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import RedisServer, server_versions
from tests.services.proxy import tcp_proxy

INTERVALS = (5, 15)
SCHEDULES_PER_INTERVAL = 5
# For the setup of the schedules.
LEAD_SECONDS = 15

# The job returns its delay, because ``started_at`` omits the round trip that stores it.
_RUNS = "SELECT state, result FROM distcron_run WHERE scheduled_at IS NOT NULL"


class Delay(NamedTuple):
    """A round trip that takes from ``least_ms`` to ``most_ms``."""

    least_ms: float
    most_ms: float


class Case(NamedTuple):
    lock_level: str
    database: Delay
    redis: Delay


NEAR, MEDIUM, FAR, JITTERY = Delay(0, 0), Delay(40, 60), Delay(120, 180), Delay(0, 50)
CASES = {
    "local": Case("standard", NEAR, NEAR),
    "50 ms": Case("standard", MEDIUM, MEDIUM),
    "150 ms": Case("standard", FAR, FAR),
    "150 ms, critical": Case("critical", FAR, FAR),
    "150 ms, quorum": Case("quorum", FAR, FAR),
    "quorum, 50 ms of jitter": Case("quorum", NEAR, JITTERY),
}


def main() -> None:
    options = read_options(__doc__, {"seconds": 30}, {"seconds": 15})
    environment = machine(**server_versions())
    results = {}
    for name in ["150 ms"] if options.quick else CASES:
        progress(f"Round trip: {name}")
        results[name] = measure(CASES[name], options.seconds)
    show("one node", results)
    far = results["150 ms"]
    targets = [
        target("occurrences that ran at 150 ms", [far["ran"]], far["due"], at_least=True),
        target("median start delay at 150 ms", [far["median_seconds"]], 1.5, unit="s"),
    ]
    report("latency", options, environment, {"delays": results}, targets)


def measure(case: Case, seconds: int) -> dict[str, float]:
    """Run the schedules for ``seconds`` and return the figures."""
    with contextlib.ExitStack() as stack:
        nodes = stack.enter_context(Nodes(1))
        quorum = [stack.enter_context(RedisServer()) for _ in range(3)]
        nodes.overrides = {
            "DISTCRON_BENCH_QUORUM": json.dumps([server.url for server in quorum]),
        }
        far = {
            "DATABASE_URL": _delayed(stack, nodes.database.url, case.database),
            "REDIS_URL": _delayed(stack, nodes.redis.url, case.redis),
            "DISTCRON_BENCH_QUORUM": json.dumps(
                [_delayed(stack, server.url, case.redis) for server in quorum]
            ),
        }
        near, nodes.overrides = nodes.overrides, far
        nodes.start()
        nodes.overrides = near
        _warm_up(nodes, case.lock_level)
        last = _add_schedules(nodes, case.lock_level, seconds)
        nodes.finish(last)
        with nodes.postgres.connect() as connection:
            rows = connection.execute(_RUNS).fetchall()
    delays = [delay for state, delay in rows if state == "succeeded"]
    return {
        "due": sum(SCHEDULES_PER_INTERVAL * (seconds // interval) for interval in INTERVALS),
        "ran": len(delays),
        "median_seconds": round(statistics.median(delays), 3),
        "worst_seconds": round(max(delays), 3),
    }


def _warm_up(nodes: Nodes, lock_level: str) -> None:
    """Wait for a first run: a new Redlock instance has no vote until a lock would have expired."""
    fields = {"job": "benchmarks.noop", "lock_level": lock_level, "kind": "manual"}
    nodes.add_schedules("warm-up", 1, **fields)
    nodes.manage("schedulerctl", "run", "warm-up", "--wait")


def _add_schedules(nodes: Nodes, lock_level: str, seconds: int) -> datetime:
    """Create the schedules, and return the time after their last occurrence."""
    first = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=LEAD_SECONDS)
    end = first + timedelta(seconds=seconds - 1)
    fields: Mapping[str, object] = {"job": "benchmarks.timed_noop", "lock_level": lock_level}
    for interval in INTERVALS:
        nodes.add_schedules(
            f"every-{interval}",
            SCHEDULES_PER_INTERVAL,
            kind="interval",
            interval_seconds=interval,
            starts_at=first,
            ends_at=end,
            **fields,
        )
    return end


def _delayed(stack: contextlib.ExitStack, url: str, delay: Delay) -> str:
    port = urlsplit(url).port
    assert port is not None
    proxy = stack.enter_context(tcp_proxy(port))
    proxy.delay_seconds = delay.least_ms / 1000
    proxy.jitter_seconds = (delay.most_ms - delay.least_ms) / 1000
    return url.replace(f":{port}", f":{proxy.port}")


if __name__ == "__main__":
    main()
