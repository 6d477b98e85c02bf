"""The workloads that ``compare`` gives to each version in turn, one short burst at a time."""

import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import redis

from benchmarks.backlog import Backlog, Backlogs
from benchmarks.counting import executions, schedule_counts
from benchmarks.databases import as_utc
from benchmarks.figures import percentile
from benchmarks.nodes import Nodes, exact_cpu_seconds
from benchmarks.peers.queues import WORKERS, Figures
from benchmarks.peers.running import Peer
from benchmarks.servers import until

# Time for the woken node to read the new due times.
_LEAD_SECONDS = 0.2
_BURST_SECONDS = 120.0
_IDLE_SECONDS = 1.5
_DUE = "UPDATE distcron_schedule SET next_run_at = to_timestamp(%s)"
_OPEN = "SELECT count(*) FROM distcron_run WHERE state IN ('queued', 'claimed', 'running')"
_PUBLISHED = f"{_OPEN} AND node_id IS NULL"
_RUNS = """
SELECT state, job, result, extract(epoch FROM finished_at)::float
FROM distcron_run WHERE id > %s
"""
_ENQUEUE = """
import time
from django.db import transaction
from benchmarks.queued import tasks
with transaction.atomic():
    transaction.on_commit(lambda: print(time.time()))
    for _ in range({count}):
        tasks.{call}
"""
_LAST_ID = "SELECT coalesce(max(id), 0) FROM distcron_run"


class Workload:
    """One default node that stays up, and ``size`` schedules that become due together."""

    def __init__(self, nodes: Nodes, size: int, fields: Mapping[str, Any]) -> None:
        self._nodes = nodes
        self._backlog = Backlog("turns", size, fields)
        self._bursts = 0
        self._last_id = 0

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        nodes = self._nodes
        Backlogs(nodes).load(self._backlog)
        with nodes.postgres.connect() as self._database:
            self._prepare()
            nodes.start()
            yield
        nodes.drain()

    def burst(self) -> Figures:
        """Execute each schedule once, and return the costs. Exit if one did not run just once."""
        due_at = self._make_due()
        before = self._cpu_seconds()
        # Polling for the end of the burst would slow its start down.
        time.sleep(_LEAD_SECONDS)
        return self._finish(before, due_at)

    def _prepare(self) -> None:
        self._database.execute(_DUE, [None])

    def _make_due(self) -> float:
        due_at = time.time() + _LEAD_SECONDS
        self._database.execute(_DUE, [due_at])
        with redis.Redis.from_url(self._nodes.redis.url) as client:
            for channel in client.pubsub_channels("*-wakeup"):
                client.publish(channel, "")
        return due_at

    def _finish(self, before: Mapping[str, float], started_at: float) -> Figures:
        self._bursts += 1
        size, counts = self._backlog.size, schedule_counts(self._nodes.trace)
        self._wait(lambda: sum(counts.read_bytes()) >= self._bursts * size)
        self._wait(lambda: not self._value(_OPEN))
        cpu = {name: seconds - before[name] for name, seconds in self._cpu_seconds().items()}
        self._runs = self._database.execute(_RUNS, [self._last_id]).fetchall()
        self._last_id = self._value(_LAST_ID)
        states = [state for state, *_rest in self._runs]
        if states != ["succeeded"] * size or counts.read_bytes().count(self._bursts) != size:
            raise SystemExit("A schedule did not run and succeed exactly once.")
        return {
            "cpu_us": sum(cpu.values()) / size * 1e6,
            **{f"{name}_us": seconds / size * 1e6 for name, seconds in cpu.items()},
            "burst_ms": (max(ended_at for *_rest, ended_at in self._runs) - started_at) * 1000,
        }

    def _cpu_seconds(self) -> dict[str, float]:
        nodes = self._nodes
        node = exact_cpu_seconds(nodes.pid("node-1"), with_descendants=False)
        return {
            "node": node,
            "workers": exact_cpu_seconds(nodes.pid("node-1")) - node,
            "database": exact_cpu_seconds(nodes.database.pid),
            "redis": exact_cpu_seconds(nodes.redis.pid),
        }

    def _wait(self, condition: Callable[[], object]) -> None:
        until(condition, _BURST_SECONDS, "a burst", pause_seconds=0.06)

    def _value(self, query: str) -> Any:
        return self._database.execute(query).fetchall()[0][0]


class StartDelays(Workload):
    """Query jobs, of which every seventh is a sleeper instead. The jobs report their delays."""

    def _prepare(self) -> None:
        super()._prepare()
        sleepers = "UPDATE distcron_schedule SET job = 'benchmarks.timed_sleep' WHERE id % 7 = 0"
        self._database.execute(sleepers)

    def burst(self) -> Figures:
        super().burst()
        delays: dict[str, list[float]] = {}
        for _state, job, seconds, _ended_at in self._runs:
            delays.setdefault(job.rpartition("_")[2], []).append(seconds * 1000)
        return {f"{job}_p95_ms": percentile(delays[job], 95) for job in sorted(delays)}


