"""Keeps PostgreSQL's JIT compiler away from queries whose cost it overestimates."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from distcron_app.db import atomic, connection


@contextmanager
def without_jit() -> Iterator[None]:
    """On PostgreSQL, run the block in a transaction with JIT compilation off.

    With many correlated subqueries, compiling can take seconds while executing takes milliseconds.
    On other databases, do nothing.
    """
    if connection.vendor != "postgresql":
        yield
        return
    with atomic(savepoint=False):
        with connection.cursor() as cursor:
            cursor.execute("SET LOCAL jit = off")
        yield
