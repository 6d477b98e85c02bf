"""Benchmark distcron's locks against other libraries.

    python -m benchmarks.locks [--quick] [quorum] [standard] [--rounds 9] [--samples 500]

Starts its own Redis servers. Prints one JSON line per case, and tables on stderr. The quorum
case needs redlock-py and pottery.

- quorum: an uncontended lock on 3 and 5 instances, against redlock-py, pottery and a bare
  SET NX PX to all instances. Also with one of 3 instances hung (SIGSTOP), both on an open
  connection and during the handshake of a new one.
- standard: an uncontended lock, against redis-py's Lock, django-redis's cache.lock and a bare
  SET NX PX. Also 1,000 names in one call, against pipelined and sequential SET NX PX.

Contenders alternate within a round, and ratios are computed per round, so that machine load affects
both sides. Figures are medians over the rounds; "spread" is their range as a percentage of the
median. Creating the token and the lock object is part of each measurement.
"""

import argparse
import contextlib
import dataclasses
import functools
import gc
import os
import secrets
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import django
import redis
from django.conf import settings

from benchmarks.figures import (
    Summary,
    Target,
    machine,
    percentile,
    ratio_target,
    ratios,
    summary,
    target,
)
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import RedisServer, server_versions, until

TTL_MS = 10_000
NAMES_IN_ONE_CALL = 1000
# Batches per round. Few, because the sequential variant is slow.
BATCHES = 5
# Locks per turn, and unmeasured ones before each turn: pottery's threads keep working briefly after
# it has acquired a lock.
LOCKS_PER_TURN = 20
WARM_UP = 2
# A newly started Redis does not vote until one lock TTL has passed.
READY_TIMEOUT_SECONDS = 60.0

type Rounds = dict[str, list[float]]
# (environment, results, targets)
type Measured = tuple[Mapping[str, Any], Mapping[str, Any], list[Target]]


@dataclasses.dataclass(frozen=True, slots=True)
class Contender:
    """A lock under test. ``acquire`` returns the argument for ``release``, or a falsy value."""

    name: str
    acquire: Callable[[], Any]
    release: Callable[[Any], object]


@dataclasses.dataclass(frozen=True, slots=True)
class Batch:
    """A batch strategy. ``acquire`` takes names and returns how many it acquired."""

    name: str
    acquire: Callable[[Sequence[str]], int]


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 9, "samples": 500}, {"rounds": 3, "samples": 100}, targets=list(TARGETS)
    )
    for name in options.targets:
        with contextlib.ExitStack() as stack:
            environment, results, targets = TARGETS[name](options, stack)
        report("locks", options, environment, results, targets)


# --- quorum locks -----------------------------------------------------------------


def measure_quorum(options: argparse.Namespace, stack: contextlib.ExitStack) -> Measured:
    """Measure an uncontended Redlock on 3 and 5 instances."""
    servers = [stack.enter_context(RedisServer()) for _ in range(5)]
    use_servers({f"quorum-{number}": server for number, server in enumerate(servers, 1)})
    environment = machine("redlock-py", "pottery", **server_versions())
    measured = {
        count: measure_uncontended(
            quorum_contenders(servers[:count]), options, f"{count} instances"
        )
        for count in (3, 5)
    }
    acquired = {count: p50s(results) for count, results in measured.items()}
    hung = measure_hung(servers[:3], options)
    results = {
        "one_hung_ms": figures(hung),
        "ms": {str(count): figures(each) for count, each in measured.items()},
        "ratio_to_peer": {str(count): ratios_to_peers(each) for count, each in acquired.items()},
    }
    return environment, results, quorum_targets(acquired[3], p50s(hung))


def measure_hung(servers: Sequence[RedisServer], options: argparse.Namespace) -> dict[str, Rounds]:
    """Measure a quorum whose first instance is stopped, after and before connecting to it."""
    from distcron_app.locks.redlock.backend import RedlockBackend

    aliases = [f"quorum-{number}" for number in range(1, len(servers) + 1)]
    backends = {
        name: RedlockBackend(aliases, "distcron", rejoin_ms=TTL_MS)
        for name in ("one hung", "one hung on connect")
    }
    backends["one hung"].members()
    contenders = [
        dataclasses.replace(backend_contender(backend), name=name)
        for name, backend in backends.items()
    ]
    os.kill(servers[0].pid, signal.SIGSTOP)
    try:
        return measure_uncontended(contenders, options, "1 of 3 instances hung")
    finally:
        os.kill(servers[0].pid, signal.SIGCONT)
        for backend in backends.values():
            backend.close()


