"""Benchmark an idle node.

    python -m benchmarks.idle [--quick] [--rounds 5] [--seconds 20] [--ticks 2000]

Prints one JSON line. With 1,000, 10,000 and 100,000 schedules that are due in a month, measures the
CPU use of a node and its workers and, in a separate process, the duration of a tick.
"""

import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta

from benchmarks.figures import Target, machine, ratio_target, summary, target
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

SIZES = (1_000, 10_000, 100_000)
DUE_IN = timedelta(days=30)
# Time for the node to notice the new schedules.
SETTLED_SECONDS = 5.0

type Rounds = Mapping[int, Sequence[float]]


def main() -> None:
    options = read_options(
        __doc__,
        {"rounds": 5, "seconds": 20, "ticks": 2_000},
        {"rounds": 2, "seconds": 5, "ticks": 500},
    )
    environment = machine(**server_versions())
    percent: dict[int, list[float]] = {size: [] for size in SIZES}
    ticks: dict[int, list[float]] = {size: [] for size in SIZES}
    with Nodes(1) as nodes:
        nodes.start()
        existing = 0
        for size in SIZES:
            progress(f"{size:,} schedules")
            nodes.add_schedules(
                f"idle-{size}",
                size - existing,
                job="benchmarks.noop",
                kind="once",
                run_at=datetime.now(UTC) + DUE_IN,
            )
            existing = size
            time.sleep(SETTLED_SECONDS)
            for number in range(1, options.rounds + 1):
                progress(f"{size:,} schedules, round {number} of {options.rounds}")
                percent[size].append(cpu_percent(nodes, options.seconds))
                ticks[size].append(nodes.call("ticking.median_tick_ms", options.ticks))
        nodes.drain()
    results = {
        f"{size}": {
            "cpu_percent": round(summary(percent[size]).median, 3),
            "tick_ms": round(summary(ticks[size]).median, 4),
        }
        for size in SIZES
    }
    show("schedules", results)
    report("idle", options, environment, {"schedules": results}, targets(percent, ticks))


def cpu_percent(nodes: Nodes, seconds: float) -> float:
    """Return the share of one core that the node and its workers use."""
    before, started_at = nodes.cpu_seconds(), time.monotonic()
    time.sleep(seconds)
    after, ended = nodes.cpu_seconds(), time.monotonic()
    spent = sum(after[name] - before[name] for name in ("nodes", "workers"))
    return 100 * spent / (ended - started_at)


def targets(percent: Rounds, ticks: Rounds) -> list[Target]:
    """Evaluate the targets, given the CPU percentages and the p50 tick durations in ms."""
    baseline, *larger = SIZES
    return [
        target(f"share of a core, {SIZES[-1]:,} schedules", percent[SIZES[-1]], 1.0, unit="%"),
        *(
            ratio_target(
                f"{baseline:,} schedules",
                f"a tick, {size:,} schedules",
                ticks[size],
                ticks[baseline],
                1.2,
                unit="ms",
            )
            for size in larger
        ),
    ]


if __name__ == "__main__":
    main()
