"""A module-scoped fixture that partitions the runs table."""

import importlib
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history.partitions import Period

__all__ = ["partition_as_if_earlier", "partitioned_runs"]


def partition_as_if_earlier(days: int, by: Period = "month") -> None:
    """Create partitions starting the given number of days ago."""
    module: Any = importlib.import_module("distcron_app.lifecycle.history.partitions")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "database_now", lambda: database_now() - timedelta(days=days))
        lifecycle.partition_runs(by, say=lambda _text: None)
    lifecycle.extend_partitions()


@pytest.fixture(scope="module")
def partitioned_runs(django_db_setup: None, django_db_blocker: Any) -> Iterator[None]:
    """Partition the runs table for a module's tests, and merge it afterwards."""
    with django_db_blocker.unblock():
        partition_as_if_earlier(days=70)
    yield
    with django_db_blocker.unblock():
        lifecycle.join_partitions()