def quorum_contenders(servers: Sequence[RedisServer]) -> list[Contender]:
    from pottery import Redlock as Pottery
    from redlock import Redlock

    from distcron_app.conf import get_config
    from distcron_app.locks.levels import get_level

    aliases = tuple(f"quorum-{number}" for number in range(1, len(servers) + 1))
    config = dataclasses.replace(get_config(), quorum_aliases=aliases)
    manager = Redlock([redis.Redis.from_url(server.url) for server in servers], retry_count=1)
    masters = {redis.Redis.from_url(server.url) for server in servers}

    def pottery() -> Any:
        lock = Pottery(key="pottery", masters=masters, auto_release_time=TTL_MS / 1000)
        return lock if lock.acquire(blocking=False) else None

    return [
        backend_contender(get_level("quorum", config=config).backend),
        Contender("redlock-py", lambda: manager.lock("redlock-py", TTL_MS), manager.unlock),
        Contender("pottery", pottery, lambda lock: lock.release()),
        bare_fanout(servers),
    ]


def bare_fanout(servers: Sequence[RedisServer]) -> Contender:
    """Return a SET NX PX that is sent to all instances before the first reply is read."""
    connections: list[Any] = [
        redis.Redis.from_url(server.url).connection_pool.get_connection() for server in servers
    ]

    def ask(*command: str | int) -> list[Any]:
        for connection in connections:
            connection.send_command(*command)
        return [connection.read_response() for connection in connections]

    def acquire() -> bool:
        return all(ask("SET", "bare", secrets.token_hex(16), "NX", "PX", TTL_MS))

    return Contender("SET NX PX to all", acquire, lambda _: ask("DEL", "bare"))


def quorum_targets(
    acquired: Mapping[str, Sequence[float]], hung: Mapping[str, Sequence[float]]
) -> list[Target]:
    """Evaluate the targets, given the p50 acquire latency of each round in ms."""
    ours = acquired["distcron"]
    what = "acquire over 3 instances, p50"
    return [
        target(what, ours, 1.0, unit="ms"),
        ratio_target("pottery", what, ours, acquired["pottery"], 1.0, unit="ms"),
        *(target(f"{what}, {name}", rounds, 1.0, unit="ms") for name, rounds in hung.items()),
    ]


# --- standard locks ---------------------------------------------------------------


def measure_standard(options: argparse.Namespace, stack: contextlib.ExitStack) -> Measured:
    """Measure single and batched locks on one Redis."""
    server = stack.enter_context(RedisServer())
    use_servers({"distcron": server, "default": server})
    environment = machine("django-redis", **server_versions())
    measured = measure_uncontended(standard_contenders(server), options, "one lock")
    batches = measure_batches(server, options)
    results = {
        "ms": figures(measured),
        "ratio_to_peer": ratios_to_peers(p50s(measured)),
        "names_per_second": {name: round(summary(each).median) for name, each in batches.items()},
        "names_spread": {name: spread_percent(summary(each)) for name, each in batches.items()},
        "names_ratio_to_peer": ratios_to_peers(batches),
    }
    return environment, results, standard_targets(p50s(measured), batches)


def standard_contenders(server: RedisServer) -> list[Contender]:
    from django.core.cache import caches

    from distcron_app.locks.levels import get_level

    cache: Any = caches["default"]
    client = redis.Redis.from_url(server.url)
    # Compare-and-delete, like the other contenders' release.
    delete = client.register_script(
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end"
    )

    def tried(lock: Any) -> Any:
        return lock if lock.acquire(blocking=False) else None

    def bare() -> str | None:
        token = secrets.token_hex(16)
        return token if client.set("bare", token, nx=True, px=TTL_MS) else None

    seconds = TTL_MS / 1000
    return [
        backend_contender(get_level().backend),
        Contender(
            "redis-py",
            lambda: tried(client.lock("redis-py", timeout=seconds)),
            lambda lock: lock.release(),
        ),
        Contender(
            "django-redis",
            lambda: tried(cache.lock("django-redis", timeout=seconds)),
            lambda lock: lock.release(),
        ),
        Contender("SET NX PX", bare, lambda token: delete(keys=["bare"], args=[token])),
    ]


