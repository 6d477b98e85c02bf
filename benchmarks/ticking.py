"""Measure the duration and memory growth of repeated dispatcher ticks.

Call through ``Nodes.call``, which sets up Django and a database.
"""

import gc
import resource
import time
from pathlib import Path

from benchmarks.figures import percentile
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.lifecycle import nodes
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.liveness.leases import LeaseRegistry

SLOTS = 16


class Ticker:
    """A registered dispatcher with in-memory locks and no workers."""

    def __init__(self) -> None:
        self.config = get_config()
        self.node_id = nodes.register(self.config)
        self.leases = LeaseRegistry(int(self.config.lock_ttl_seconds * 1000), clock=Clock())
        level = Level(name="standard", parts=("memory",), backend=MemoryLockBackend())
        self.dispatcher = Dispatcher(
            config=self.config,
            clock=Clock(),
            find_level=lambda name: level,
            leases=self.leases,
        )

    def tick(self, count: int) -> None:
        """Poll for due schedules ``count`` times."""
        for _ in range(count):
            self.dispatcher.tick(self.node_id, SLOTS)


def median_tick_ms(ticks: int) -> float:
    """Return the median tick duration, after a warm-up."""
    ticker = Ticker()
    ticker.tick(ticks // 10)
    durations = []
    for _ in range(ticks):
        started_at = time.perf_counter()
        ticker.tick(1)
        durations.append((time.perf_counter() - started_at) * 1000)
    return percentile(durations, 50)


def grown_mb(ticks: int) -> float:
    """Return the RSS growth over ``ticks`` ticks, after a warm-up."""
    ticker = Ticker()
    ticker.tick(ticks // 10)
    before = resident_mb()
    ticker.tick(ticks)
    return resident_mb() - before


def resident_mb() -> float:
    """Return this process's RSS after a garbage collection."""
    gc.collect()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize() / 1e6
