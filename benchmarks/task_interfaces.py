"""Benchmark the calls that a project makes around its tasks.

    python -m benchmarks.task_interfaces [--quick] [--rounds 10] [--peers 0] [part …]

    result    get_result() of a successful task, beside the peers that store results
    run_now   run_now() of a schedule with and without a concurrency limit, beside enqueue()
    list      schedulerctl list of --schedules with short histories, beside --tasks and none

Prints one JSON line, and each part's figures to stderr. A figure is the CPU time of the caller and
of PostgreSQL, without Python's start-up and while no worker runs. The cases take turns of --calls,
and a margin is two standard errors. --peers 0 leaves out the peers.
"""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from benchmarks.figures import Target, machine, paired_ratio
from benchmarks.nodes import ROOT, exact_cpu_seconds
from benchmarks.peers.running import Peer
from benchmarks.queued.backends import BACKENDS, OURS
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, server_versions

MAX_RESULT_RATIO = 2
MAX_RUN_NOW_RATIO = 5
MAX_LIST_RATIO = 1.2
RUNS_PER_SCHEDULE = 5
PEERS = [name for name, backend in BACKENDS.items() if backend.path and name != OURS]

SIZES = {"rounds": 10, "peers": 1, "calls": 200, "schedules": 300, "tasks": 200_000}
QUICK = {"rounds": 2, "calls": 50, "schedules": 30, "tasks": 2_000}

# Each round's CPU time of one call in microseconds, by case.
type Rounds = dict[str, list[float]]
type Measured = tuple[Rounds, list[Target]]


class Caller:
    """A process of a project with one backend, and a PostgreSQL that nothing else uses."""

    def __init__(self, system: str) -> None:
        self._system = system
        self._postgres = PostgresServer()

    @contextlib.contextmanager
    def running(self) -> Iterator[Caller]:
        with tempfile.TemporaryDirectory(prefix="distcron-bench-site-") as folder, self._postgres:
            environment = {
                "DJANGO_SETTINGS_MODULE": "benchmarks.queued.settings",
                "PYTHONDONTWRITEBYTECODE": "",
                "DATABASE_URL": self._postgres.url,
                "REDIS_URL": "",
                "DISTCRON_BENCH_SYSTEM": self._system,
                "DISTCRON_BENCH_SCHEDULE": "",
                "DISTCRON_BENCH_TRACE": f"{folder}/trace",
                "DISTCRON_BENCH_LOCKS": f"{folder}/locks",
            }
            self._workers = Peer(ROOT, **environment)
            self._workers.migrate()
            # Autovacuum would work during random turns.
            table = BACKENDS[self._system].table
            with self._postgres.connect() as database:
                database.execute(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
            with subprocess.Popen(
                [sys.executable, "-m", "benchmarks.queued.interfaces"],
                cwd=ROOT,
                env={**os.environ, **environment},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            ) as self._process:
                yield self

    def call(self, function: str, **keywords: object) -> Any:
        """Call a function of ``queued.interfaces`` in its process, and return the result."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps([function, keywords]), file=self._process.stdin, flush=True)
        if line := self._process.stdout.readline():
            return json.loads(line)
        raise SystemExit(f"{function}() failed for {self._system}.")

    def add_results(self, count: int) -> None:
        """Enqueue tasks, and run a worker until they have succeeded."""
        self.call("add_results", count=count)
        with self._workers.running(["-m", "django", *BACKENDS[self._system].commands[0]]):
            self._workers.until(partial(self.call, "has_results"), f"the tasks of {self._system}")

    def turn(self, function: str, count: int, **keywords: object) -> float:
        """Return the CPU time of one of ``count`` calls, in microseconds."""
        before = exact_cpu_seconds(self._postgres.pid)
        seconds: float = self.call(function, count=count, **keywords)
        return (seconds + exact_cpu_seconds(self._postgres.pid) - before) / count * 1e6


def main() -> None:
    options = read_options(__doc__, SIZES, QUICK, list(PARTS))
    if options.rounds < 2:
        raise SystemExit("A margin needs --rounds of at least 2.")
    environment = machine(*(PEERS if options.peers else ()), **server_versions())
    parts, targets = {}, []
    for name in options.targets:
        progress(f"{name}: starting")
        rounds, own = PARTS[name](options)
        parts[name] = {case: {"cpu_us": round(statistics.mean(rounds[case]))} for case in rounds}
        show(name, parts[name])
        targets += own
    report("task_interfaces", options, environment, {"parts": parts}, targets)


def measure_result(options: Namespace) -> Measured:
    peers, cases = PEERS if options.peers else (), {}
    with contextlib.ExitStack() as stack:
        for name in (OURS, *peers):
            caller = stack.enter_context(Caller(name).running())
            caller.add_results(options.calls)
            cases[name] = partial(caller.turn, "get_result", options.calls)
        rounds = _alternate(cases, options.rounds)
    return rounds, [_ratio("get_result()", rounds, OURS, peer, MAX_RESULT_RATIO) for peer in peers]


def measure_run_now(options: Namespace) -> Measured:
    keys = {"run_now()": "limit", 'run_now() with overlap="allow"': "allow"}
    with Caller(OURS).running() as caller:
        caller.call("add_schedules", count=0, runs=0)
        cases = {"enqueue()": partial(caller.turn, "enqueue", options.calls)}
        for name, key in keys.items():
            cases[name] = partial(caller.turn, "run_now", options.calls // 4, key=key)
        rounds = _alternate(cases, options.rounds)
    return rounds, [_ratio(name, rounds, name, "enqueue()", MAX_RUN_NOW_RATIO) for name in keys]


def measure_list(options: Namespace) -> Measured:
    many, none = f"{options.tasks:,} tasks", "no tasks"
    with Caller(OURS).running() as busy, Caller(OURS).running() as quiet:
        cases = {}
        for name, caller in ((many, busy), (none, quiet)):
            caller.call("add_schedules", count=options.schedules, runs=RUNS_PER_SCHEDULE)
            cases[name] = partial(caller.turn, "list_schedules", 1)
        busy.call("add_tasks", count=options.tasks)
        rounds = _alternate(cases, options.rounds)
    return rounds, [_ratio(f"schedulerctl list beside {many}", rounds, many, none, MAX_LIST_RATIO)]


PARTS: Mapping[str, Callable[[Namespace], Measured]] = {
    "result": measure_result,
    "run_now": measure_run_now,
    "list": measure_list,
}


def _alternate(cases: Mapping[str, Callable[[], float]], count: int) -> Rounds:
    """Give each case ``count`` turns after one to warm up. Every other round is in reverse."""
    rounds: Rounds = {name: [] for name in cases}
    for number in range(count + 1):
        for name in list(cases)[:: 1 if number % 2 else -1]:
            progress(f"Round {number} of {count}: {name}")
            rounds[name].append(cases[name]())
    return {name: figures[1:] for name, figures in rounds.items()}


def _ratio(what: str, rounds: Rounds, ours: str, theirs: str, limit: float) -> Target:
    ratio, margin = paired_ratio(rounds[ours], rounds[theirs])
    return Target(
        what=f"CPU time of {what}",
        value=ratio,
        margin=margin,
        limit=limit,
        unit="µs",
        peer=theirs,
        ours=statistics.mean(rounds[ours]),
    )


if __name__ == "__main__":
    main()