def measure_batches(server: RedisServer, options: argparse.Namespace) -> Rounds:
    """Return each batch strategy's names per second, per round."""
    client = redis.Redis.from_url(server.url)
    strategies = batch_strategies(client)
    rates: Rounds = {strategy.name: [] for strategy in strategies}
    names = [f"schedule:{number}" for number in range(NAMES_IN_ONE_CALL)]
    for done in range(options.rounds):
        progress(f"{NAMES_IN_ONE_CALL} names, round {done + 1} of {options.rounds}")
        elapsed: Rounds = {strategy.name: [] for strategy in strategies}
        for strategy in rotated(strategies, done) * BATCHES:
            elapsed[strategy.name].append(batch_seconds(client, strategy, names))
        for name, seconds in elapsed.items():
            rates[name].append(NAMES_IN_ONE_CALL / percentile(seconds, 50))
    show("names/s", {name: {"median": summary(each).median} for name, each in rates.items()})
    return rates


def batch_strategies(client: redis.Redis) -> list[Batch]:
    """Return distcron's batch acquire and the two redis-py alternatives."""
    from distcron_app.locks.base import new_owner_tokens
    from distcron_app.locks.levels import get_level

    backend = get_level().backend

    def pipeline(names: Sequence[str]) -> int:
        with client.pipeline(transaction=False) as pipe:
            for name in names:
                pipe.set(name, secrets.token_hex(16), nx=True, px=TTL_MS)
            return sum(map(bool, pipe.execute()))

    def one_by_one(names: Sequence[str]) -> int:
        won = [client.set(name, secrets.token_hex(16), nx=True, px=TTL_MS) for name in names]
        return sum(map(bool, won))

    return [
        Batch(
            "distcron",
            lambda names: len(
                backend.acquire(dict(zip(names, new_owner_tokens(len(names)), strict=True)), TTL_MS)
            ),
        ),
        Batch("pipeline", pipeline),
        Batch("one by one", one_by_one),
    ]


def batch_seconds(client: redis.Redis, strategy: Batch, names: Sequence[str]) -> float:
    """Return the seconds needed to acquire all names in an empty Redis."""
    client.flushdb()
    started_at = time.perf_counter()
    won = strategy.acquire(names)
    elapsed = time.perf_counter() - started_at
    if won != len(names):
        raise SystemExit(f"{strategy.name} won {won} of {len(names)} free names.")
    return elapsed


def standard_targets(
    acquired: Mapping[str, Sequence[float]], batches: Mapping[str, Sequence[float]]
) -> list[Target]:
    """Evaluate the targets, given the p50 acquire latencies in ms and the names per second."""
    ours, theirs = acquired["distcron"], acquired["redis-py"]
    what = f"{NAMES_IN_ONE_CALL:,} names in one call"
    return [
        ratio_target("redis-py", "acquire, p50", ours, theirs, 1.0, unit="ms"),
        target(what, batches["distcron"], 150_000, unit="/s", at_least=True),
    ]


TARGETS = {"quorum": measure_quorum, "standard": measure_standard}


# --- measuring --------------------------------------------------------------------


def use_servers(servers: Mapping[str, RedisServer]) -> None:
    """Point cache aliases at the servers, with the example project's timeouts."""
    from django.test.utils import override_settings

    from project.service_urls import cache_settings

    caches = {alias: cache_settings(server.url)["distcron"] for alias, server in servers.items()}
    if not settings.configured:
        settings.configure(CACHES={}, DISTCRON={})
        django.setup()
    override_settings(CACHES=caches).enable()


