"""Benchmark the backend for Django's tasks, beside other task queues in the database.

    python -m benchmarks.task_backends [--quick] [--rounds 8] [--peers 4] [part …]

    drain        the rate of --tasks query or no-op tasks, from their commit to the last outcome
    enqueue      statements and CPU time of enqueue(), in turns of --calls
    start        the time from enqueue() to the task's first line on idle workers, --starts times
    launch       the time from the workers' command to the first line of a waiting task
    statements   the statements that idle workers send, in periods of --seconds
    limited      the drain rate with max_active 1, 4 or five keys, beside one django-tasks-db worker
    flood        the worst delay of a one-second schedule beside --backlog short tasks

Prints one JSON line, and each part's figures to stderr. Each case keeps its workers and its own
PostgreSQL running, and the cases take turns. A margin is two standard errors. --peers N takes the
first N of dj-queue, Procrastinate, django-ox and django-tasks-db. Exits with status 1 if distcron
loses or doubles a task.
"""

import dataclasses
import random
import time
from argparse import Namespace
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from benchmarks.figures import Target, machine, target
from benchmarks.queued import turns
from benchmarks.queued.backends import (
    BACKENDS,
    DEFAULT_NODE,
    DJ_QUEUE,
    OURS,
    OX,
    PEERS,
    PROCRASTINATE,
    TASKS_DB,
)
from benchmarks.queued.rounds import Measured, Parts, alternate, column, ratio, run_parts, running
from benchmarks.queued.sites import Site
from benchmarks.reporting import progress, read_options
from benchmarks.servers import server_versions

# The comparisons that the performance page shows, with their limits.
QUERY_RATE, MIN_QUERY_RATIO = "rate of query tasks on 16 slots", 1.5
DEFAULT_RATE, MIN_DEFAULT_RATIO = "rate of query tasks on default settings", 1.2
NOOP_RATE, MIN_NOOP_RATIO = "rate of no-op tasks on 16 slots", 2
REMOTE_START, MAX_REMOTE_RATIO = "time to the start from another host, without Redis", 3
LAUNCH, MAX_LAUNCH_RATIO = "time from the launch to the first task", 1.8
IDLE_STATEMENTS, MAX_STATEMENTS_RATIO = "statements while idle", 1
HEADLINES = (QUERY_RATE, DEFAULT_RATE, NOOP_RATE, REMOTE_START, LAUNCH, IDLE_STATEMENTS)

MAX_ENQUEUE_RATIO = 1
# The caller's keywords for each kind of limit, with the lowest rate against one worker of a peer.
LIMITS: Mapping[str, tuple[dict[str, Any], float]] = {
    "max_active 1": ({"name": "one_at_a_time"}, 0.9),
    "max_active 4": ({"name": "four_at_a_time"}, 2),
    "five keys": ({"name": "one_per_key", "keys": 5}, 2),
}
# Against the peers that only poll.
MAX_START_RATIO = 0.2
MAX_DELAY_SECONDS = 1
FLOOD_ROUNDS = 2
ON_DEFAULTS = "distcron, default settings"
WITH_REDIS = "distcron, Redis"
REMOTE = "distcron, another host"

SIZES = {"rounds": 8, "peers": len(PEERS), "tasks": 600, "calls": 200, "starts": 15}
SIZES |= {"backlog": 20_000, "seconds": 6}
QUICK = {"rounds": 2, "tasks": 100, "calls": 50, "starts": 3, "backlog": 2_000, "seconds": 3}


def main() -> None:
    options = read_options(__doc__, SIZES, QUICK, list(PARTS))
    if options.starts < 2:
        raise SystemExit("A margin needs --starts of at least 2.")
    run_parts("task_backends", PARTS, options, machine(*_peers(options), **server_versions()))


def measure_drain(options: Namespace) -> Measured:
    peers, size = _peers(options), options.tasks
    ours = {OURS: Site(OURS), ON_DEFAULTS: Site(OURS, commands=DEFAULT_NODE)}
    with running(ours | {name: Site(name) for name in peers}, resting=True) as sites:
        cases = {
            f"{name}, no-op": partial(turns.drain, sites[name], size, size, "add_noops")
            for name in (OURS, *peers[:1])
        }
        cases |= {name: partial(turns.drain, site, size, size) for name, site in sites.items()}
        rounds = alternate(cases, options.rounds)
    if not peers:
        return rounds, []
    noops = f"{OURS}, no-op", f"{DJ_QUEUE}, no-op"
    noop = ratio(NOOP_RATE, rounds, *noops, "per_second", MIN_NOOP_RATIO)
    return rounds, [
        ratio(QUERY_RATE, rounds, OURS, DJ_QUEUE, "per_second", MIN_QUERY_RATIO),
        ratio(DEFAULT_RATE, rounds, ON_DEFAULTS, DJ_QUEUE, "per_second", MIN_DEFAULT_RATIO),
        dataclasses.replace(noop, peer=DJ_QUEUE),
        *(ratio(QUERY_RATE, rounds, OURS, peer, "per_second", None) for peer in peers[1:]),
    ]


