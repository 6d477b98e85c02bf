"""Let several sites take turns, and compare their figures."""

import contextlib
import statistics
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from benchmarks.figures import Target, paired_ratio, verdict
from benchmarks.queued.backends import WORKERS
from benchmarks.queued.sites import Site
from benchmarks.queued.turns import Figures
from benchmarks.reporting import progress, report, show
from benchmarks.verdicts import summary_lines

_UNITS = {
    "per_second": "/s",
    "cpu_us": "µs",
    "start_ms": "ms",
    "launch_s": "s",
    "statements_a_second": "/s",
    "cpu_s_an_hour": "s an hour",
}

# Each round's figures, by case.
type Rounds = dict[str, list[Figures]]
type Measured = tuple[Rounds, list[Target]]
type Parts = Mapping[str, Callable[[Namespace], Measured]]


def run_parts(
    benchmark: str, parts: Parts, options: Namespace, environment: Mapping[str, Any]
) -> None:
    """Measure and show each selected part, and then print the benchmark's JSON line."""
    if options.rounds < 2:
        raise SystemExit("A margin needs --rounds of at least 2.")
    means, targets = {}, []
    for name in options.targets:
        progress(f"{name}: starting")
        started = time.monotonic()
        rounds, own = parts[name](options)
        means[name] = {case: _means(figures) for case, figures in rounds.items()}
        show(f"{name}, {time.monotonic() - started:.0f} s", means[name])
        print(*summary_lines({"benchmark": name, **verdict(own)}), "", sep="\n", file=sys.stderr)
        targets += own
    report(benchmark, options, environment, {"parts": means}, targets)


@contextlib.contextmanager
def running(sites: Mapping[str, Site], *, resting: bool = False) -> Iterator[Mapping[str, Site]]:
    """Run the sites. With ``resting``, the peers do not poll until their first turn."""
    with contextlib.ExitStack() as stack:
        with ThreadPoolExecutor(WORKERS) as pool:
            list(pool.map(stack.enter_context, [site.running() for site in sites.values()]))
        if resting:
            for site in sites.values():
                site.rest()
        yield sites


def alternate(cases: Mapping[str, Callable[[], Figures]], count: int) -> Rounds:
    """Give each case ``count`` turns. Every other round is in reverse, which cancels a drift."""
    rounds: Rounds = {name: [] for name in cases}
    for number in range(1, count + 1):
        for name in list(cases)[:: 1 if number % 2 else -1]:
            progress(f"Round {number} of {count}: {name}")
            rounds[name].append(cases[name]())
    return rounds


def column(rounds: Rounds, case: str, key: str) -> list[float]:
    return [figures[key] for figures in rounds[case]]


def ratio(
    what: str, rounds: Rounds, ours: str, theirs: str, key: str, limit: float | None
) -> Target:
    """Compare a figure of two cases. ``limit`` is a minimum for a rate, and otherwise a maximum."""
    own = column(rounds, ours, key)
    value, margin = paired_ratio(own, column(rounds, theirs, key))
    return Target(
        what=what,
        value=value,
        margin=margin,
        limit=limit,
        at_least=key == "per_second",
        unit=_UNITS[key],
        peer=theirs,
        ours=statistics.mean(own),
    )


def _means(rounds: Sequence[Figures]) -> Figures:
    return {key: round(statistics.mean(each[key] for each in rounds), 3) for key in rounds[0]}
