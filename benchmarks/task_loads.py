"""Benchmark the backend for Django's tasks under long, slow, deferred and paused backlogs.

    python -m benchmarks.task_loads [--quick] [--rounds 4] [--peers 4] [part …]

    long       the rate of the first --tasks of a --backlog, and of a backlog of only that many
    redis      the rate of --tasks with Redis, and without
    slow       the worst delay of a one-second schedule beside --slow tasks of three seconds
    idle       the CPU time of idle workers with --backlog deferred tasks, and with none
    deferred   the CPU time of a task beside --backlog deferred tasks, and ten times as many
    urgent     the same if the deferred tasks have the higher priority
    paused     the same beside the calls of a paused task
    spread     the CPU time of a task if the backlog is spread over 30 different tasks

The method, the output and --peers are those of ``task_backends``. Procrastinate is left out.
"""

from argparse import Namespace
from functools import partial

from benchmarks.figures import machine
from benchmarks.queued import turns
from benchmarks.queued.backends import BACKENDS, OURS, PEERS
from benchmarks.queued.rounds import Measured, Parts, Rounds, alternate, ratio, run_parts, running
from benchmarks.queued.sites import Site
from benchmarks.reporting import read_options
from benchmarks.servers import server_versions
from benchmarks.task_backends import WITH_REDIS, measure_flood

MIN_LONG_RATIO = 0.8
MAX_IDLE_RATIO = 1.25
# The CPU time of a task with ten times as many that wait. It equals the limit for a long backlog.
MAX_GROWTH = 1 / MIN_LONG_RATIO
LONG_FACTOR = 10
SPREAD_TASK_COUNT = 30

SIZES = {"rounds": 4, "peers": len(PEERS), "tasks": 600, "backlog": 20_000, "slow": 100}
SIZES |= {"seconds": 6}
QUICK = {"rounds": 2, "tasks": 100, "backlog": 1_000, "seconds": 3}


def main() -> None:
    options = read_options(__doc__, SIZES, QUICK, list(PARTS))
    run_parts("task_loads", PARTS, options, machine(*_peers(options), **server_versions()))


def measure_long(options: Namespace) -> Measured:
    size, long = options.tasks, options.backlog
    with running({name: Site(name) for name in (OURS, *_peers(options))}, resting=True) as sites:
        cases = {OURS: partial(turns.drain, sites[OURS], size, size)}
        for name, site in sites.items():
            cases[f"{name}, long"] = partial(turns.drain, site, size, long)
        rounds = alternate(cases, options.rounds)
    what, ours = f"drain rate with a backlog of {long:,}", f"{OURS}, long"
    targets = [ratio(what, rounds, ours, OURS, "per_second", MIN_LONG_RATIO)]
    for peer in _peers(options):
        targets.append(ratio(what, rounds, ours, f"{peer}, long", "per_second", None))
    return rounds, targets


def measure_redis(options: Namespace) -> Measured:
    size = options.tasks
    with running({OURS: Site(OURS), WITH_REDIS: Site(OURS, has_redis=True)}) as sites:
        cases = {name: partial(turns.drain, site, size, size) for name, site in sites.items()}
        rounds = alternate(cases, options.rounds)
    return rounds, [ratio("drain rate with Redis", rounds, WITH_REDIS, OURS, "per_second", None)]


def measure_idle(options: Namespace) -> Measured:
    names = (OURS, *_peers(options))
    cases = {f"{name}{suffix}": Site(name) for name in names for suffix in ("", ", deferred")}
    with running(cases) as sites:
        for name in names:
            sites[f"{name}, deferred"].set_aside("add_deferred", options.backlog)
        periods = [turns.idle(sites, options.seconds) for _ in range(options.rounds)]
    rounds = {case: [period[case] for period in periods] for case in cases}
    targets = []
    for name in names:
        what = f"idle CPU time with {options.backlog:,} deferred tasks"
        limit = MAX_IDLE_RATIO if name == OURS else None
        targets.append(ratio(what, rounds, f"{name}, deferred", name, "cpu_s_an_hour", limit))
    return rounds, targets


def measure_beside(options: Namespace, kind: str, function: str, **keywords: int) -> Measured:
    """Measure the tasks that are due beside others, which ``function`` of the caller adds."""
    counts = {f"{n:,} {kind}": n for n in (options.backlog, options.backlog * LONG_FACTOR)}
    size = options.tasks
    with running({name: Site(OURS) for name in (OURS, *counts)}) as sites:
        for name, count in counts.items():
            sites[name].set_aside(function, count, **keywords)
        cases = {name: partial(turns.drain, site, size, size) for name, site in sites.items()}
        rounds = alternate(cases, options.rounds)
    few, many = counts
    return rounds, [
        ratio(f"CPU time of a task beside {ours}", rounds, ours, theirs, "cpu_us", limit)
        for ours, theirs, limit in ((few, OURS, None), (many, OURS, None), (many, few, MAX_GROWTH))
    ]


def measure_spread(options: Namespace) -> Measured:
    size, targets = options.tasks, []
    rounds: Rounds = {}
    with Site(OURS).running() as site:
        for backlog in (size, options.backlog):
            one, many = f"{backlog:,} of one task", f"{backlog:,} of {SPREAD_TASK_COUNT} tasks"
            turn = partial(turns.drain, site, size, backlog)
            rounds |= alternate(
                {one: turn, many: partial(turn, task_count=SPREAD_TASK_COUNT)}, options.rounds
            )
            what = f"CPU time of a task among {many}"
            targets.append(ratio(what, rounds, many, one, "cpu_us", None))
    return rounds, targets


PARTS: Parts = {
    "long": measure_long,
    "redis": measure_redis,
    "slow": partial(measure_flood, is_slow=True),
    "idle": measure_idle,
    "deferred": partial(measure_beside, kind="deferred", function="add_deferred"),
    "urgent": partial(measure_beside, kind="urgent", function="add_deferred", priority=50),
    "paused": partial(measure_beside, kind="paused", function="add_paused"),
    "spread": measure_spread,
}


def _peers(options: Namespace) -> list[str]:
    return [name for name in PEERS[: options.peers] if BACKENDS[name].path]


if __name__ == "__main__":
    main()
