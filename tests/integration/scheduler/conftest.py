"""Fixtures shared by the scheduler tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import connections

from distcron_app.scheduler.workers import ProcessPool


@pytest.fixture
def make_pool() -> Iterator[Callable[..., ProcessPool]]:
    pools: list[ProcessPool] = []

    def make(**options: Any) -> ProcessPool:
        defaults = {"processes": 2, "threads": 2, "output_limit_bytes": 10_000}
        connections.close_all()  # of the tests before
        pool = ProcessPool(**{**defaults, **options})
        pool.start()
        pools.append(pool)
        return pool

    yield make
    for pool in pools:
        pool.kill()
