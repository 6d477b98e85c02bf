"""The query job as a Django task."""

import django
from django.tasks import task

django.setup()

from benchmarks.query import run_counted_query  # noqa: E402
from benchmarks.sampling import TIMED_CALLS, median_call_ms  # noqa: E402


@task
def query() -> None:
    run_counted_query()


def enqueue(count: int) -> float:
    """Enqueue ``count`` tasks, and return the time of a call in milliseconds."""
    for _ in range(count - TIMED_CALLS):
        query.enqueue()
    return median_call_ms(query.enqueue)