def backend_contender(backend: Any) -> Contender:
    from distcron_app.locks.base import new_owner_token

    return Contender(
        "distcron",
        lambda: backend.acquire({"name:bench": new_owner_token()}, TTL_MS),
        lambda leases: backend.release(leases.values()),
    )


def measure_uncontended(
    contenders: Sequence[Contender], options: argparse.Namespace, what: str
) -> dict[str, Rounds]:
    """Return the p50 and p99 of acquire and release in ms of each contender, round by round."""
    results: dict[str, Rounds] = {contender.name: {} for contender in contenders}
    progress(f"{what}: waiting until all servers are trusted")
    for contender in contenders:
        until(
            functools.partial(is_ready, contender),
            READY_TIMEOUT_SECONDS,
            f"a win: {contender.name}",
        )
    for done in range(options.rounds):
        progress(f"{what}, round {done + 1} of {options.rounds}")
        for name, values in one_round(rotated(contenders, done), options.samples).items():
            for key, value in values.items():
                results[name].setdefault(key, []).append(value)
    show(what, figures(results))
    return results


def is_ready(contender: Contender) -> bool:
    """Return True once the contender's servers grant a lock."""
    from distcron_app.errors import LockUnavailable

    try:
        return try_lock(contender)
    except LockUnavailable:
        return False


def try_lock(contender: Contender) -> bool:
    """Acquire and release the lock. Return False if it was not granted."""
    held = contender.acquire()
    if held:
        contender.release(held)
    return bool(held)


def one_round(contenders: Sequence[Contender], samples: int) -> dict[str, dict[str, float]]:
    """Return each contender's acquire and release percentiles in ms.

    Contenders alternate every few locks, so that load spikes affect them all.
    """
    acquired: Rounds = {contender.name: [] for contender in contenders}
    released: Rounds = {contender.name: [] for contender in contenders}
    gc.collect()
    for begin in range(0, samples, LOCKS_PER_TURN):
        for contender in contenders:
            for _ in range(WARM_UP):
                try_lock(contender)
            for _ in range(min(LOCKS_PER_TURN, samples - begin)):
                elapsed, release_ms = timed(contender)
                acquired[contender.name].append(elapsed)
                released[contender.name].append(release_ms)
    return {
        name: {
            "acquire_p50": percentile(acquired[name], 50),
            "acquire_p99": percentile(acquired[name], 99),
            "release_p50": percentile(released[name], 50),
            "release_p99": percentile(released[name], 99),
        }
        for name in acquired
    }


def timed(contender: Contender) -> tuple[float, float]:
    """Return how long one acquire of a free lock and its release took, in ms."""
    started_at = time.perf_counter()
    held = contender.acquire()
    middle = time.perf_counter()
    if not held:
        raise SystemExit(f"{contender.name} did not win a free lock.")
    contender.release(held)
    return (middle - started_at) * 1000, (time.perf_counter() - middle) * 1000


def rotated(contenders: Sequence[Any], by: int) -> list[Any]:
    """Rotate the list, so that a different contender starts each round."""
    by %= len(contenders)
    return [*contenders[by:], *contenders[:by]]


def p50s(measured: Mapping[str, Rounds]) -> dict[str, list[float]]:
    """Return the p50 of acquire, round by round."""
    return {name: rounds["acquire_p50"] for name, rounds in measured.items()}


def ratios_to_peers(measured: Mapping[str, Sequence[float]]) -> dict[str, float]:
    """Return the ratio of distcron's figure to each peer's."""
    return {
        name: round(ratios(measured["distcron"], each).median, 3)
        for name, each in measured.items()
        if name != "distcron"
    }


# --- printing ---------------------------------------------------------------------


def figures(measured: Mapping[str, Rounds]) -> dict[str, dict[str, float]]:
    """Return the medians over the rounds in ms, and the spread of the p50 of acquire."""
    return {
        name: {
            **{key: round(summary(values).median, 4) for key, values in rounds.items()},
            "spread": spread_percent(summary(rounds["acquire_p50"])),
        }
        for name, rounds in measured.items()
    }


def spread_percent(results: Summary) -> int:
    """Return the spread in whole percent."""
    return round(results.spread_percent)


if __name__ == "__main__":
    main()
