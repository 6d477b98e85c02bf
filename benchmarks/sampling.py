"""Measure the rate at which a backlog is worked off, in the same way for every system."""

import math
import statistics
import time
from collections.abc import Callable

from benchmarks.servers import until

START_SECONDS = 120.0
WARM_UP_SECONDS = 1.5
TIMED_CALLS = 200
POLL_SECONDS = 0.25
# The shares of the backlog at which the warm-up and the measurement end early.
WARM_UP_SHARE, MEASURED_SHARE = 0.25, 0.8


def backlog_size(expected_rate: int, seconds: int) -> int:
    """Return a number of jobs that lasts for the warm-up and a measurement of ``seconds``."""
    return math.ceil((WARM_UP_SECONDS + seconds) / MEASURED_SHARE) * expected_rate


def warm_up(completed: Callable[[], int], backlog: int) -> None:
    """Wait for the first completed job, and then for the rate to settle."""
    until(completed, START_SECONDS, "the first job", pause_seconds=POLL_SECONDS)
    _wait(completed, backlog * WARM_UP_SHARE, WARM_UP_SECONDS)


def sample(
    completed: Callable[[], int], backlog: int, seconds: float, *, progress: Callable[[], int]
) -> tuple[int, float]:
    """Return the jobs completed within ``seconds``, and the exact duration.

    Stop early if the backlog runs low. Exit if it ran out, because idle time would be included.
    ``progress`` is an estimate of ``completed`` that is cheap enough to poll.
    """
    started, before = time.perf_counter(), completed()
    _wait(progress, backlog * MEASURED_SHARE, seconds)
    ended, after = time.perf_counter(), completed()
    if after >= backlog:
        raise SystemExit(f"The backlog of {backlog:,} jobs ran out. Increase --seconds.")
    if after == before:
        raise SystemExit(f"No job completed in {ended - started:.1f} s.")
    return after - before, ended - started


def _wait(completed: Callable[[], int], limit: float, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline and completed() < limit:
        time.sleep(POLL_SECONDS)


def median_call_ms(call: Callable[[], object]) -> float:
    """Make ``TIMED_CALLS`` calls, and return their median time."""
    seconds = []
    for _ in range(TIMED_CALLS):
        started_at = time.perf_counter()
        call()
        seconds.append(time.perf_counter() - started_at)
    return 1000 * statistics.median(seconds)