class CeleryWorkload(Workload):
    """A Celery worker with Redis as its broker. Claiming and publishing are not measured."""

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        nodes = self._nodes
        nodes.overrides = {"DISTCRON_BENCH_BROKER": f"{nodes.redis.url[:-1]}1"}
        self._worker = Peer(nodes.root, **nodes.environment)
        command = ["-m", "celery", "--app", "benchmarks.celery_app", "worker", "--without-mingle"]
        with super().running(), self._worker.running([*command, "--concurrency", str(WORKERS)]):
            yield

    def burst(self) -> Figures:
        # The worker's main process only receives messages; its children keep their heartbeats.
        os.kill(self._worker.pid, signal.SIGSTOP)
        self._make_due()
        self._wait(lambda: self._value(_PUBLISHED) == self._backlog.size)
        before, started_at = self._cpu_seconds(), time.time()
        os.kill(self._worker.pid, signal.SIGCONT)
        return self._finish(before, started_at)

    def _cpu_seconds(self) -> dict[str, float]:
        return super()._cpu_seconds() | {"workers": exact_cpu_seconds(self._worker.pid)}


class IdleWorkload(Workload):
    """Nothing is due. A burst covers all the time since the last, so that no timer is missed."""

    _last: tuple[float, float] = (0.0, 0.0)

    def burst(self) -> Figures:
        time.sleep(_IDLE_SECONDS)
        cpu, now = exact_cpu_seconds(self._nodes.pid("node-1")), time.monotonic()
        (cpu_before, since), self._last = self._last, (cpu, now)
        return {"cpu_seconds_an_hour": (cpu - cpu_before) / (now - since) * 3600}


class TaskWorkload(Workload):
    """``size`` tasks that are committed together, on a node without Redis."""

    def __init__(self, nodes: Nodes, size: int, wait_seconds: float = 0.0) -> None:
        super().__init__(nodes, size, {})
        call = f"slow.enqueue({wait_seconds})" if wait_seconds else "QUERIES[0].enqueue()"
        self._enqueue = _ENQUEUE.format(count=size, call=call)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        self._nodes.overrides = {
            "DJANGO_SETTINGS_MODULE": "benchmarks.queued.settings",
            "DISTCRON_BENCH_SYSTEM": "distcron",
            "DISTCRON_BENCH_SCHEDULE": "",
            "REDIS_URL": "",
        }
        self._nodes.start()
        yield
        self._nodes.drain()

    def burst(self) -> Figures:
        """Return the time from the commit of the tasks to the last outcome."""
        nodes, size = self._nodes, self._backlog.size
        self._bursts += 1
        last_id, before = self._value(_LAST_ID), self._cpu_seconds()
        visible_at = float(nodes.manage("shell", "--verbosity", "0", "--command", self._enqueue))
        self._wait(lambda: executions(nodes.trace) >= self._bursts * size)
        self._wait(lambda: not self._value(_OPEN))
        cpu = {name: self._cpu_seconds()[name] - before[name] for name in ("node", "workers")}
        runs = f"FROM distcron_run WHERE id > {last_id} AND state = 'succeeded'"
        count = self._value(f"SELECT count(*) {runs}")
        if (count, executions(nodes.trace)) != (size, self._bursts * size):
            raise SystemExit("A task did not run and succeed exactly once.")
        last = as_utc(self._value(f"SELECT max(finished_at) {runs}"))
        return {
            "burst_ms": (last.timestamp() - visible_at) * 1000,
            **{f"{name}_us": seconds / size * 1e6 for name, seconds in cpu.items()},
        }

    def _value(self, query: str) -> Any:
        return self._nodes.database.value(query)


WORKLOADS: Mapping[str, Callable[[Nodes], Workload]] = {
    "noop": lambda nodes: Workload(nodes, 2000, {"job": "benchmarks.count"}),
    "query": lambda nodes: Workload(nodes, 500, {"job": "benchmarks.query"}),
    "celery": lambda nodes: CeleryWorkload(
        nodes, 150, {"job": "benchmarks.count", "queue": "celery"}
    ),
    "waiting": lambda nodes: Workload(nodes, 500, {"job": "benchmarks.query_and_wait"}),
    "tasks": lambda nodes: TaskWorkload(nodes, 2000),
    "tasks-2ms": lambda nodes: TaskWorkload(nodes, 2000, 0.002),
    "tasks-200ms": lambda nodes: TaskWorkload(nodes, 160, 0.2),
    "tasks-sqlite": lambda nodes: TaskWorkload(nodes, 2000),
    "single": lambda nodes: StartDelays(nodes, 1, {"job": "benchmarks.timed_query"}),
    "mixed": lambda nodes: StartDelays(nodes, 70, {"job": "benchmarks.timed_query"}),
    "idle": lambda nodes: IdleWorkload(nodes, 20, {"job": "benchmarks.count"}),
}
