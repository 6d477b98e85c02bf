"""Benchmark sustained load with pruning.

    python -m benchmarks.soak [--quick] [--seconds 1800] [--rate 0] [--failures 5000]
        [load|failures]

Prints one JSON line, and the samples to stderr. Two default nodes run recurring no-op schedules
with ``keep_succeeded=2``, at ``--rate`` runs per second or else at half their measured maximum.

The run is divided into six windows. The rate in the last is compared with the first. Rows, database
size and memory in the last are compared with the third, by which time autovacuum has settled.

The target ``failures`` then runs ``--failures`` jobs that fail, time out or are cancelled; see
``soak_failures``.
"""

import argparse
import math
import statistics
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from benchmarks import soak_failures
from benchmarks.backlog import Backlog, Backlogs
from benchmarks.counting import schedule_counts
from benchmarks.figures import Target, machine, target, zero_targets
from benchmarks.nodes import Nodes, memory_mb
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

JOB = "benchmarks.count"
NOOP_SECONDS = 5
NOOP_BACKLOG = 100_000
MIN_INTERVAL_SECONDS = 10
# The job counts each schedule's executions in one byte.
MAX_OCCURRENCES = 200
LEAD_SECONDS = 10
WINDOWS = 6
MIN_RATE_RATIO = 0.95
# Steady growth from zero would give 2.2.
MAX_GROWTH = 1.1
LEVELS = {"rows": "rows", "database_mb": "database size", "nodes_mb": "node memory"}

# Spreads the schedules evenly over the seconds of their interval.
_START = """
UPDATE distcron_schedule s
SET interval_anchor = at, starts_at = at, next_run_at = at, ends_at = %(last)s,
    version = version + 1
FROM (SELECT id, %(first)s + (ntile(%(interval)s) OVER (ORDER BY id) - 1) * interval '1s' AS at
      FROM distcron_schedule) spread
WHERE spread.id = s.id
"""
_SIZES = """
SELECT (SELECT count(*) FROM distcron_run), pg_database_size(current_database()),
       (SELECT greatest(date_part('epoch', now() - min(next_run_at)), 0)
        FROM distcron_schedule WHERE state = 'active')
"""
# Pruned runs are in the daily totals.
_OUTCOMES = """
SELECT id, coalesce(sum(succeeded), 0)::int, coalesce(sum(skipped), 0)::int
FROM distcron_schedule LEFT JOIN (
  SELECT schedule_id, succeeded, skipped FROM distcron_runday
  UNION ALL
  SELECT schedule_id, (state = 'succeeded')::int, (state = 'skipped')::int FROM distcron_run
) outcomes ON schedule_id = id
GROUP BY id
"""

type Figures = Mapping[str, float]


def main() -> None:
    sizes = {"seconds": 1_800, "rate": 0, "rounds": 3, "failures": 5_000}
    quick = {"seconds": 60, "rounds": 1, "failures": 500}
    options = read_options(__doc__, sizes, quick, ["load", "failures"])
    environment = machine(**server_versions())
    results, found = measure_load(options) if "load" in options.targets else ({}, [])
    if "failures" in options.targets:
        samples = soak_failures.soak(options.failures)
        means = soak_failures.thirds(samples)
        show("third", means)
        results["failures"] = {**means, "samples": samples}
        found += soak_failures.targets(means, samples[-1])
    report("soak", options, environment, results, found)


def measure_load(options: argparse.Namespace) -> tuple[dict[str, Any], list[Target]]:
    """Return the results and targets of the sustained load."""
    noop_rate = None if options.rate else measure_noop_rate(options.rounds)
    rate = options.rate if noop_rate is None else noop_rate // 2
    interval = max(MIN_INTERVAL_SECONDS, math.ceil(options.seconds / MAX_OCCURRENCES))
    occurrences = max(WINDOWS, options.seconds // interval)
    progress("")
    print(f"{rate:,} runs/s for {interval * occurrences:,} s", file=sys.stderr)
    samples, counts = soak(rate * interval, interval=interval, occurrences=occurrences)
    means = window_means(samples)
    show("window", means)
    results = {
        "noop_per_second": noop_rate,
        "offered_per_second": rate,
        "schedules": rate * interval,
        **means,
        **counts,
        "samples": samples,
    }
    return results, targets(means, rate, counts)


def measure_noop_rate(rounds: int) -> int:
    """Return the median rate at which two default nodes work through a backlog."""
    progress("measuring the no-op rate")
    with Nodes(2) as nodes:
        backlogs, backlog = Backlogs(nodes), Backlog("noop", NOOP_BACKLOG, {"job": JOB})
        rates = [backlogs.measure(backlog, NOOP_SECONDS)["per_second"] for _ in range(rounds)]
    return round(statistics.median(rates))


def soak(
    schedules: int, *, interval: int, occurrences: int
) -> tuple[list[Figures], dict[str, int]]:
    """Run each schedule ``occurrences`` times; return one sample per interval, and the counts."""
    with Nodes(2) as nodes:
        add_schedules(nodes, schedules, interval)
        nodes.start()
        first = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=LEAD_SECONDS)
        last = first + timedelta(seconds=interval * occurrences - 1)
        with nodes.postgres.connect() as connection:
            connection.execute(_START, {"first": first, "last": last, "interval": interval})
        samples = take_samples(nodes, first, interval=interval, count=occurrences)
        nodes.finish(last)
        nodes.drain()
        with nodes.postgres.connect() as connection:
            outcomes = connection.execute(_OUTCOMES).fetchall()
        executions = schedule_counts(nodes.trace).read_bytes()
    return samples, count_runs(outcomes, executions, occurrences)


