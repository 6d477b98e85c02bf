"""Run ``manage.py runscheduler`` processes against temporary servers."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Self

import redis

from benchmarks.counting import executions
from benchmarks.servers import Database, PostgresServer, RedisServer, SqliteFile, until

ROOT = Path(__file__).resolve().parent.parent
START_SECONDS = 180.0
TIMEOUT_SECONDS = 600.0
# In /proc/PID/stat, after the name: a process's CPU time, and then that of its reaped children.
_CPU_FIELDS, _REAPED_FIELDS = slice(11, 15), slice(13, 15)

# These two statements must work on every database.
_ENDED = """
SELECT NOT EXISTS (SELECT 1 FROM distcron_schedule
                   WHERE state = 'active' AND next_run_at IS NOT NULL)
   AND NOT EXISTS (SELECT 1 FROM distcron_run WHERE state IN ('queued', 'claimed', 'running'))
"""
_COPY = """
INSERT INTO distcron_schedule ({columns})
WITH RECURSIVE numbers(number) AS (
  SELECT 1 UNION ALL SELECT number + 1 FROM numbers WHERE number < {count}
)
SELECT {values} FROM distcron_schedule, numbers WHERE "key" = '{key}' AND number > 1
"""


class Nodes:
    """A cluster of nodes with Redis, a migrated database and a directory for trace files.

        with Nodes(2, "--processes", "1") as nodes:
            nodes.add_schedules("noop", 100, job="benchmarks.noop", kind="interval", ...)
            nodes.start()

    ``options`` are passed to each node. The default database is PostgreSQL; SQLite uses file locks.
    Everything is stopped and deleted on exit.
    """

    def __init__(self, count: int, *options: str, database: Database | None = None) -> None:
        self.names = [f"node-{number}" for number in range(1, count + 1)]
        self.redis = RedisServer()
        self.database = database or PostgresServer()
        self.folder = Path(tempfile.mkdtemp(prefix="distcron-bench-nodes-"))
        self.trace = self.folder / "trace"
        # Replaces variables of ``environment`` for the commands and nodes that start from now on.
        self.overrides: Mapping[str, str] = {}
        # The source tree of the nodes that start from now on.
        self.root = ROOT
        self._options = options
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            stack.callback(shutil.rmtree, self.folder, ignore_errors=True)
            stack.enter_context(self.redis)
            stack.enter_context(self.database)
            stack.callback(self._kill)
            self.manage("migrate", "--verbosity", "0")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @property
    def postgres(self) -> PostgresServer:
        """The database, which must be PostgreSQL."""
        assert isinstance(self.database, PostgresServer)
        return self.database

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that point a command at these servers."""
        inherited = {
            key: value for key, value in os.environ.items() if not key.startswith("DISTCRON_")
        }
        return {
            **inherited,
            "DJANGO_SETTINGS_MODULE": "benchmarks.settings",
            "DATABASE_URL": self.database.url,
            "REDIS_URL": "" if isinstance(self.database, SqliteFile) else self.redis.url,
            "DISTCRON_BENCH_TRACE": str(self.trace),
            "DISTCRON_BENCH_LOCKS": str(self.folder / "locks"),
            **self.overrides,
        }

    def manage(self, *arguments: str) -> str:
        """Run a management command and return its output."""
        return self._run("manage.py", *arguments)

    def call(self, function: str, *arguments: Any) -> Any:
        """Call a benchmark function in a Django subprocess and return its result.

        ``function`` is a path such as "ticking.median_tick_ms". The result must be
        JSON-serializable.
        """
        module, _, name = function.partition(".")
        code = (
            "import django, json; django.setup(); "
            f"from benchmarks.{module} import {name}; print(json.dumps({name}(*{arguments!r})))"
        )
        return json.loads(self._run("-c", code))

    def _run(self, *arguments: str) -> str:
        result = subprocess.run(
            [sys.executable, *arguments],
            cwd=ROOT,
            env=self.environment,
            check=True,
            stdout=subprocess.PIPE,
            text=True,
        )
        return result.stdout

    def add_schedules(self, key: str, count: int, **fields: Any) -> None:
        """Create one schedule through the ORM and copy it in SQL until there are ``count``.

        Exit if a datetime in ``fields`` has passed by the time all rows are inserted.
        """
        values: Mapping[str, Any] = {"key": key, "name": key, **fields}
        code = (
            "import datetime; from distcron_app.models import Schedule; "
            f"schedule = Schedule(**{values!r}); schedule.full_clean(); schedule.save()"
        )
        self.manage("shell", "--verbosity", "0", "--command", code)
        self.copy_schedule(key, count)
        instants = [value for value in fields.values() if isinstance(value, datetime)]
        if min(instants, default=datetime.max.replace(tzinfo=UTC)) < datetime.now(UTC):
            raise SystemExit(f"{count} schedules became due during setup. The machine is too busy.")

    def copy_schedule(self, key: str, count: int) -> None:
        """Copy a schedule in SQL until there are ``count``."""
        with (
            self.database.connect() as connection,
            contextlib.closing(connection.cursor()) as cursor,
        ):
            cursor.execute("SELECT * FROM distcron_schedule WHERE 1 = 0")
            names = [f'"{column[0]}"' for column in cursor.description or () if column[0] != "id"]
            copied = ["\"key\" || '-' || number" if name == '"key"' else name for name in names]
            cursor.execute(
                _COPY.format(
                    columns=", ".join(names), values=", ".join(copied), count=count, key=key
                )
            )
            cursor.execute(self.database.ANALYZE)

    def flush_redis(self) -> None:
        """Delete the locks that earlier nodes left."""
        with redis.Redis.from_url(self.redis.url) as client:
            client.flushall()

    def start(self, count: int | None = None) -> None:
        """Start the nodes, or the first ``count``, and wait until they have registered."""
        self._processes = {name: self._spawn(name) for name in self.names[:count]}
        until(self._all_registered, START_SECONDS, "the nodes", pause_seconds=0.1)

    def _spawn(self, name: str) -> subprocess.Popen[bytes]:
        with open(self.folder / name, "wb") as log:
            return subprocess.Popen(
                [sys.executable, "manage.py", "runscheduler", "--name", name, *self._options],
                cwd=self.root,
                # Identifies the node in PostgreSQL's statement log.
                env={**self.environment, "PGAPPNAME": name},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _all_registered(self) -> bool:
        for name, process in self._processes.items():
            if process.poll() is not None:
                raise SystemExit(f"{name} exited:\n{(self.folder / name).read_text()}")
        members = self.database.value("SELECT count(*) FROM distcron_node WHERE state = 'active'")
        return bool(members == len(self._processes))

    def pid(self, name: str) -> int:
        """Return the pid of a node's main process."""
        return self._processes[name].pid

    def cpu_seconds(self) -> dict[str, float]:
        """Return the CPU time used so far by the nodes, workers and servers."""
        own = sum(_cpu_seconds(process.pid) for process in self._processes.values())
        total = sum(cpu_seconds(process.pid) for process in self._processes.values())
        return {
            "nodes": own,
            "workers": total - own,
            "database": cpu_seconds(self.database.pid),
            "redis": cpu_seconds(self.redis.pid),
        }

    def count(self, event: str) -> int:
        """Return how often the nodes reported this event."""
        return sum(
            json.loads(line)["event"] == event
            for name in self.names
            for line in (self.folder / name).read_text().splitlines()
            if line.startswith("{") and line.endswith("}")
        )

    def finish(self, last: datetime) -> None:
        """Wait until ``last`` has passed, nothing is due and every run has finished."""
        # Polling earlier would only add load.
        time.sleep(max(0.0, (last - datetime.now(UTC)).total_seconds()))
        with (
            self.database.connect() as connection,
            contextlib.closing(connection.cursor()) as cursor,
        ):
            # Slow polling is enough, because timings come from the rows.
            until(
                lambda: _fetch_value(cursor, _ENDED),
                TIMEOUT_SECONDS,
                "the last run",
                pause_seconds=0.2,
            )

    def verify_runs(self, expected: int | None = None) -> dict[str, int]:
        """Count successful, duplicate and lost runs.

        Compares the rows with the ``noop`` job's own counter. A run counts as lost if it failed,
        was recorded without executing, or is missing from ``expected``.
        """
        query = "SELECT count(*) FROM distcron_run WHERE state {}"
        runs = self.database.value(query.format("= 'succeeded'"))
        broken = self.database.value(query.format("IN ('lost', 'failed')"))
        executed = executions(self.trace)
        missing = broken if expected is None else expected - runs
        return {
            "runs": runs,
            "doubled": max(0, executed - runs),
            "lost": missing + max(0, runs - executed),
        }

    def drain(self) -> None:
        """Stop the nodes gracefully with SIGTERM."""
        for process in self._processes.values():
            process.terminate()
        codes = [process.wait() for process in self._processes.values()]
        if any(codes):
            raise SystemExit(f"The nodes exited with {codes}.")

    def _kill(self) -> None:
        for process in self._processes.values():
            if process.poll() is None:
                # The node's process group includes its workers.
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def _fetch_value(cursor: Any, query: str) -> Any:
    cursor.execute(query)
    return cursor.fetchone()[0]


def cpu_seconds(pid: int) -> float:
    """Return the CPU seconds of a process and its descendants, including reaped ones."""
    return sum(map(_cpu_seconds, process_tree(pid)))


def exact_cpu_seconds(pid: int, *, with_descendants: bool = True) -> float:
    """Like ``cpu_seconds()``, but without rounding the time of live processes to clock ticks."""
    total = 0.0
    for process in process_tree(pid) if with_descendants else [pid]:
        with contextlib.suppress(OSError):
            # The clock that clock_getcpuclockid(3) returns on Linux.
            own = time.clock_gettime(~process << 3 | 2)
            total += own + _stat_seconds(process, _REAPED_FIELDS)
    return total


def memory_mb(pid: int) -> dict[str, float]:
    """Return the memory of a process and its descendants. PSS counts a shared page once."""
    totals = {"pss_mb": 0.0, "rss_mb": 0.0}
    for process in process_tree(pid):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            text = Path(f"/proc/{process}/smaps_rollup").read_text()
            for name, kib in re.findall(r"^([PR]ss):\s*(\d+)", text, re.MULTILINE):
                totals[f"{name.lower()}_mb"] += int(kib) * 1024 / 1e6
    return totals


def process_tree(pid: int) -> list[int]:
    tree = [pid]
    for parent in tree:  # breadth first: the list grows
        # A process, such as an autovacuum worker, can exit at any time.
        with contextlib.suppress(OSError):
            for task in Path(f"/proc/{parent}/task").glob("*/children"):
                tree += map(int, task.read_text().split())
    return tree


def _cpu_seconds(pid: int) -> float:
    return _stat_seconds(pid, _CPU_FIELDS)


def _stat_seconds(pid: int, selected: slice) -> float:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return 0.0
    return sum(map(int, fields[selected])) / os.sysconf("SC_CLK_TCK")
