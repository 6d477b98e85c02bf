"""Benchmark the throughput of schedule options, relative to plain schedules.

    python -m benchmarks.schedule_options [--quick] [--rounds 2] [--runs 20000] [case …]

Prints one JSON line. In each case, 20,000 runs of an empty job become due together on two nodes
with default settings, PostgreSQL and Redis. The rate counts the attempts that end from the
scheduled time until all runs have succeeded, or for 15 s. Each round runs the plain case and then
the others, and ratios are computed per round. Every schedule is checked for lost and doubled runs.
"""

import dataclasses
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from benchmarks.counting import schedule_counts
from benchmarks.figures import Target, machine, ratio_target, ratios, summary, zero_targets
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

MIN_RATIO = 0.4
BACKFILL_DAYS = 20
# Time for the statements that set the scheduled time.
LEAD = timedelta(seconds=2)
POLL_SECONDS = 0.1
ERRORS = ("lost", "doubled")

type Figures = dict[str, float]


@dataclasses.dataclass(frozen=True, slots=True)
class Case:
    """Schedules with the same ``fields``, each with ``runs`` runs of ``attempts`` attempts.

    ``seed`` is a function of ``option_seeding`` and its arguments. ``sql`` edits the schedules.
    """

    label: str
    fields: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    seed: tuple[Any, ...] = ()
    sql: str = ""
    runs: int = 1
    attempts: int = 1


CASES: Mapping[str, Case] = {
    "plain": Case("plain schedules"),
    "retry": Case(
        "one retry within 1 s",
        {"job": "benchmarks.fail_once", "max_attempts": 2, "backoff_delays": "1"},
        attempts=2,
    ),
    "chain": Case("half chained to the other half", seed=("add_chains",)),
    "concurrency-key": Case(
        "a concurrency key for each schedule",
        sql="UPDATE distcron_schedule SET concurrency_key = key",
    ),
    "jitter": Case("1 s of start jitter", {"spread_seconds": 1}),
    "queue-all": Case("overlap=queue_all", {"overlap": "queue_all"}),
    "auto-pause": Case("automatic pause", {"auto_pause_after": 3}),
    "progress": Case("progress reports", {"job": "benchmarks.report_progress"}),
    "critical": Case("critical lock level", {"lock_level": "critical"}),
    "manual": Case("manual runs", seed=("add_manual_runs",)),
    "backfill": Case(
        f"backfills of {BACKFILL_DAYS} runs",
        seed=("add_backfills", BACKFILL_DAYS),
        runs=BACKFILL_DAYS,
    ),
}

_POSTPONE = "UPDATE distcron_schedule SET next_run_at = next_run_at + interval '1 day'"
# Not by a later due time, which a node would take for a step of the clock and undo.
_HOLD_BACK = """
CREATE TABLE held_backfill AS TABLE distcron_backfill;
CREATE TABLE held_run AS TABLE distcron_run;
TRUNCATE distcron_backfill, distcron_run CASCADE
"""
_MAKE_DUE = (
    # The timetable starts only the schedules that have neither a queued run nor a parent.
    """
    UPDATE distcron_schedule s SET next_run_at = %(at)s, interval_anchor = %(at)s
    WHERE NOT EXISTS (SELECT 1 FROM held_run WHERE schedule_id = s.id)
      AND NOT EXISTS (SELECT 1 FROM distcron_chainlink WHERE follower_id = s.id)
    """,
    "ANALYZE distcron_schedule (next_run_at)",
    "UPDATE held_run SET due_at = due_at - (SELECT min(due_at) - %(at)s FROM held_run)",
    "INSERT INTO distcron_backfill TABLE held_backfill",
    "INSERT INTO distcron_run TABLE held_run",
)
_ENDED = """
SELECT count(*), max(at) FROM (
  SELECT finished_at FROM distcron_run WHERE state = 'succeeded'
  UNION ALL SELECT ended_at FROM distcron_attempt
) AS ended(at) WHERE at <= %s
"""
# A run is still to come if it is queued, if its schedule is due, or if its parent is still to come.
_SCHEDULES = """
WITH counts AS (
  SELECT s.id, coalesce(sum(r.attempt), 0) AS attempts,
         count(*) FILTER (WHERE r.state = 'succeeded') AS succeeded,
         count(*) FILTER (WHERE r.state = 'queued') + (s.next_run_at <= now())::int AS waiting
  FROM distcron_schedule s LEFT JOIN distcron_run r ON r.schedule_id = s.id GROUP BY s.id
)
SELECT own.id, own.attempts, own.succeeded, own.waiting + coalesce(parent.waiting, 0)
FROM counts own LEFT JOIN distcron_chainlink l ON l.follower_id = own.id
LEFT JOIN counts parent ON parent.id = l.schedule_id
"""


