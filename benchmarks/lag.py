"""Benchmark the start delay.

    python -m benchmarks.lag [--quick] [--rounds 5] [--schedules 1000] [--instants 100]

Prints one JSON line. Three nodes run one burst of schedules per round, then a single schedule that
is due every second. The delay lasts from the scheduled time to the job's first line. The same runs
are checked for losses and duplicates.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta

from benchmarks.figures import Target, machine, percentile, summary, target, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

LEAD_SECONDS = 12
PERCENTS = (50, 99)

_LAGS = """
SELECT r.result
FROM distcron_run r JOIN distcron_schedule s ON s.id = r.schedule_id
WHERE s.name = %s AND r.state = 'succeeded'
"""


def main() -> None:
    options = read_options(
        __doc__,
        {"rounds": 5, "schedules": 1_000, "instants": 100},
        {"rounds": 1, "instants": 20},
    )
    environment = machine(**server_versions())
    with Nodes(3) as nodes:
        nodes.start()
        together = []
        for number in range(1, options.rounds + 1):
            progress(f"round {number} of {options.rounds}: {options.schedules:,} at once")
            name = f"round-{number}"
            at = next_start()
            nodes.add_schedules(
                name, options.schedules, job="benchmarks.timed_noop", kind="once", run_at=at
            )
            together.append(start_delays(nodes, name, at))
        progress(f"one schedule for {options.instants} s")
        first = next_start()
        last = first + timedelta(seconds=options.instants - 1)
        nodes.add_schedules(
            "alone",
            1,
            job="benchmarks.timed_noop",
            kind="interval",
            interval_seconds=1,
            interval_anchor=first,
            starts_at=first,
            ends_at=last,
        )
        alone = start_delays(nodes, "alone", last)
        nodes.drain()
        counts = nodes.verify_runs(options.rounds * options.schedules + options.instants)
    results = {
        "together": {
            f"p{percent}": round(summary(percentiles(together, percent)).median, 4)
            for percent in PERCENTS
        },
        "alone": {f"p{percent}": round(percentile(alone, percent), 4) for percent in PERCENTS},
    }
    show("start delay in seconds", results)
    errors = {name: counts[name] for name in ("lost", "doubled")}
    report(
        "lag",
        options,
        environment,
        {"lag_seconds": results, **counts},
        [*targets(together, alone), *zero_targets(**errors)],
    )


def next_start() -> datetime:
    """Return a whole second that leaves enough time to add the schedules."""
    return (datetime.now(UTC) + timedelta(seconds=LEAD_SECONDS)).replace(microsecond=0)


def start_delays(nodes: Nodes, name: str, last: datetime) -> list[float]:
    """Wait for the named schedules to finish and return their start delays in seconds."""
    nodes.finish(last)
    with nodes.postgres.connect() as connection:
        return [lag for (lag,) in connection.execute(_LAGS, [name]).fetchall()]


def percentiles(rounds: Sequence[Sequence[float]], percent: float) -> list[float]:
    """Return the percentile of each round."""
    return [percentile(one, percent) for one in rounds]


def targets(together: Sequence[Sequence[float]], alone: Sequence[float]) -> list[Target]:
    """Evaluate the targets, given the start delays of each burst and of the single schedule."""
    limits: Mapping[int, float] = {50: 0.1, 99: 1.0}
    return [
        *(
            target(
                f"p{percent} start delay, all due at once",
                percentiles(together, percent),
                limit,
                unit="s",
            )
            for percent, limit in limits.items()
        ),
        target("p99 start delay, one schedule", [percentile(alone, 99)], 0.05, unit="s"),
    ]


if __name__ == "__main__":
    main()
