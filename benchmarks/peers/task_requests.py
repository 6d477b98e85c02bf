"""The query job as a task of Django 6."""

from importlib import import_module
from typing import Any

import django

django.setup()

from benchmarks.query import run_counted_query  # noqa: E402
from benchmarks.sampling import TIMED_CALLS, median_call_ms  # noqa: E402

# Django 5.2, against which the types are checked, has no tasks.
_task: Any = import_module("django.tasks").task


@_task  # type: ignore[untyped-decorator]
def query() -> None:
    run_counted_query()


def enqueue(count: int) -> float:
    """Enqueue ``count`` tasks, and return the time of a call in milliseconds."""
    for _ in range(count - TIMED_CALLS):
        query.enqueue()
    return median_call_ms(query.enqueue)