def main() -> None:
    sizes = {"rounds": 2, "runs": 20_000, "seconds": 15}
    options = read_options(__doc__, sizes, {"rounds": 1, "runs": 2_000}, list(CASES))
    environment = machine(**server_versions())
    rounds: dict[str, list[Figures]] = {name: [] for name in ("plain", *options.targets)}
    with Nodes(2) as nodes:
        nodes.postgres.copy_database("distcron", "migrated")
        for name in rounds:
            progress(f"Creating schedules: {name}")
            build(nodes, name, options.runs)
        for number in range(1, options.rounds + 1):
            for name, figures in rounds.items():
                progress(f"Round {number} of {options.rounds}: {name}")
                figures.append(measure(nodes, name, options.seconds))
                show(f"round {number}", {name: figures[-1]})
    cases = {name: combine(figures, rounds["plain"]) for name, figures in rounds.items()}
    report("schedule_options", options, environment, {"cases": cases}, targets(rounds))


def build(nodes: Nodes, name: str, runs: int) -> None:
    """Create a database with the case's name, in which nothing is due yet."""
    case, postgres = CASES[name], nodes.postgres
    postgres.copy_database("migrated", "distcron")
    nodes.call("seeding.add_due_schedule", name, {"job": "benchmarks.count", **case.fields})
    with postgres.connect() as connection:
        connection.execute(_POSTPONE)
        nodes.copy_schedule(name, runs // case.runs)
        if case.sql:
            connection.execute(case.sql)
        if case.seed:
            nodes.call(f"option_seeding.{case.seed[0]}", *case.seed[1:])
        connection.execute(_HOLD_BACK)
        connection.execute("VACUUM distcron_schedule")
    postgres.copy_database("distcron", name)


def measure(nodes: Nodes, name: str, seconds: int) -> Figures:
    """Run one round of a case. Return its rate, its CPU time per attempt and its errors."""
    case, postgres, counts = CASES[name], nodes.postgres, schedule_counts(nodes.trace)
    postgres.copy_database(name, "distcron")
    nodes.flush_redis()
    counts.write_bytes(bytes(postgres.value("SELECT max(id) FROM distcron_schedule") + 1))
    expected = postgres.value("SELECT count(*) FROM distcron_schedule") * case.runs * case.attempts
    nodes.start()
    started_at = _make_due(nodes)
    cpu_before, deadline = nodes.cpu_seconds(), started_at + timedelta(seconds=seconds)
    while sum(counts.read_bytes()) < expected and datetime.now(UTC) < deadline:
        time.sleep(POLL_SECONDS)
    cpu, executed = nodes.cpu_seconds(), sum(counts.read_bytes())
    nodes.drain()
    with postgres.connect() as connection:
        [(ended, last_at)] = connection.execute(_ENDED, [deadline])
        schedules = connection.execute(_SCHEDULES).fetchall()
    if not ended:
        raise SystemExit(f"No attempt of the case {name!r} ended in {seconds} s.")
    elapsed = (last_at if ended >= expected else deadline) - started_at
    return {
        "per_second": ended / elapsed.total_seconds(),
        **{f"{part}_us": (cpu[part] - cpu_before[part]) / executed * 1e6 for part in cpu},
        **count_errors(schedules, counts.read_bytes(), case.runs),
    }


def _make_due(nodes: Nodes) -> datetime:
    """Make the work due in a moment, and return the time from which the nodes could start it."""
    at = (datetime.now(UTC) + LEAD + timedelta(seconds=0.5)).replace(microsecond=0)
    with nodes.postgres.connect() as connection, connection.transaction():
        for statement in _MAKE_DUE:
            connection.execute(statement, {"at": at})
    return max(at, datetime.now(UTC))


def count_errors(
    schedules: Iterable[tuple[int, int, int, int]], executions: bytes, runs: int
) -> dict[str, int]:
    """Compare each schedule's id, attempts, successes and waiting runs with its executions.

    Each stored attempt must have been executed once, and each of a schedule's ``runs`` must have
    succeeded or still be waiting.
    """
    counts = {"runs": 0, "lost": 0, "doubled": 0}
    for schedule_id, attempts, succeeded, waiting in schedules:
        surpluses = (executions[schedule_id] - attempts, succeeded + waiting - runs)
        counts["runs"] += succeeded
        counts["lost"] -= min(0, *surpluses)
        counts["doubled"] += max(0, *surpluses)
    return counts


def combine(rounds: Sequence[Figures], plain: Sequence[Figures]) -> Figures:
    """Return the totals of the counts, the medians of the other figures and the median ratio."""
    columns = {name: [figures[name] for figures in rounds] for name in rounds[0]}
    combined = {
        name: sum(values) if name in ("runs", *ERRORS) else round(summary(values).median, 1)
        for name, values in columns.items()
    }
    return {**combined, "ratio": round(ratios(_rates(rounds), _rates(plain)).median, 3)}


def targets(rounds: Mapping[str, Sequence[Figures]]) -> list[Target]:
    """Compare each option with the plain case, and require that no run was lost or doubled."""
    plain = _rates(rounds["plain"])
    results = [
        ratio_target(
            CASES["plain"].label,
            CASES[name].label,
            _rates(figures),
            plain,
            MIN_RATIO,
            unit="/s",
            at_least=True,
        )
        for name, figures in rounds.items()
        if name != "plain"
    ]
    measured = [each for figures in rounds.values() for each in figures]
    errors = {name: int(sum(each[name] for each in measured)) for name in ERRORS}
    return [*results, *zero_targets(**errors)]


def _rates(rounds: Sequence[Figures]) -> list[float]:
    return [figures["per_second"] for figures in rounds]


if __name__ == "__main__":
    main()
