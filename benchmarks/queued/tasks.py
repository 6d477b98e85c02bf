"""The tasks. Each one but ``tick`` counts its executions outside the database."""

import os
import time
from collections.abc import Callable
from typing import Any

from django import tasks

from benchmarks.counting import count_one
from benchmarks.query import run_counted_query
from benchmarks.queued.backends import PROCRASTINATE
lazy from benchmarks.queued.procrastinate_tasks import Task

QUERY_TASK_COUNT = 30

_SYSTEM = os.environ["DISTCRON_BENCH_SYSTEM"]
task: Callable[[Callable[..., Any]], Any] = Task if _SYSTEM == PROCRASTINATE else tasks.task


def _query_task(name: str) -> Any:
    """Define a task that makes one query. Django accepts only functions at module level."""

    def query() -> None:
        run_counted_query()

    query.__name__ = query.__qualname__ = name
    globals()[name] = task(query)
    return globals()[name]


QUERIES = [_query_task(f"query_{number}") for number in range(QUERY_TASK_COUNT)]
PAUSED = _query_task("paused")
# The settings give these tasks their limits.
LIMITED = [_query_task("one_at_a_time"), _query_task("four_at_a_time")]


@task
def noop() -> None:
    count_one(os.environ["DISTCRON_BENCH_TRACE"])


@task
def one_per_key(number: int) -> None:
    run_counted_query()


@task
def numbered(number: int) -> None:
    run_counted_query()


@task
def unique_numbered(number: int) -> None:
    run_counted_query()


@task
def slow(seconds: float) -> None:
    run_counted_query()
    time.sleep(seconds)


@task
def timed(enqueued_at: float) -> None:
    """Append the seconds from ``enqueued_at`` to the task's first line to a file."""
    delay = time.time() - enqueued_at
    with open(f"{os.environ['DISTCRON_BENCH_TRACE']}.delays", "a") as file:
        file.write(f"{delay}\n")
    run_counted_query()


@task
def tick() -> float:
    """Return the time at which the task began."""
    return time.time()
