"""Benchmark the backend for Django's tasks, beside django-ox and django-tasks-db.

    python -m benchmarks.task_backends [--quick] [--rounds 4] [--peers 0] [part …]

    enqueue    statements and CPU time of enqueue(), in turns of --calls
    drain      the rate at which a backlog of --tasks is worked off
    long       the same with ten times the backlog
    limited    the same with max_active 1, 4 or five keys, beside one django-tasks-db worker
    start      the time from enqueue() to the task's first line on idle workers, --starts times
    flood      the worst delay of a one-second schedule beside --backlog short tasks
    slow       the same beside --slow tasks of three seconds
    idle       the CPU time of idle workers with --backlog deferred tasks, and with none
    deferred   the CPU time of a task beside --backlog deferred tasks, and ten times as many
    urgent     the same if the deferred tasks have the higher priority
    paused     the same beside the calls of a paused task
    spread     the CPU time of a task if the backlog is spread over 30 different tasks

Prints one JSON line, and each part's figures to stderr. Each case keeps two worker processes and
its own PostgreSQL running, and the cases take turns. A margin is two standard errors. --peers 0
leaves out the peers. Exits with status 1 if distcron loses or doubles a task.
"""

import contextlib
import random
import statistics
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from benchmarks.figures import Target, machine, paired_ratio, target, verdict
from benchmarks.queued import turns
from benchmarks.queued.backends import OURS, PEERS, WORKERS
from benchmarks.queued.sites import Site
from benchmarks.queued.turns import Figures
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions
from benchmarks.verdicts import summary_lines

MAX_ENQUEUE_RATIO = 1
MIN_RATE_RATIO = 1.5
MIN_LONG_RATIO = 0.8
# The caller's keywords for each kind of limit, with the lowest rate against one worker of a peer.
LIMITS: Mapping[str, tuple[dict[str, Any], float]] = {
    "max_active 1": ({"name": "one_at_a_time"}, 0.9),
    "max_active 4": ({"name": "four_at_a_time"}, 2),
    "five keys": ({"name": "one_per_key", "keys": 5}, 2),
}
MAX_START_RATIO = 0.2
MAX_DELAY_SECONDS = 1
MAX_IDLE_RATIO = 1.25
# The CPU time of a task with ten times as many that wait. It equals the limit for a long backlog.
MAX_GROWTH = 1 / MIN_LONG_RATIO
LONG_FACTOR = 10
SPREAD_TASK_COUNT = 30
FLOOD_ROUNDS = 2
WITH_REDIS = "distcron, Redis"

SIZES = {"rounds": 4, "peers": 1, "calls": 500, "tasks": 2_000, "backlog": 20_000, "slow": 100}
SIZES |= {"starts": 15, "seconds": 6}
QUICK = {"rounds": 2, "calls": 200, "backlog": 2_000, "starts": 3, "seconds": 3}

# Each round's figures, by case.
type Rounds = dict[str, list[Figures]]
type Measured = tuple[Rounds, list[Target]]


def main() -> None:
    options = read_options(__doc__, SIZES, QUICK, list(PARTS))
    if min(options.rounds, options.starts) < 2:
        raise SystemExit("A margin needs --rounds and --starts of at least 2.")
    environment = machine(*_peers(options), **server_versions())
    parts, targets = {}, []
    for name in options.targets:
        progress(f"{name}: starting")
        started = time.monotonic()
        rounds, own = PARTS[name](options)
        parts[name] = {case: _means(figures) for case, figures in rounds.items()}
        show(f"{name}, {time.monotonic() - started:.0f} s", parts[name])
        print(*summary_lines({"benchmark": name, **verdict(own)}), "", sep="\n", file=sys.stderr)
        targets += own
    report("task_backends", options, environment, {"parts": parts}, targets)


def measure_enqueue(options: Namespace) -> Measured:
    with _running(_systems(options, counts_statements=True)) as sites:
        cases = {name: partial(turns.enqueue, site, options.calls) for name, site in sites.items()}
        rounds = _alternate(cases, options.rounds * 2)
    targets = [target("statements for one enqueue()", _column(rounds, OURS, "statements"), 1)]
    for peer in _peers(options):
        what = "CPU time of enqueue()"
        targets.append(_ratio(what, rounds, OURS, peer, "cpu_us", MAX_ENQUEUE_RATIO))
    return rounds, targets