def add_schedules(nodes: Nodes, count: int, interval: int) -> None:
    """Add schedules that are not due yet, and their execution counters."""
    tomorrow = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    nodes.add_schedules(
        "soak",
        count,
        job=JOB,
        kind="interval",
        interval_seconds=interval,
        interval_anchor=tomorrow,
        starts_at=tomorrow,
        keep_succeeded=2,
        # Late runs are not coalesced, so each scheduled time must get its own row.
        misfire_grace_seconds=3_600,
    )
    last_id = nodes.postgres.value("SELECT max(id) FROM distcron_schedule")
    schedule_counts(nodes.trace).write_bytes(bytes(last_id + 1))


def take_samples(nodes: Nodes, start: datetime, *, interval: int, count: int) -> list[Figures]:
    """Take and print a sample at the end of each interval."""
    samples: list[Figures] = []
    executed_before, seconds_before = 0, 0.0
    for number in range(1, count + 1):
        time.sleep(max(0.0, start.timestamp() + number * interval - time.time()))
        seconds = time.time() - start.timestamp()
        executed = sum(schedule_counts(nodes.trace).read_bytes())
        with nodes.postgres.connect() as connection:
            [(rows, size, behind)] = connection.execute(_SIZES).fetchall()
        sample = {
            "seconds": round(seconds),
            "per_second": round((executed - executed_before) / (seconds - seconds_before)),
            "behind_seconds": round(behind, 1),
            "rows": rows,
            "database_mb": round(size / 1e6, 1),
            "nodes_mb": round(sum(memory_mb(nodes.pid(name))["pss_mb"] for name in nodes.names), 1),
        }
        print(*(f"{name}={value}" for name, value in sample.items()), file=sys.stderr)
        samples.append(sample)
        executed_before, seconds_before = executed, seconds
    return samples


def count_runs(
    outcomes: Iterable[tuple[int, int, int]], executions: bytes, occurrences: int
) -> dict[str, int]:
    """Compare each schedule's id, successes and skipped runs with the job's own count.

    Each scheduled time must have been executed and have succeeded once, unless it is recorded as
    skipped because it overlapped a late run.
    """
    counts = {"runs": 0, "skipped": 0, "lost": 0, "doubled": 0}
    for schedule_id, succeeded, skipped in outcomes:
        executed, expected = executions[schedule_id], occurrences - skipped
        counts["runs"] += succeeded
        counts["skipped"] += skipped
        counts["lost"] += max(0, expected - min(executed, succeeded))
        counts["doubled"] += max(0, max(executed, succeeded) - expected)
    return counts


def window_means(samples: Sequence[Figures]) -> dict[str, Figures]:
    """Return the means of the first, third and last window."""
    size = len(samples) // WINDOWS
    windows = {
        "first": samples[:size],
        "middle": samples[2 * size : 3 * size],
        "last": samples[-size:],
    }
    return {
        name: {
            key: round(statistics.fmean(sample[key] for sample in window), 1)
            for key in ("per_second", *LEVELS)
        }
        for name, window in windows.items()
    }


def targets(means: Mapping[str, Figures], offered: int, counts: Mapping[str, int]) -> list[Target]:
    """Evaluate the targets."""
    last, middle = means["last"], means["middle"]
    rate = last["per_second"]
    baselines = {"the start": means["first"]["per_second"], "the offered rate": offered}
    return [
        target("rate at the end", [rate], unit="/s"),
        *(
            target(f"final rate relative to {name}", [rate / base], MIN_RATE_RATIO, at_least=True)
            for name, base in baselines.items()
        ),
        *(
            target(f"final {name} relative to the middle", [last[key] / middle[key]], MAX_GROWTH)
            for key, name in LEVELS.items()
        ),
        *zero_targets(lost=counts["lost"], doubled=counts["doubled"]),
    ]


if __name__ == "__main__":
    main()
