"""Assignments for a worker pool, and the events that it reports."""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import tests.jobs  # noqa: F401 - registers the jobs that assignments name
from distcron_app.jobs.workloads import WORKLOADS
from distcron_app.workers.attempts.runner import Assignment, Outcome
from distcron_app.workers.events import Ended, Returned, WorkerEvent
from distcron_app.workers.node_side.pool import ProcessPool
from tests.clock import OffsetClock

# A timeout or grace period that only runs out through ``skip()``.
HOUR = 3600


def sized(processes: int, threads: int) -> dict[str, Any]:
    """Return the options of a pool that has this many workers of each kind."""
    sizes = dict.fromkeys(WORKLOADS, processes)
    return {"processes": sizes, "threads": threads, "loops": processes}


def assignment(run_id: int, job: str = "tests.echo", **arguments: object) -> Assignment:
    return Assignment(
        run_id=run_id,
        schedule_id=1,
        schedule_key="key",
        job=job,
        arguments=arguments,
        scheduled_at=datetime(2026, 11, 29, 12, tzinfo=UTC),
        attempt=1,
        fencing_token=run_id,
        kill_grace_seconds=HOUR,
    )


def limited_assignment(run_id: int, job: str, **fields: Any) -> Assignment:
    """Return an assignment with limits. Keywords that are not fields become job arguments."""
    known = set(Assignment._fields)
    arguments = {name: value for name, value in fields.items() if name not in known}
    limits = {name: value for name, value in fields.items() if name in known}
    given = assignment(run_id, job, **arguments)
    return given._replace(timeout_cause="it took too long", **limits)


def skip(pool: ProcessPool, seconds: float) -> None:
    """Let ``seconds`` pass for the timeouts and grace periods of the running jobs."""
    if not isinstance(pool._timeouts._clock, OffsetClock):
        pool._timeouts._clock = OffsetClock()
    pool._timeouts._clock.ahead += seconds


def time_out(pool: ProcessPool) -> None:
    """Let a timeout of one ``HOUR`` run out, which asks the job to stop."""
    assert pool._timeouts.wait_seconds <= HOUR, "The job has not started."
    skip(pool, HOUR)
    pool._pending_events += pool._timeouts.enforce()


def outcome_of(pool: ProcessPool, run_id: int) -> Outcome:
    return ended(collect(pool, lambda seen: run_id in ended(seen)))[run_id].outcome


def collect(
    pool: ProcessPool, enough: Callable[[list[WorkerEvent]], bool], seconds: float = 60
) -> list[WorkerEvent]:
    """Poll until ``enough`` is true of the events so far."""
    events: list[WorkerEvent] = []
    deadline = time.monotonic() + seconds
    while not enough(events):
        assert time.monotonic() < deadline, f"not enough events: {events}"
        events += pool.poll(0.1)
    return events


def returned(events: list[WorkerEvent]) -> list[int]:
    return sorted(pk for item in events if isinstance(item, Returned) for pk in item.run_ids)


def ended(events: list[WorkerEvent]) -> dict[int, Ended]:
    return {item.outcome.run_id: item for item in events if isinstance(item, Ended)}
