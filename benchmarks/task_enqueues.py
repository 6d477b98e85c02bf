"""Benchmark the ways to enqueue a task with one argument, in autocommit mode.

    python -m benchmarks.task_enqueues [--quick] [--rounds 12] [--peers 0] [part …]

    single   the CPU time of enqueue() in turns of --calls, beside django-ox and a unique task
    many     the elapsed time and the CPU time of --many calls, with enqueue_many() and in a loop

Prints one JSON line, and each part's figures to stderr. The CPU time is the caller's and
PostgreSQL's. The workers are frozen, the cases take turns, and a margin is two standard errors.
--peers 0 leaves out django-ox.
"""

import contextlib
import statistics
from argparse import Namespace
from collections.abc import Callable, Mapping
from functools import partial

from benchmarks.figures import Target, machine, paired_ratio
from benchmarks.queued.backends import OURS
from benchmarks.queued.sites import Site
from benchmarks.queued.turns import Figures
from benchmarks.reporting import read_options, report, show
from benchmarks.servers import server_versions
from benchmarks.task_backends import Measured, Rounds, _alternate, _means

MAX_PEER_RATIO = 1.2
MAX_UNIQUE_RATIO = 1.15
MIN_MANY_RATIO = 10
PEER = "django-ox"

SIZES = {"rounds": 12, "peers": 1, "calls": 500, "many": 10_000}
QUICK = {"rounds": 2, "calls": 100, "many": 500}


def main() -> None:
    options = read_options(__doc__, SIZES, QUICK, list(PARTS))
    if options.rounds < 2:
        raise SystemExit("A margin needs --rounds of at least 2.")
    environment = machine(*([PEER] if options.peers else []), **server_versions())
    parts, targets = {}, []
    for name in options.targets:
        rounds, own = PARTS[name](options)
        parts[name] = {case: _means(figures) for case, figures in rounds.items()}
        show(name, parts[name])
        targets += own
    report("task_enqueues", options, environment, {"parts": parts}, targets)


def measure_single(options: Namespace) -> Measured:
    with contextlib.ExitStack() as stack:
        turn = partial(_turn, stack.enter_context(Site(OURS).running()), options.calls)
        cases = {OURS: turn, "unique": partial(turn, name="unique_numbered")}
        if options.peers:
            cases[PEER] = partial(_turn, stack.enter_context(Site(PEER).running()), options.calls)
        rounds = _alternate(cases, options.rounds)
    what = "CPU time of enqueue()"
    targets = [_ratio(f"{what} with unique=True", rounds, "unique", OURS, MAX_UNIQUE_RATIO)]
    if options.peers:
        targets.append(_ratio(what, rounds, OURS, PEER, MAX_PEER_RATIO))
    return rounds, targets


def measure_many(options: Namespace) -> Measured:
    with Site(OURS).running() as site:
        turn = partial(_turn, site, options.many)
        cases = {"enqueue_many()": partial(turn, at_once=True), "a loop": turn}
        rounds = _alternate(cases, max(options.rounds // 3, 2))
    what = f"rate of {options.many:,} calls at once"
    return rounds, [_ratio(what, rounds, "enqueue_many()", "a loop", MIN_MANY_RATIO, "per_second")]


PARTS: Mapping[str, Callable[[Namespace], Measured]] = {
    "single": measure_single,
    "many": measure_many,
}


def _turn(site: Site, count: int, name: str = "numbered", *, at_once: bool = False) -> Figures:
    site.freeze()
    before = site.cpu_seconds()["database"]
    caller, elapsed = site.call("enqueue_numbers", name=name, count=count, at_once=at_once)
    database = site.cpu_seconds()["database"] - before
    site.thaw()
    site.clear()
    seconds = {"cpu_us": caller + database, "caller_us": caller, "database_us": database}
    return {"per_second": count / elapsed} | {key: seconds[key] / count * 1e6 for key in seconds}


def _ratio(
    what: str, rounds: Rounds, ours: str, theirs: str, limit: float, key: str = "cpu_us"
) -> Target:
    own = [figures[key] for figures in rounds[ours]]
    ratio, margin = paired_ratio(own, [figures[key] for figures in rounds[theirs]])
    is_rate = key == "per_second"
    return Target(
        what=what,
        value=ratio,
        margin=margin,
        limit=limit,
        at_least=is_rate,
        unit="/s" if is_rate else "µs",
        peer=theirs,
        ours=statistics.mean(own),
    )


if __name__ == "__main__":
    main()
