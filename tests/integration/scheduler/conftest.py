"""Fixtures shared by the scheduler tests."""

import gc
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import connections

from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.workers.node_side.pool import ProcessPool
from tests.integration.scheduler.members import CountingBackend, Member
from tests.integration.scheduler.pools import sized


@pytest.fixture(scope="module")
def _frozen_heap() -> None:
    """Hide what earlier tests left in memory from the pool, which scans the heap when it forks."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def make_pool(
    _frozen_heap: None, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., ProcessPool]]:
    # These waits end as soon as the processes are ready; a slow machine must not cut them short.
    for limit in (
        "job_side.children.DETACH_SECONDS",
        "node_side.handle.BLOCKED_SECONDS",
        "node_side.handle.TAKE_SECONDS",
        "node_side.pool.FLUSH_SECONDS",
        "node_side.timeouts.FLUSH_SECONDS",
        "processes._EXEC_WAIT_SECONDS",
        "processes._KILL_WAIT_SECONDS",
    ):
        monkeypatch.setattr(f"distcron_app.workers.{limit}", 60.0)
    pools: list[ProcessPool] = []

    def make(processes: int = 2, threads: int = 2, **options: Any) -> ProcessPool:
        defaults = {**sized(processes, threads), "output_limit_bytes": 10_000}
        connections.close_all()  # of the tests before
        pool = ProcessPool(**{**defaults, **options})
        pool.start()
        pools.append(pool)
        return pool

    yield make
    for pool in pools:
        pool.kill()


@pytest.fixture
def member() -> Member:
    return Member(MemoryLockBackend())


@pytest.fixture
def backend() -> CountingBackend:
    return CountingBackend()
