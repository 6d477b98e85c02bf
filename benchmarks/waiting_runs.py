"""Benchmark many waiting runs of one schedule, beside django-tasks-db and django-ox.

    python -m benchmarks.waiting_runs [--quick] [--rounds 3] [--runs 1000] [case …]

Prints one JSON line. Each system gets 1,000 calls of the query job, and then starts two worker
processes, on PostgreSQL without Redis. The time of a call is the median of the last 200. The rate
runs from the first claim until PostgreSQL commits the 1,000th outcome, or the 300th if the schedule
has a limit. The cases with ``-long`` have ten times the backlog, and measure as many runs. Exits
with status 1 if distcron loses or doubles a run.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from benchmarks.counting import executions
from benchmarks.figures import Target, machine, ratio_target, summary, zero_targets
from benchmarks.nodes import TIMEOUT_SECONDS, Nodes
from benchmarks.peers.queues import WORKERS, Figures
from benchmarks.peers.running import Peer
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions, until

MIN_RATE_RATIO = 2
MAX_CALL_RATIO = 4
MAX_GROWTH = 1.5
LONG_FACTOR = 10
# The share of the runs that is measured if they wait for each other.
LIMITED_SHARE = 0.3
ERRORS = ("lost", "doubled")

POLICIES: Mapping[str, Mapping[str, Any]] = {
    "allow": {"overlap": "allow"},
    "max-active": {"overlap": "allow", "max_active": 4},
    "default": {},
}
_RATE = """
SELECT count(*) / extract(epoch FROM max(ended_at) - min(began_at)) FROM (
  SELECT {began} AS began_at, pg_xact_commit_timestamp(xmin) AS ended_at FROM {table}
  WHERE {succeeded} ORDER BY ended_at LIMIT {count}
) first
"""


@dataclasses.dataclass(frozen=True, slots=True)
class Outcomes:
    """Where a system stores its runs."""

    table: str
    began: str = "started_at"
    succeeded: str = "status = 'SUCCESSFUL'"


@dataclasses.dataclass(frozen=True, slots=True)
class TaskBackend:
    path: str
    worker: tuple[str, ...]
    outcomes: Outcomes


RUNS = Outcomes("distcron_run", "claimed_at", "state = 'succeeded'")
PEERS = {
    "django-tasks-db": TaskBackend(
        "django_tasks_db.DatabaseBackend",
        ("db_worker", "--no-startup-delay", "--no-reload"),
        Outcomes("django_tasks_database_dbtaskresult"),
    ),
    "django-ox": TaskBackend(
        "django_ox.backend.OxBackend",
        ("ox_worker", "--concurrency", "4"),
        Outcomes("django_ox_oxtask"),
    ),
}
CASES = (*PEERS, *(f"{policy}{suffix}" for policy in POLICIES for suffix in ("", "-long")))

# Each round's figures, by case.
type Rounds = Mapping[str, Sequence[Figures]]


def main() -> None:
    options = read_options(__doc__, {"rounds": 3, "runs": 1_000}, {"rounds": 1}, CASES)
    environment = machine(*(name for name in PEERS if name in options.targets), **server_versions())
    rounds: dict[str, list[Figures]] = {case: [] for case in options.targets}
    with Nodes(1, "--processes", str(WORKERS), "--threads", "8") as nodes:
        nodes.overrides = {"REDIS_URL": ""}
        nodes.postgres.copy_database("distcron", "empty")
        for number in range(1, options.rounds + 1):
            for case, measured in rounds.items():
                progress(f"Round {number} of {options.rounds}: {case}")
                nodes.postgres.copy_database("empty", "distcron")
                measure = measure_peer if case in PEERS else measure_distcron
                measured.append(measure(nodes, case, options.runs))
            show(f"Round {number}", {case: each[-1] for case, each in rounds.items()})
    every = [figures for each in rounds.values() for figures in each]
    errors = {name: int(sum(figures.get(name, 0) for figures in every)) for name in ERRORS}
    results = {"systems": {case: combine(each) for case, each in rounds.items()}, **errors}
    targets = [*compare(rounds), *zero_targets(**errors)]
    report("waiting_runs", options, environment, results, targets)
    if any(errors.values()):
        raise SystemExit(f"distcron did not execute each run once: {errors}.")


def measure_distcron(nodes: Nodes, case: str, runs: int) -> Figures:
    policy = case.removesuffix("-long")
    backlog = runs if case == policy else LONG_FACTOR * runs
    measured = runs if policy == "allow" else round(LIMITED_SHARE * runs)
    call_ms = nodes.call("run_requests.request_runs", dict(POLICIES[policy]), backlog)
    _analyze(nodes, RUNS)
    executed = executions(nodes.trace)
    nodes.start()
    rate = _rate(nodes, RUNS, measured)
    nodes.drain()
    executed = executions(nodes.trace) - executed
    succeeded = nodes.postgres.value(f"SELECT count(*) FROM distcron_run WHERE {RUNS.succeeded}")
    waiting = nodes.postgres.value("SELECT count(*) FROM distcron_run WHERE state = 'queued'")
    return {
        "call_ms": call_ms,
        "per_second": rate,
        "lost": backlog - waiting - min(succeeded, executed),
        "doubled": max(0, executed - succeeded),
    }


def measure_peer(nodes: Nodes, name: str, runs: int) -> Figures:
    backend = PEERS[name]
    peer = Peer(
        DJANGO_SETTINGS_MODULE="benchmarks.peers.task_settings",
        DATABASE_URL=nodes.postgres.url,
        REDIS_URL="",
        DISTCRON_BENCH_TASK_BACKEND=backend.path,
        DISTCRON_BENCH_TRACE=str(nodes.trace),
    )
    peer.migrate()
    call_ms = peer.call("task_requests", "enqueue", runs)
    _analyze(nodes, backend.outcomes)
    with peer.running(*[["-m", "django", *backend.worker]] * WORKERS):
        rate = _rate(nodes, backend.outcomes, runs, peer)
    return {"call_ms": call_ms, "per_second": rate}


def _analyze(nodes: Nodes, outcomes: Outcomes) -> None:
    with nodes.postgres.connect() as connection:
        connection.execute(f"ANALYZE {outcomes.table}")


def _rate(nodes: Nodes, outcomes: Outcomes, count: int, peer: Peer | None = None) -> float:
    """Wait for ``count`` outcomes, and return their rate."""
    query = f"SELECT count(*) FROM {outcomes.table} WHERE {outcomes.succeeded}"
    with nodes.postgres.connect() as connection:

        def has_finished() -> bool:
            if peer:
                peer.check()
            return bool(connection.execute(query).fetchall()[0][0] >= count)

        # Slow polling is enough, because timings come from the rows.
        until(has_finished, TIMEOUT_SECONDS, "the runs", pause_seconds=0.5)
    return float(nodes.postgres.value(_RATE.format(**dataclasses.asdict(outcomes), count=count)))


def compare(rounds: Rounds) -> list[Target]:
    """Compare distcron with each round's faster peer, and each long backlog with the short one."""

    def column(case: str, key: str) -> list[float]:
        return [figures[key] for figures in rounds[case]]

    targets = []
    if rounds.keys() >= {"allow", *PEERS}:
        rates = list(map(max, *(column(name, "per_second") for name in PEERS), strict=False))
        calls = list(map(min, *(column(name, "call_ms") for name in PEERS), strict=False))
        peer, ours = "the faster peer", column("allow", "per_second")
        targets += [
            ratio_target(peer, "runs", ours, rates, MIN_RATE_RATIO, unit="/s", at_least=True),
            ratio_target(
                peer, "one call", column("allow", "call_ms"), calls, MAX_CALL_RATIO, unit="ms"
            ),
        ]
    for policy in POLICIES:
        long = f"{policy}-long"
        if rounds.keys() >= {policy, long}:
            run_ms = [[1000 / rate for rate in column(c, "per_second")] for c in (long, policy)]
            call_ms = [column(case, "call_ms") for case in (long, policy)]
            for what, (ours, short) in (("one run", run_ms), ("one call", call_ms)):
                label = f"{what} with ten times the backlog, {policy}"
                targets.append(
                    ratio_target("the short backlog", label, ours, short, MAX_GROWTH, unit="ms")
                )
    return targets


def combine(rounds: Sequence[Figures]) -> Figures:
    return {
        key: round(summary([figures[key] for figures in rounds]).median, 3)
        for key in ("call_ms", "per_second")
    }


if __name__ == "__main__":
    main()