def measure_enqueue(options: Namespace) -> Measured:
    systems = _systems(options, counts_statements=True)
    systems[WITH_REDIS] = Site(OURS, has_redis=True, counts_statements=True)
    with running(systems, resting=True) as sites:
        cases = {name: partial(turns.enqueue, site, options.calls) for name, site in sites.items()}
        rounds = alternate(cases, options.rounds)
    targets = [target("statements for one enqueue()", column(rounds, OURS, "statements"), 1)]
    for peer in _peers(options):
        what = "CPU time of enqueue()"
        targets.append(ratio(what, rounds, OURS, peer, "cpu_us", MAX_ENQUEUE_RATIO))
    return rounds, targets


def measure_start(options: Namespace) -> Measured:
    remote = {
        WITH_REDIS: Site(OURS, has_redis=True, is_remote=True),
        REMOTE: Site(OURS, is_remote=True),
    }
    with running(remote | _systems(options)) as sites:
        for number in range(1, options.starts + 1):
            progress(f"start: round {number} of {options.starts}")
            # Some systems poll once a second, so a call must come at a random point of that second.
            time.sleep(random.random())
            for site in sites.values():
                time.sleep(0.15)
                site.call("enqueue_timed")
            for site in sites.values():
                site.wait_for_starts(number)
        rounds = {
            name: [{"start_ms": seconds * 1000} for seconds in site.start_delays()]
            for name, site in sites.items()
        }
    targets = []
    for peer in _peers(options):
        limit = MAX_START_RATIO if BACKENDS[peer].poll_seconds else None
        for ours, way in ((OURS, "on the same host"), (WITH_REDIS, "through Redis")):
            targets.append(ratio(f"time to the start {way}", rounds, ours, peer, "start_ms", limit))
        if peer == PROCRASTINATE:
            targets.append(ratio(REMOTE_START, rounds, REMOTE, peer, "start_ms", MAX_REMOTE_RATIO))
    return rounds, targets


def measure_launch(options: Namespace) -> Measured:
    with running(_systems(options), resting=True) as sites:
        cases = {name: partial(turns.launch, site) for name, site in sites.items()}
        rounds = alternate(cases, _half(options))
    if not options.peers:
        return rounds, []
    fastest = min(_peers(options), key=lambda peer: sum(column(rounds, peer, "launch_s")))
    return rounds, [ratio(LAUNCH, rounds, OURS, fastest, "launch_s", MAX_LAUNCH_RATIO)]


def measure_statements(options: Namespace) -> Measured:
    with running(_systems(options, counts_statements=True)) as sites:
        periods = [turns.idle_statements(sites, options.seconds) for _ in range(options.rounds)]
    rounds = {name: [period[name] for period in periods] for name in sites}
    if OX not in sites:
        return rounds, []
    key = "statements_a_second"
    return rounds, [ratio(IDLE_STATEMENTS, rounds, OURS, OX, key, MAX_STATEMENTS_RATIO)]


def measure_limited(options: Namespace) -> Measured:
    size, one_worker = options.tasks // 2, BACKENDS[TASKS_DB].commands[:1]
    ours = {OURS: Site(OURS), WITH_REDIS: Site(OURS, has_redis=True)}
    serial = {TASKS_DB: Site(TASKS_DB, commands=one_worker)} if TASKS_DB in _peers(options) else {}
    with running(ours | serial, resting=True):
        cases = {name: partial(turns.drain, site, size, size) for name, site in serial.items()}
        for name, site in ours.items():
            for kind, (keywords, _least) in LIMITS.items():
                turn = partial(turns.drain, site, size, size, "add_limited", **keywords)
                cases[f"{name}, {kind}"] = turn
        rounds = alternate(cases, _half(options))
    return rounds, [
        ratio(f"rate of {name} with {kind}", rounds, f"{name}, {kind}", peer, "per_second", least)
        for peer in serial
        for name in ours
        for kind, (_keywords, least) in LIMITS.items()
    ]


def measure_flood(options: Namespace, *, is_slow: bool = False) -> Measured:
    count = options.slow if is_slow else options.backlog
    turn = partial(turns.flood, count=count, seconds=options.seconds, is_slow=is_slow)
    names = [name for name in (OURS, *_peers(options)) if BACKENDS[name].ticks]
    with running({name: Site(name, has_schedule=True) for name in names}) as sites:
        cases = {name: partial(turn, site) for name, site in sites.items()}
        rounds = alternate(cases, FLOOD_ROUNDS)
    targets = []
    for name in names:
        what = f"worst delay of {name}'s schedule beside {count:,} {'slow' if is_slow else 'short'}"
        worst = max(column(rounds, name, "worst_delay_s"))
        limit = MAX_DELAY_SECONDS if name == OURS else None
        targets.append(Target(what=f"{what} tasks", value=worst, limit=limit, unit="s"))
    return rounds, targets


PARTS: Parts = {
    "drain": measure_drain,
    "enqueue": measure_enqueue,
    "start": measure_start,
    "launch": measure_launch,
    "statements": measure_statements,
    "limited": measure_limited,
    "flood": measure_flood,
}


def _peers(options: Namespace) -> Sequence[str]:
    return PEERS[: options.peers]


def _systems(options: Namespace, *, counts_statements: bool = False) -> dict[str, Site]:
    names = (OURS, *_peers(options))
    return {name: Site(name, counts_statements=counts_statements) for name in names}


def _half(options: Namespace) -> int:
    """Return the number of rounds for a part whose turns are long."""
    return max(int(options.rounds) // 2, 2)


if __name__ == "__main__":
    main()
