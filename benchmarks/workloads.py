"""Benchmark throughput by kind of job, beside other libraries.

    python -m benchmarks.workloads [--quick] [--rounds 3] [--seconds 4] [case …]

Prints one JSON line for each comparison whose cases were all run. Two nodes with default settings
work through a backlog, with Redis locks, fsync on and ``CONN_MAX_AGE=0``. Each round runs every
case once, and ratios are computed per round.

Also reports the CPU time per run, which is less sensitive to machine load, and checks the same runs
for losses and duplicates.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from benchmarks.backlog import Backlog, Backlogs
from benchmarks.figures import Target, machine, ratio_target, summary, target, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.peers.queues import Figures, Queues
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.sampling import backlog_size
from benchmarks.servers import server_versions

# Each job's expected runs per second, which sizes its backlog, and its schedule fields.
JOBS: Mapping[str, tuple[int, Mapping[str, Any]]] = {
    "process": (1_000, {"job": "benchmarks.count", "isolation": "own"}),
    "timeout": (3_000, {"job": "benchmarks.query", "run_timeout_seconds": 60}),
    "transactional": (2_500, {"job": "benchmarks.query", "delivery": "transactional"}),
    "async": (8_000, {"job": "benchmarks.wait", "arguments": {"seconds": 0.2}}),
    "query": (5_000, {"job": "benchmarks.query"}),
    "noop-at-least-once": (14_000, {"job": "benchmarks.count", "delivery": "at_least_once"}),
    "noop": (14_000, {"job": "benchmarks.count"}),
}
PEERS: Mapping[str, Callable[[Queues], Figures]] = {
    "huey-noop": Queues.huey,
    "pgqueuer-500": partial(Queues.pgqueuer, batch_size=500, expected_rate=20_000),
    "pgqueuer-10": partial(Queues.pgqueuer, batch_size=10, expected_rate=7_000),
    "huey-persistent": partial(Queues.huey_query, persistent=True),
    "huey": partial(Queues.huey_query, persistent=False),
    "celery-solo": Queues.celery_solo_query,
    "celery-persistent": partial(Queues.celery_query, persistent=True),
    "celery": partial(Queues.celery_query, persistent=False),
    "procrastinate": Queues.procrastinate,
    "simple-loop": Queues.simple_loop,
}
CASES = ("async-memory", "fork", *JOBS, *PEERS)
LABELS = {
    "query": "query job",
    "transactional": "transactional query job",
    "timeout": "query job with a timeout",
    "async": "async job",
    "process": "no-op in a new process",
    "noop": "no-op",
    "noop-at-least-once": "no-op with at_least_once",
    "fork": "bare fork loop",
    "celery": "Celery, default connections",
    "celery-persistent": "Celery, persistent connections",
    "celery-solo": "Celery, persistent connections, solo pool",
    "huey": "Huey, default connections",
    "huey-persistent": "Huey, persistent connections",
    "huey-noop": "Huey",
    "pgqueuer-10": "PgQueuer, batch size 10, with enqueueing",
    "pgqueuer-500": "PgQueuer, batch size 500, with enqueueing",
    "procrastinate": "Procrastinate",
    "simple-loop": "simple loop",
}
QUERY_PEERS = ("celery", "celery-persistent", "celery-solo", "huey", "huey-persistent")
# By kind of job: a case, the case that it is compared with, and their minimum ratio, if any.
COMPARISONS: Mapping[str, Sequence[tuple[str, str, float | None]]] = {
    "query": [
        ("query", "noop", None),
        *(("query", peer, None if peer == "huey-persistent" else 1) for peer in QUERY_PEERS),
        ("timeout", "noop", None),
    ],
    "transactional": [("transactional", "noop", None)],
    "async": [("async", "noop", 0.4)],
    "process": [("process", "fork", 0.5)],
    "noop": [
        ("noop", "huey-noop", 3),
        ("noop", "pgqueuer-500", 1),
        ("noop-at-least-once", "huey-noop", None),
        *(("noop", peer, None) for peer in ("pgqueuer-10", "procrastinate", "simple-loop")),
    ],
}
# These jobs wait long enough for all of them to start before the first one ends.
CONCURRENT = Backlog("concurrent", 1_000, {"job": "benchmarks.wait", "arguments": {"seconds": 4}})
MAX_MEMORY_MB = 300
FORK_SECONDS = 2
ERRORS = ("lost", "doubled")

# Each round's figures, by case.
type Rounds = Mapping[str, Sequence[Figures]]


def main() -> None:
    options = read_options(__doc__, {"rounds": 3, "seconds": 4}, {"rounds": 1, "seconds": 2}, CASES)
    has_peers = not PEERS.keys().isdisjoint(options.targets)
    packages = ("celery", "huey", "pgqueuer", "procrastinate") if has_peers else ()
    environment = machine(*packages, **server_versions())
    rounds: dict[str, list[Figures]] = {case: [] for case in options.targets}
    with Nodes(2) as nodes:
        backlogs, queues = Backlogs(nodes), Queues(nodes.postgres, nodes.redis, options.seconds)
        for number in range(1, options.rounds + 1):
            for case, figures in rounds.items():
                progress(f"Round {number} of {options.rounds}: {case}")
                figures.append(measure(case, backlogs, queues, options.seconds))
                show(f"round {number}", {case: figures[-1]})
    for group in COMPARISONS:
        if rounds.keys() >= set(cases_of(group)):
            results = {"cases": {case: combine(rounds[case]) for case in cases_of(group)}}
            report("workloads", options, environment, results, targets(group, rounds))


def measure(case: str, backlogs: Backlogs, queues: Queues, seconds: int) -> Figures:
    """Run one round of a case."""
    if case in PEERS:
        return PEERS[case](queues)
    if case == "fork":
        return {"per_second": backlogs.nodes.call("forking.forks_per_second", FORK_SECONDS)}
    if case == "async-memory":
        return backlogs.measure_memory(CONCURRENT)
    return measure_job(case, backlogs, seconds)


def measure_job(case: str, backlogs: Backlogs, seconds: int) -> Figures:
    """Run one round of one of ``JOBS``."""
    expected_rate, fields = JOBS[case]
    return backlogs.measure(Backlog(case, backlog_size(expected_rate, seconds), fields), seconds)


def cases_of(group: str) -> list[str]:
    """Return the cases that a group of ``COMPARISONS`` needs."""
    cases = {case for comparison in COMPARISONS[group] for case in comparison[:2]}
    return sorted(cases | {"async-memory"} if group == "async" else cases)


def combine(rounds: Sequence[Figures]) -> Figures:
    """Return the totals of the counts and the medians of the other figures."""
    columns = {name: [figures[name] for figures in rounds] for name in rounds[0]}
    counts = ("runs", "sessions", *ERRORS)
    return {
        name: sum(values) if name in counts else round(summary(values).median, 1)
        for name, values in columns.items()
    }


def targets(group: str, rounds: Rounds) -> list[Target]:
    """Evaluate a group's targets, including the lost and doubled runs of all its rounds."""

    def column(case: str, name: str = "per_second") -> list[float]:
        return [figures[name] for figures in rounds[case]]

    results = [
        ratio_target(
            LABELS[other],
            LABELS[case],
            column(case),
            column(other),
            limit,
            unit="/s",
            at_least=True,
        )
        for case, other, limit in COMPARISONS[group]
    ]
    if group == "async":
        at_once, memory = column("async-memory", "at_once"), column("async-memory", "pss_mb")
        results += [
            target("async jobs at once on a node", [min(at_once)], CONCURRENT.size, at_least=True),
            target("memory (PSS) of that node", memory, MAX_MEMORY_MB, unit="MB"),
        ]
    measured = [figures for case in cases_of(group) for figures in rounds[case]]
    errors = {name: int(sum(figures.get(name, 0) for figures in measured)) for name in ERRORS}
    return [*results, *zero_targets(**errors)]


if __name__ == "__main__":
    main()
