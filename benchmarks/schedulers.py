"""Benchmark schedules that are due together, beside django-celery-beat and django-q2.

    python -m benchmarks.schedulers [--quick] [--rounds 3] [--most 10000] [--cap 90]

Prints one JSON line. 100, 1,000 and 10,000 daily schedules of the query job are due in the same
second. The time runs from that second until PostgreSQL commits the last outcome, for at most
``--cap`` seconds. The systems take turns on the same servers, and the largest burst has one round.

django-q2 is timed without the wait of up to 30 s for its next check of the schedules. The peers'
lost and doubled runs are reported. Exits with status 1 if distcron has any, or does not finish.
"""

from collections.abc import Mapping, Sequence

from benchmarks.bursts import Bursts
from benchmarks.figures import Target, machine, ratio_target, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.peers.queues import Figures
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions
from benchmarks.workloads import ERRORS

SIZES = (100, 1_000, 10_000)
# The least ratio of the faster peer's time to distcron's, by size.
MINIMUM_RATIOS = {1_000: 5}
PEERS = {"django-celery-beat": Bursts.celery_beat, "django-q2": Bursts.django_q}
SYSTEMS = {"distcron": Bursts.distcron, **PEERS}

# Each round's figures, by system.
type Rounds = Mapping[str, Sequence[Figures]]


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 3, "most": SIZES[-1], "cap": 90}, {"rounds": 1, "most": SIZES[-2]}
    )
    environment = machine("celery", "django-celery-results", *PEERS, **server_versions())
    with Nodes(2) as nodes:
        bursts = Bursts(nodes, options.cap)
        sizes = {
            size: measure(bursts, size, 1 if size == SIZES[-1] else options.rounds)
            for size in SIZES
            if size <= options.most
        }
    comparisons = [compare(size, rounds) for size, rounds in sizes.items()]
    ours = [figures for rounds in sizes.values() for figures in rounds["distcron"]]
    errors = {name: int(sum(figures[name] for figures in ours)) for name in ERRORS}
    results = {
        "bursts": {
            size: {system: combine(each) for system, each in rounds.items()}
            for size, rounds in sizes.items()
        },
        **errors,
    }
    targets = [*comparisons, *zero_targets(**errors)]
    report("schedulers", options, environment, results, targets)


def measure(bursts: Bursts, size: int, round_count: int) -> Rounds:
    """Run the rounds of one size. Exit unless distcron ran each schedule exactly once."""
    rounds: dict[str, list[Figures]] = {system: [] for system in SYSTEMS}
    for number in range(1, round_count + 1):
        for system, scheduler in SYSTEMS.items():
            progress(f"Round {number} of {round_count}: {size:,} schedules, {system}")
            rounds[system].append(bursts.measure(scheduler(bursts), size))
        show(f"{size:,}, round {number}", {system: each[-1] for system, each in rounds.items()})
        ours = rounds["distcron"][-1]
        if ours["finished"] < size or any(ours[name] for name in ERRORS):
            raise SystemExit(f"distcron did not run each of {size:,} schedules once: {ours}.")
    return rounds


def compare(size: int, rounds: Rounds) -> Target:
    """Compare distcron with whichever peer was faster in each round."""
    rates = {system: [size / each["seconds"] for each in rounds[system]] for system in rounds}
    best = [max(each) for each in zip(*(rates[peer] for peer in PEERS), strict=True)]
    what, limit = f"{size:,} schedules due together", MINIMUM_RATIOS.get(size)
    return ratio_target(
        "the faster peer", what, rates["distcron"], best, limit, unit="/s", at_least=True
    )


def combine(rounds: Sequence[Figures]) -> Figures:
    """Return the median round, with the lost and doubled runs of all rounds."""
    median = sorted(rounds, key=lambda figures: figures["seconds"])[(len(rounds) - 1) // 2]
    errors = {name: sum(figures[name] for figures in rounds) for name in ERRORS}
    return {**median, "seconds": round(median["seconds"], 3), **errors}


if __name__ == "__main__":
    main()