def measure_drain(options: Namespace) -> Measured:
    size = options.tasks
    with _running(_systems(options)) as sites:
        cases = {name: partial(turns.drain, site, size, size) for name, site in sites.items()}
        rounds = _alternate(cases, options.rounds)
    targets = [_ratio("drain rate with Redis", rounds, WITH_REDIS, OURS, "per_second", None)]
    for peer in _peers(options):
        targets.append(_ratio("drain rate", rounds, OURS, peer, "per_second", MIN_RATE_RATIO))
    return rounds, targets


def measure_long(options: Namespace) -> Measured:
    size, long = options.tasks, options.tasks * LONG_FACTOR
    with _running({name: Site(name) for name in (OURS, *_peers(options))}) as sites:
        cases = {OURS: partial(turns.drain, sites[OURS], size, size)}
        for name, site in sites.items():
            cases[f"{name}, long"] = partial(turns.drain, site, size, long)
        rounds = _alternate(cases, options.rounds)
    what, ours = f"drain rate with a backlog of {long:,}", f"{OURS}, long"
    targets = [_ratio(what, rounds, ours, OURS, "per_second", MIN_LONG_RATIO)]
    for peer in _peers(options):
        targets.append(_ratio(what, rounds, ours, f"{peer}, long", "per_second", None))
    return rounds, targets


def measure_limited(options: Namespace) -> Measured:
    size, peer = options.tasks, "django-tasks-db"
    ours = {OURS: Site(OURS), WITH_REDIS: Site(OURS, has_redis=True)}
    serial = {peer: Site(peer, has_one_worker=True)} if options.peers else {}
    with _running(ours | serial):
        cases = {name: partial(turns.drain, site, size, size) for name, site in serial.items()}
        for name, site in ours.items():
            for kind, (keywords, _least) in LIMITS.items():
                turn = partial(turns.drain, site, size, size, "add_limited", **keywords)
                cases[f"{name}, {kind}"] = turn
        rounds = _alternate(cases, options.rounds)
    return rounds, [
        _ratio(
            f"drain rate of {name} with {kind}",
            rounds,
            f"{name}, {kind}",
            peer,
            "per_second",
            least,
        )
        for name in (ours if serial else ())
        for kind, (_keywords, least) in LIMITS.items()
    ]


def measure_start(options: Namespace) -> Measured:
    with _running(_systems(options)) as sites:
        for number in range(1, options.starts + 1):
            progress(f"start: round {number} of {options.starts}")
            # The peers poll once a second, so a call must come at a random point of that second.
            time.sleep(random.random())
            for site in sites.values():
                time.sleep(0.15)
                site.call("enqueue_timed")
            for site in sites.values():
                site.wait(partial(_has_started, site, number))
        rounds = {
            name: [{"start_ms": seconds * 1000} for seconds in site.start_delays()]
            for name, site in sites.items()
        }
    targets = []
    for ours, way in ((OURS, "on the same host"), (WITH_REDIS, "through Redis")):
        what = f"time to the start {way}"
        targets.append(target(f"median {what}", _column(rounds, ours, "start_ms"), unit="ms"))
        for peer in _peers(options):
            targets.append(_ratio(what, rounds, ours, peer, "start_ms", MAX_START_RATIO))
    return rounds, targets


def measure_flood(options: Namespace, *, is_slow: bool) -> Measured:
    count = options.slow if is_slow else options.backlog
    turn = partial(turns.flood, count=count, seconds=options.seconds, is_slow=is_slow)
    # django-tasks-db has no schedules.
    names = [OURS, "django-ox"] if options.peers else [OURS]
    with _running({name: Site(name, has_schedule=True) for name in names}) as sites:
        cases = {name: partial(turn, site) for name, site in sites.items()}
        rounds = _alternate(cases, FLOOD_ROUNDS)
    targets = []
    for name in names:
        what = f"worst delay of {name}'s schedule beside {count:,} {'slow' if is_slow else 'short'}"
        worst = max(_column(rounds, name, "worst_delay_s"))
        limit = MAX_DELAY_SECONDS if name == OURS else None
        targets.append(Target(what=f"{what} tasks", value=worst, limit=limit, unit="s"))
    return rounds, targets


def measure_idle(options: Namespace) -> Measured:
    names = (OURS, *_peers(options))
    cases = {f"{name}{suffix}": Site(name) for name in names for suffix in ("", ", deferred")}
    with _running(cases) as sites:
        for name in names:
            sites[f"{name}, deferred"].set_aside("add_deferred", options.backlog)
        periods = [turns.idle(sites, options.seconds) for _ in range(options.rounds)]
    rounds = {case: [period[case] for period in periods] for case in cases}
    targets = []
    for name in names:
        what = f"idle CPU time with {options.backlog:,} deferred tasks"
        limit = MAX_IDLE_RATIO if name == OURS else None
        targets.append(_ratio(what, rounds, f"{name}, deferred", name, "cpu_s_an_hour", limit))
    return rounds, targets


