"""Run one backend's workers and caller, with servers that nothing else uses."""

import contextlib
import dataclasses
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from benchmarks.counting import executions
from benchmarks.nodes import ROOT, exact_cpu_seconds
from benchmarks.peers.running import Peer
from benchmarks.queued.backends import BACKENDS, OURS, Commands
from benchmarks.servers import PostgresServer, RedisServer, until

_TIMEOUT_SECONDS = 120.0
# Enough tasks to start each worker and to open the connection of each thread.
_WARM_UP_TASKS = 200
# Less than the time after which distcron's idle workers exit.
_WARM_SECONDS = 25
_STATEMENTS = """
SELECT coalesce(sum(calls), 0)::int FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statem%'
"""
_OUTCOME_SECONDS = """
SELECT extract(epoch FROM stored_at - pg_xact_commit_timestamp(%(xid)s::xid))::float
FROM (SELECT pg_xact_commit_timestamp(xmin) AS stored_at FROM {table}
      WHERE {succeeded} AND {order} > %(after)s) outcomes
ORDER BY stored_at OFFSET %(number)s - 1 LIMIT 1
"""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """The ``count`` due tasks of the transaction ``xid``. In age order, they follow ``after``."""

    xid: str
    count: int
    after: object


class Site:
    """A project with one backend. If it ``is_remote``, the caller shares no pipe with the node."""

    def __init__(
        self,
        system: str,
        *,
        commands: Commands = (),
        has_redis: bool = False,
        is_remote: bool = False,
        has_schedule: bool = False,
        counts_statements: bool = False,
    ) -> None:
        self.system, self.backend = system, BACKENDS[system]
        self._commands = commands or self.backend.commands
        self._postgres = PostgresServer(counts_statements=counts_statements)
        self._redis = RedisServer() if has_redis else None
        self._has_schedule = has_schedule
        self._is_remote = is_remote
        self._counts_statements = counts_statements
        self._tables = [*self.backend.queue_tables, *self.backend.other_tables]
        self._launched = contextlib.ExitStack()
        self._set_aside_count = 0
        self._frozen_at = self._worked_at = -math.inf

    @contextlib.contextmanager
    def running(self) -> Iterator[Site]:
        """Start and warm up everything. At the end, exit if distcron lost or doubled a task."""
        with contextlib.ExitStack() as stack:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="distcron-bench-site-"))
            self._trace = Path(folder, "trace")
            stack.enter_context(self._postgres)
            if self._redis:
                stack.enter_context(self._redis)
            self._database = stack.enter_context(self._postgres.connect())
            if self._counts_statements:
                self._database.execute("CREATE EXTENSION pg_stat_statements")
            environment = self._environment(folder)
            self._workers = Peer(**environment)
            self._workers.migrate()
            # Each turn vacuums and analyzes the tables. Autovacuum would do so during random turns.
            for table in self._tables:
                self._database.execute(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
            stack.enter_context(self._launched)
            self.launch()
            if self._is_remote:
                environment["DISTCRON_BENCH_LOCKS"] = f"{folder}/other-host"
            self._caller = stack.enter_context(_start_caller(environment))
            self._warm_up()
            yield self
            self._verify()

    def _environment(self, folder: str) -> dict[str, str]:
        return {
            "DJANGO_SETTINGS_MODULE": "benchmarks.queued.settings",
            # Without cached bytecode, each site would take several times as long to start.
            "PYTHONDONTWRITEBYTECODE": "",
            "DATABASE_URL": self._postgres.url,
            "REDIS_URL": self._redis.url if self._redis else "",
            "DISTCRON_BENCH_SYSTEM": self.system,
            "DISTCRON_BENCH_SCHEDULE": "1" if self._has_schedule else "",
            "DISTCRON_BENCH_TRACE": str(self._trace),
            "DISTCRON_BENCH_LOCKS": f"{folder}/locks",
        }

    def call(self, function: str, **keywords: object) -> Any:
        """Call a function of ``caller`` in its process, and return the result."""
        assert self._caller.stdin is not None
        assert self._caller.stdout is not None
        print(json.dumps([function, keywords]), file=self._caller.stdin, flush=True)
        if line := self._caller.stdout.readline():
            return json.loads(line)
        raise SystemExit(f"{function}() failed for {self.system}.")

    def launch(self) -> None:
        commands = [["-m", "django", *command] for command in self._commands]
        self._launched.enter_context(self._workers.running(*commands))

    def stop(self) -> None:
        """Stop the workers gracefully, so that they leave nothing for the next ones to recover."""
        self.thaw()
        self._workers.stop()
        self._launched.close()

    def stage(self, function: str, count: int, **keywords: object) -> Batch:
        """Add tasks through a function of ``caller``. No worker sees them before ``commit()``."""
        after = self._value(f"SELECT max({self.backend.order}) FROM {self.backend.table}")
        self.call(function, count=count, **keywords)
        xid, due_count = self.call("prepare_commit")
        return Batch(xid=xid, count=due_count, after=after)

    def commit(self) -> None:
        self.call("commit")
        self.thaw()

    def add(self, function: str, count: int, **keywords: object) -> None:
        """Add tasks that the workers see all at once, and with current statistics."""
        self.stage(function, count, **keywords)
        self.commit()

    def seconds_to_outcome(self, batch: Batch, number: int) -> float:
        """Wait for a batch's nth success, and return the time between the two commits."""
        query = _OUTCOME_SECONDS.format(**dataclasses.asdict(self.backend))
        values = {"xid": batch.xid, "after": batch.after, "number": number}
        self.wait(lambda: self._database.execute(query, values).fetchall())
        return float(self._database.execute(query, values).fetchall()[0][0])

    def set_aside(self, function: str, count: int, **keywords: object) -> None:
        """Add tasks that must not start, through a function of ``caller``."""
        self.add(function, count, **keywords)
        self._set_aside_count += count
        self.clear()
        # Otherwise, PostgreSQL would write the new rows to disk during a measurement.
        self._database.execute("CHECKPOINT")

    def clear(self) -> None:
        """Delete the due tasks, and wait for those that have started."""
        due, active = self.backend.due, self.backend.active

        def is_clear() -> bool:
            self._database.execute(self.backend.delete_due)
            return not self._count(f"({due}) OR ({active})")

        self.wait(is_clear)
        self._database.execute(f"VACUUM (TRUNCATE false) {', '.join(self._tables)}")
        self._worked_at = time.monotonic()

    def rest(self) -> None:
        """Freeze a peer, whose polls would slow the others' turns. A node would lose its lease."""
        if self.system != OURS:
            self.freeze()

    def get_ready(self) -> None:
        """Make sure that the resting workers can start at once after the next ``commit()``.

        A worker that only polls does so as soon as it is thawed, if its interval has passed.
        """
        if self.system == OURS and time.monotonic() > self._worked_at + _WARM_SECONDS:
            self._warm_up()
        time.sleep(max(0, self._frozen_at + self.backend.poll_seconds - time.monotonic()))

    def _warm_up(self) -> None:
        expected = self.executions() + _WARM_UP_TASKS
        self.add("add_due", _WARM_UP_TASKS)
        self.wait(lambda: self.executions() >= expected)
        self.clear()

    def freeze(self) -> None:
        self._frozen_at = time.monotonic()
        for pid in self._workers.pids:
            os.killpg(pid, signal.SIGSTOP)

    def thaw(self) -> None:
        for pid in self._workers.pids:
            os.killpg(pid, signal.SIGCONT)

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait for a condition. Exit if a worker fails first."""

        def holds() -> object:
            self._workers.check()
            return condition()

        until(holds, _TIMEOUT_SECONDS, f"the tasks of {self.system}")

    def executions(self) -> int:
        return executions(self._trace)

    def start_delays(self) -> list[float]:
        """Return the seconds that each ``timed`` task waited."""
        path = self._trace.with_suffix(".delays")
        return list(map(float, path.read_text().split())) if path.exists() else []

    def wait_for_starts(self, count: int) -> None:
        self.wait(lambda: len(self.start_delays()) >= count)

    def worst_tick_delay(self, since: float, until_at: float) -> float:
        """Return the longest delay of the one-second schedule between two times.

        A skipped time is late until a later one starts, or until now if none has.
        """
        ticks, now = self._database.execute(self.backend.ticks).fetchall(), time.time()
        # The fraction of a second at which the schedule is due.
        phase = ticks[0][0] % 1
        delays = []
        for second in range(int(since - phase) + 1, int(until_at - phase) + 1):
            due_at = second + phase
            starts = [began_at for at, began_at in ticks if at > due_at - 0.5]
            delays.append(min(starts, default=now) - due_at)
        return float(max(delays))

    def has_ticked(self) -> bool:
        return bool(self._database.execute(self.backend.ticks).fetchall())

    def statement_count(self) -> int:
        """Return how many statements PostgreSQL has received, including BEGIN and COMMIT."""
        return int(self._value(_STATEMENTS))

    def cpu_seconds(self) -> dict[str, float]:
        """Return the CPU time so far. Only distcron has a node beside its workers."""
        workers = sum(map(exact_cpu_seconds, self._workers.pids))
        seconds = {"database": exact_cpu_seconds(self._postgres.pid), "workers": workers}
        if self.system == OURS:
            node = exact_cpu_seconds(self._workers.pid, with_descendants=False)
            seconds |= {"workers": workers - node, "node": node}
        if self._redis:
            seconds["redis"] = exact_cpu_seconds(self._redis.pid)
        return seconds

    def _count(self, condition: str) -> int:
        return int(self._value(f"SELECT count(*) FROM {self.backend.table} WHERE {condition}"))

    def _value(self, query: str) -> Any:
        return self._database.execute(query).fetchall()[0][0]

    def _verify(self) -> None:
        if self.system != OURS:
            return
        self.clear()
        succeeded, executed = self._count(self.backend.succeeded), self.executions()
        others = self._count("trigger <> 'timetable' AND state <> 'succeeded'")
        if (succeeded, others) != (executed, self._set_aside_count):
            raise SystemExit(
                f"distcron executed {executed} tasks and stored {succeeded} successes. It has "
                f"{others} other tasks, of {self._set_aside_count} that should be waiting. "
                f"The node's log ends with:\n{self._workers.output[-2000:]}"
            )


def _start_caller(environment: dict[str, str]) -> subprocess.Popen[str]:
    """Start the caller. It exits when its input is closed."""
    return subprocess.Popen(
        [sys.executable, "-m", "benchmarks.queued.caller"],
        cwd=ROOT,
        env={**os.environ, **environment},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
