"""Benchmark many schedules due in the same second against celery beat.

    python -m benchmarks.herd [--quick] [--rounds 3] [--most 100000]

Prints one JSON line. Two nodes with one worker each run bursts of 1,000, 10,000 and 100,000
schedules. Measures the time until the last outcome is committed, and checks the same runs for
losses and duplicates.

In each round, django-celery-beat's DatabaseScheduler gets 1,000 schedules. It is timed only until
the last task is in Redis; no worker runs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta

from benchmarks.figures import Target, machine, ratio_target, summary, target, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.peers.running import beat_seconds
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

DELIVERIES = ("at_least_once", "at_most_once")
# The burst size that is compared with celery beat.
PEER_SIZE = 1_000
# Reported without a target.
LARGE_SIZES = (10_000, 100_000)
LEAD_SECONDS = 12
# Insert rate, used to extend the lead time.
ROWS_PER_SECOND = 2_500

_LAST = """
SELECT extract(epoch FROM max(pg_xact_commit_timestamp(xmin)) - min(scheduled_at)) FROM distcron_run
WHERE scheduled_at = %s
"""

Rounds = dict[int, list[float]]


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 3, "most": max(LARGE_SIZES)}, {"rounds": 1, "most": min(LARGE_SIZES)}
    )
    environment = machine("celery", "django-celery-beat", **server_versions())
    sizes = [size for size in (PEER_SIZE, *LARGE_SIZES) if size <= options.most]
    ours: dict[str, Rounds] = {delivery: {size: [] for size in sizes} for delivery in DELIVERIES}
    beats: Rounds = {PEER_SIZE: []}
    errors: Counter[str] = Counter()
    for number in range(1, options.rounds + 1):
        for delivery, rounds in ours.items():
            with Nodes(2, "--processes", "1") as nodes:
                nodes.start()
                for size in sizes:
                    progress(f"round {number} of {options.rounds}: {size:,}, {delivery}")
                    rounds[size].append(time_burst(nodes, delivery, size))
                nodes.drain()
                errors.update(nodes.verify_runs(sum(sizes)))
        progress(f"round {number} of {options.rounds}: {PEER_SIZE:,}, celery beat")
        beats[PEER_SIZE].append(beat_seconds(PEER_SIZE))
    results = {
        name: {f"{size}": round(summary(each).median, 3) for size, each in rounds.items()}
        for name, rounds in {**ours, "celery beat": beats}.items()
    }
    show("seconds to finish", results)
    runs = {name: errors[name] for name in ("lost", "doubled")}
    report(
        "herd",
        options,
        environment,
        {"seconds_to_the_last": results, **runs},
        [*targets(ours, beats[PEER_SIZE]), *zero_targets(**runs)],
    )


def time_burst(nodes: Nodes, delivery: str, count: int) -> float:
    """Make ``count`` schedules due at once and return the seconds until the last commit."""
    lead = timedelta(seconds=LEAD_SECONDS + count / ROWS_PER_SECOND)
    at = (datetime.now(UTC) + lead).replace(microsecond=0)
    nodes.add_schedules(
        f"herd-{count}", count, job="benchmarks.noop", delivery=delivery, kind="once", run_at=at
    )
    nodes.finish(at)
    return float(nodes.postgres.value(_LAST, at))


def targets(ours: Mapping[str, Rounds], beats: Sequence[float]) -> list[Target]:
    """Evaluate the targets, given each round's duration in seconds."""
    results = []
    for delivery, rounds in ours.items():
        rates, theirs = (
            [PEER_SIZE / each for each in seconds] for seconds in (rounds[PEER_SIZE], beats)
        )
        what = f"{PEER_SIZE:,} due at once, {delivery}"
        results.append(
            ratio_target("celery beat", what, rates, theirs, 45, unit="/s", at_least=True)
        )
        results += [
            target(f"{size:,} due at once, {delivery}", rounds[size], unit="s")
            for size in LARGE_SIZES
            if size in rounds
        ]
    return results


if __name__ == "__main__":
    main()
