"""Simulated nodes that claim runs without executing them, to measure coordination overhead.

Call through ``Nodes.call``, which sets up Django and PostgreSQL. Each node is a forked process that
registers, sends heartbeats, takes a shard and marks each claimed batch as succeeded.
"""

import dataclasses
import multiprocessing
import os
import time
from collections import Counter
from collections.abc import Collection, Mapping
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier
from typing import Any

from django.db import connection

from benchmarks.nodes import cpu_seconds
from benchmarks.servers import until
from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import Config, get_config
from distcron_app.errors import LockUnavailable
from distcron_app.lifecycle import Finished, nodes
from distcron_app.locks.base import Lease
from distcron_app.locks.levels import Level
from distcron_app.locks.redis import RedisLockBackend
from distcron_app.scheduler.claiming.dispatch import Dispatcher, Tick
from distcron_app.scheduler.liveness.heartbeat import Heartbeat
from distcron_app.scheduler.liveness.leases import LeaseRegistry
from distcron_app.workers.attempts.memory import resident_mb

# With 100 processes, it takes a while until each has made its first claim.
START_SECONDS = 300.0
# Node and lock leases are long, because a node may get only 1% of a core here.
LEASE_SECONDS = 180.0
_STATEMENTS = "SELECT sum(calls) FROM pg_stat_statements"
# Many statements start with the same columns, so identify them by their end.
_SLOWEST = """
SELECT round(1000 * total_exec_time)::bigint, right(regexp_replace(query, '\\s+', ' ', 'g'), 160)
FROM pg_stat_statements ORDER BY total_exec_time DESC LIMIT 3
"""


def claim_together(
    count: int, seconds: float, batch: int, servers: Mapping[str, int]
) -> dict[str, Any]:
    """Run ``count`` nodes for ``seconds``, each claiming up to ``batch`` runs at a time.

    Return each node's counters, the elapsed time, the number of SQL statements, the slowest
    statements as (microseconds, SQL suffix), and the CPU time of ``servers``, which maps names to
    pids.
    """
    context = multiprocessing.get_context("fork")
    barrier = context.Barrier(count + 1, timeout=START_SECONDS)
    readers = []
    for number in range(1, count + 1):
        reader, writer = context.Pipe(duplex=False)
        config = dataclasses.replace(
            get_config(),
            node_name=f"node-{number}",
            node_lease_seconds=LEASE_SECONDS,
            lock_ttl_seconds=LEASE_SECONDS,
        )
        arguments = (config, count, seconds, batch, barrier, writer)
        context.Process(target=_run_node, args=arguments, daemon=True).start()
        # Close the parent's copy, so that the reader gets EOF if the node dies.
        writer.close()
        readers.append(reader)
    # Three phases: registration, discovery of the other nodes, first claim.
    for _ in range(3):
        barrier.wait()
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_stat_statements_reset()")
        before = {name: cpu_seconds(pid) for name, pid in servers.items()}
        started_at = time.perf_counter()
        barrier.wait()
        counted = [end.recv() for end in readers]
        elapsed = time.perf_counter() - started_at
        spent = {name: cpu_seconds(pid) - before[name] for name, pid in servers.items()}
        cursor.execute(_STATEMENTS)
        statements = int(cursor.fetchone()[0])
        cursor.execute(_SLOWEST)
        slowest = cursor.fetchall()
    barrier.wait()
    for process in multiprocessing.active_children():
        process.join()
    return {
        "seconds": elapsed,
        "statements": statements,
        "slowest": slowest,
        "cpu_seconds": spent,
        "nodes": counted,
    }


def _run_node(
    config: Config, count: int, seconds: float, batch: int, barrier: Barrier, results: Connection
) -> None:
    node = _Node(config)
    barrier.wait()
    node.heartbeat.start(node.id)
    until(lambda: node.heartbeat.shard.nodes == count, START_SECONDS, "the other nodes")
    barrier.wait()
    # Warm up: at first, all nodes compete for the same schedules and have empty caches.
    until(lambda: node.claim(batch).claimed.runs, START_SECONDS, "a first claim")
    barrier.wait()
    barrier.wait()
    results.send(node.claim_for(seconds, batch))
    barrier.wait()
    node.heartbeat.stop()
    nodes.deregister(node.id)
    connection.close()


class _Node:
    """A node's dispatcher, heartbeat and leases, without workers."""

    def __init__(self, config: Config) -> None:
        clock = Clock()
        self.counted = Counter(claimed=0)
        locks = _CountingLocks(config.redis_alias, config.namespace, self.counted)
        level = Level(name="standard", parts=("redis",), backend=locks)
        self._leases = LeaseRegistry(int(config.lock_ttl_seconds * 1000), clock=clock)
        self._dispatcher = Dispatcher(
            config=config, clock=clock, find_level=lambda name: level, leases=self._leases
        )
        self.id = nodes.register(config)
        self.heartbeat = Heartbeat(
            config=config, clock=clock, leases=self._leases, on_change=lambda: None
        )

    def claim_for(self, seconds: float, batch: int) -> dict[str, float]:
        """Claim as fast as possible for ``seconds`` and return the counters."""
        before = self.counted.copy()
        cpu, end = time.process_time(), time.monotonic() + seconds
        while (remaining := end - time.monotonic()) > 0:
            tick = self.claim(batch)
            time.sleep(max(0.0, min(tick.wait_seconds, remaining)))
        return {
            **{name: count - before[name] for name, count in self.counted.items()},
            "claimed_before": before["claimed"],
            "cpu_seconds": time.process_time() - cpu,
            "resident_mb": resident_mb(os.getpid()) or 0.0,
        }

    def claim(self, batch: int) -> Tick:
        """Run one tick and mark the claimed runs as succeeded."""
        self.heartbeat.mark_loop_alive()
        tick = self._dispatcher.tick(self.id, batch, shard=self.heartbeat.shard)
        runs, now = tick.claimed.runs, self.heartbeat.database_time()
        lifecycle.finish(
            [
                Finished(run.run_id, run.fencing_token, run.owner_token, "succeeded", now)
                for run in runs
            ]
        )
        self._leases.release_runs(run.run_id for run in runs)
        self.counted["claimed"] += len(runs)
        return tick


class _CountingLocks(RedisLockBackend):
    """A Redis backend that counts requested locks, acquired locks and round trips."""

    def __init__(self, alias: str, namespace: str, counted: Counter[str]) -> None:
        super().__init__(alias, namespace)
        self._counted = counted
        counted.update(locks_wanted=0, locks_won=0, lock_calls=0, lock_failures=0)

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        self._counted["lock_calls"] += 1
        try:
            leases = super().acquire(wanted, ttl_ms)
        except LockUnavailable:
            self._counted["lock_failures"] += 1
            raise
        self._counted["locks_wanted"] += len(wanted)
        self._counted["locks_won"] += len(leases)
        return leases

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        self._counted["lock_calls"] += 1
        return super().renew(leases, ttl_ms)

    def release(self, leases: Collection[Lease]) -> set[str]:
        self._counted["lock_calls"] += 1
        return super().release(leases)
