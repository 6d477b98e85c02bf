"""Run nodes against a backlog of due schedules, and check every schedule afterwards."""

import dataclasses
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from benchmarks.counting import schedule_counts
from benchmarks.nodes import Nodes, memory_mb
from benchmarks.sampling import POLL_SECONDS, START_SECONDS, sample, warm_up
from benchmarks.servers import until

_RUN_STATES = """
SELECT s.id, s.next_run_at <= now(), array_remove(array_agg(r.state), NULL)
FROM distcron_schedule s LEFT JOIN distcron_run r ON r.schedule_id = s.id GROUP BY s.id
"""
_DISK = {
    "disk_bytes": (
        "SELECT pg_database_size('distcron') - pg_total_relation_size('distcron_schedule')"
    ),
    "wal_bytes": "SELECT pg_current_wal_lsn() - '0/0'",
}


@dataclasses.dataclass(frozen=True, slots=True)
class Backlog:
    """``size`` schedules with the same fields, each due once."""

    name: str
    size: int
    fields: Mapping[str, Any]


class Backlogs:
    """Loads backlogs into the nodes' PostgreSQL database. Each is built once and then copied."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        self._built: set[str] = set()
        self.nodes.postgres.copy_database("distcron", "migrated")

    def load(self, backlog: Backlog) -> None:
        """Replace the database's contents with the backlog. The nodes must be stopped."""
        if backlog.name in self._built:
            self.nodes.postgres.copy_database(backlog.name, "distcron")
        else:
            self.nodes.postgres.copy_database("migrated", "distcron")
            self.nodes.call("seeding.add_due_schedule", backlog.name, dict(backlog.fields))
            self.nodes.copy_schedule(backlog.name, backlog.size)
            self.nodes.postgres.copy_database("distcron", backlog.name)
            self._built.add(backlog.name)
        self.nodes.flush_redis()
        last_id = self.nodes.postgres.value("SELECT max(id) FROM distcron_schedule")
        schedule_counts(self.nodes.trace).write_bytes(bytes(last_id + 1))

    def measure(self, backlog: Backlog, seconds: float) -> dict[str, float]:
        """Return the runs per second, the resources used, and the lost and doubled runs."""
        self.load(backlog)
        disk_before = self._disk_bytes()
        self.nodes.start()
        warm_up(self.executed, backlog.size)
        cpu_before = self.nodes.cpu_seconds()
        runs, elapsed = sample(self.succeeded, backlog.size, seconds, progress=self.executed)
        cpu = self.nodes.cpu_seconds()
        connections = self.nodes.postgres.value(
            "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'node-%'"
        )
        self.nodes.drain()
        disk, counts = self._disk_bytes(), self.verify()
        return {
            "per_second": runs / elapsed,
            **{f"{name}_us": (cpu[name] - cpu_before[name]) / runs * 1e6 for name in cpu},
            "connections": connections,
            **{name: (disk[name] - disk_before[name]) / counts["runs"] for name in disk},
            **counts,
        }

    def measure_memory(self, backlog: Backlog) -> dict[str, float]:
        """Return the memory of one node and its workers when it runs as many jobs as it can."""
        self.load(backlog)
        self.nodes.start(1)
        until(
            lambda: self.executed() == backlog.size or self.succeeded(),
            START_SECONDS,
            "the jobs to start",
            pause_seconds=POLL_SECONDS,
        )
        started, memory = self.executed(), memory_mb(self.nodes.pid("node-1"))
        at_once = started - self.succeeded()
        self.nodes.drain()
        return {"at_once": at_once, **memory, **self.verify()}

    def executed(self) -> int:
        """Return the number of schedules whose job has been called."""
        counts = schedule_counts(self.nodes.trace).read_bytes()
        return len(counts) - counts.count(0)

    def verify(self) -> dict[str, int]:
        """Count the successful, lost and doubled runs after the nodes have stopped."""
        with self.nodes.postgres.connect() as connection:
            schedules = connection.execute(_RUN_STATES).fetchall()
        return count_errors(schedules, schedule_counts(self.nodes.trace).read_bytes())

    def succeeded(self) -> int:
        """Return the number of runs whose success is stored."""
        query = "SELECT count(*) FROM distcron_run WHERE state = 'succeeded'"
        return int(self.nodes.postgres.value(query))

    def _disk_bytes(self) -> dict[str, int]:
        return {name: int(self.nodes.postgres.value(query)) for name, query in _DISK.items()}


def count_errors(
    schedules: Iterable[tuple[int, bool, Sequence[str]]], executions: bytes
) -> dict[str, int]:
    """Compare each schedule's id, whether it is due and its runs' states with its executions.

    A schedule must have been executed once and succeeded, or still be waiting: due, or with a run
    that a draining node handed back. It is doubled if it ran twice or would run again.
    """
    counts = {"runs": 0, "lost": 0, "doubled": 0}
    for schedule_id, is_due, states in schedules:
        executed = executions[schedule_id]
        waiting = bool(is_due) + states.count("queued")
        if executed + waiting > 1 or len(states) > 1:
            counts["doubled"] += 1
        elif executed and "succeeded" in states:
            counts["runs"] += 1
        elif not waiting:
            counts["lost"] += 1
    return counts