def measure_beside(options: Namespace, kind: str, function: str, **keywords: int) -> Measured:
    """Measure the tasks that are due beside others, which ``function`` of the caller adds."""
    counts = {f"{n:,} {kind}": n for n in (options.backlog, options.backlog * LONG_FACTOR)}
    size = options.tasks
    with _running({name: Site(OURS) for name in (OURS, *counts)}) as sites:
        for name, count in counts.items():
            sites[name].set_aside(function, count, **keywords)
        cases = {name: partial(turns.drain, site, size, size) for name, site in sites.items()}
        rounds = _alternate(cases, options.rounds)
    few, many = counts
    return rounds, [
        _ratio(f"CPU time of a task beside {ours}", rounds, ours, theirs, "cpu_us", limit)
        for ours, theirs, limit in ((few, OURS, None), (many, OURS, None), (many, few, MAX_GROWTH))
    ]


def measure_spread(options: Namespace) -> Measured:
    size, targets = options.tasks, []
    rounds: Rounds = {}
    with Site(OURS).running() as site:
        for backlog in (size, size * LONG_FACTOR):
            one, many = f"{backlog:,} of one task", f"{backlog:,} of {SPREAD_TASK_COUNT} tasks"
            turn = partial(turns.drain, site, size, backlog)
            rounds |= _alternate(
                {one: turn, many: partial(turn, task_count=SPREAD_TASK_COUNT)}, options.rounds
            )
            what = f"CPU time of a task among {many}"
            targets.append(_ratio(what, rounds, many, one, "cpu_us", None))
    return rounds, targets


PARTS: Mapping[str, Callable[[Namespace], Measured]] = {
    "enqueue": measure_enqueue,
    "drain": measure_drain,
    "long": measure_long,
    "limited": measure_limited,
    "start": measure_start,
    "flood": partial(measure_flood, is_slow=False),
    "slow": partial(measure_flood, is_slow=True),
    "idle": measure_idle,
    "deferred": partial(measure_beside, kind="deferred", function="add_deferred"),
    "urgent": partial(measure_beside, kind="urgent", function="add_deferred", priority=50),
    "paused": partial(measure_beside, kind="paused", function="add_paused"),
    "spread": measure_spread,
}


def _peers(options: Namespace) -> Sequence[str]:
    return PEERS if options.peers else ()


def _systems(options: Namespace, **keywords: bool) -> dict[str, Site]:
    ours = {OURS: Site(OURS, **keywords), WITH_REDIS: Site(OURS, has_redis=True, **keywords)}
    return ours | {name: Site(name, **keywords) for name in _peers(options)}


@contextlib.contextmanager
def _running(sites: Mapping[str, Site]) -> Iterator[Mapping[str, Site]]:
    with contextlib.ExitStack() as stack:
        with ThreadPoolExecutor(WORKERS) as pool:
            list(pool.map(stack.enter_context, [site.running() for site in sites.values()]))
        yield sites


def _alternate(cases: Mapping[str, Callable[[], Figures]], count: int) -> Rounds:
    """Give each case ``count`` turns. Every other round is in reverse, which cancels a drift."""
    rounds: Rounds = {name: [] for name in cases}
    for number in range(1, count + 1):
        for name in list(cases)[:: 1 if number % 2 else -1]:
            progress(f"Round {number} of {count}: {name}")
            rounds[name].append(cases[name]())
    return rounds


def _has_started(site: Site, count: int) -> bool:
    return len(site.start_delays()) >= count


def _column(rounds: Rounds, case: str, key: str) -> list[float]:
    return [figures[key] for figures in rounds[case]]


def _means(rounds: Sequence[Figures]) -> dict[str, Any]:
    return {key: round(statistics.mean(each[key] for each in rounds), 3) for key in rounds[0]}


def _ratio(
    what: str, rounds: Rounds, ours: str, theirs: str, key: str, limit: float | None
) -> Target:
    own = _column(rounds, ours, key)
    ratio, margin = paired_ratio(own, _column(rounds, theirs, key))
    units = {"per_second": "/s", "cpu_us": "µs", "start_ms": "ms", "cpu_s_an_hour": "s an hour"}
    return Target(
        what=what,
        value=ratio,
        margin=margin,
        limit=limit,
        at_least=key == "per_second",
        unit=units[key],
        peer=theirs,
        ours=statistics.mean(own),
    )


if __name__ == "__main__":
    main()
