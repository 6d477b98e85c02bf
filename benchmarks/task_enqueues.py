"""Benchmark the ways to enqueue a task with one argument, in autocommit mode.

    python -m benchmarks.task_enqueues [--quick] [--rounds 12] [--peers 0] [part …]

    single   the CPU time of enqueue() in turns of --calls, beside django-ox and a unique task
    many     the elapsed time and the CPU time of --many calls, with enqueue_many() and in a loop

Prints one JSON line, and each part's figures to stderr. The CPU time is the caller's and
PostgreSQL's. The workers are frozen, the cases take turns, and a margin is two standard errors.
--peers 0 leaves out django-ox.
"""

import contextlib
from argparse import Namespace
from functools import partial

from benchmarks.figures import machine
from benchmarks.queued.backends import OURS
from benchmarks.queued.rounds import Measured, Parts, alternate, ratio, run_parts
from benchmarks.queued.sites import Site
from benchmarks.queued.turns import Figures
from benchmarks.reporting import read_options
from benchmarks.servers import server_versions

MAX_PEER_RATIO = 1.2
MAX_UNIQUE_RATIO = 1.15
MIN_MANY_RATIO = 10
PEER = "django-ox"

SIZES = {"rounds": 12, "peers": 1, "calls": 500, "many": 10_000}
QUICK = {"rounds": 2, "calls": 100, "many": 500}


def main() -> None:
    options = read_options(__doc__, SIZES, QUICK, list(PARTS))
    environment = machine(*([PEER] if options.peers else []), **server_versions())
    run_parts("task_enqueues", PARTS, options, environment)


def measure_single(options: Namespace) -> Measured:
    with contextlib.ExitStack() as stack:
        turn = partial(_turn, stack.enter_context(Site(OURS).running()), options.calls)
        cases = {OURS: turn, "unique": partial(turn, name="unique_numbered")}
        if options.peers:
            cases[PEER] = partial(_turn, stack.enter_context(Site(PEER).running()), options.calls)
        rounds = alternate(cases, options.rounds)
    what = "CPU time of enqueue()"
    targets = [
        ratio(f"{what} with unique=True", rounds, "unique", OURS, "cpu_us", MAX_UNIQUE_RATIO)
    ]
    if options.peers:
        targets.append(ratio(what, rounds, OURS, PEER, "cpu_us", MAX_PEER_RATIO))
    return rounds, targets


def measure_many(options: Namespace) -> Measured:
    with Site(OURS).running() as site:
        turn = partial(_turn, site, options.many)
        cases = {"enqueue_many()": partial(turn, at_once=True), "a loop": turn}
        rounds = alternate(cases, max(options.rounds // 3, 2))
    what = f"rate of {options.many:,} calls at once"
    return rounds, [ratio(what, rounds, "enqueue_many()", "a loop", "per_second", MIN_MANY_RATIO)]


PARTS: Parts = {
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


if __name__ == "__main__":
    main()
