"""Queue the manual runs of ``waiting_runs``, in a Django subprocess."""

from typing import Any

from benchmarks.rows import copy_rows
from benchmarks.sampling import TIMED_CALLS, median_call_ms
from distcron_app import schedules
from distcron_app.models import Run


def request_runs(options: dict[str, Any], count: int) -> float:
    """Queue ``count`` runs of one schedule, and return the time of a call in milliseconds."""
    schedules.create_or_update("uploads", "benchmarks.counted_query", None, **options)

    def request() -> Run:
        return schedules.run_now("uploads", queue_if_busy=True)

    # Copies of the last of these, which waits if the schedule has a limit.
    first = [request() for _ in range(5)]
    copy_rows(Run.objects.filter(pk=first[-1].pk), range(count - TIMED_CALLS - len(first)), {})
    return median_call_ms(request)
