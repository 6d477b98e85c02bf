"""The limits that a running attempt started with, and the process that executes it.

A node stores both in the run's details only once they matter: when the job is asked to stop, or the
schedule's limits are edited. Ordinary runs therefore cost no write. A new attempt has no details.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from distcron_app.lifecycle.attempts.output import Tokens, add_details
from distcron_app.models import Run, Schedule
from distcron_app.workers.attempts.placement import Placement

# Keys in the details of a run.
EXECUTION = "execution"
FORCED_STOP = "forced_stop"
# The maximum number of run ids stored in ``waits_for``. An event loop worker may have thousands of
# other runs.
_MAX_AWAITED = 10


class Limits(NamedTuple):
    """The options that decide when and how a job is stopped, named as in Schedule."""

    run_timeout_seconds: int | None
    total_timeout_seconds: int | None
    kill_grace_seconds: int
    isolation: str

    @classmethod
    def of(cls, schedule: object) -> Limits:
        """Return the limits of a Schedule, or of the ScheduleSnapshot of a claimed run."""
        return cls._make(getattr(schedule, name) for name in cls._fields)


def describe_execution(limits: Limits, placement: Placement) -> dict[str, Any]:
    """Return the value that describes a running attempt in the run's details.

    It combines the attempt's ``limits`` with ``placement``, which says where the job executes.
    """
    awaited = list(placement.waits_for[:_MAX_AWAITED])
    return limits._asdict() | placement._replace(waits_for=awaited)._asdict()


def record_executions(executions: Mapping[int, dict[str, Any]], tokens: Tokens) -> None:
    """Store each result of ``describe_execution`` in the details of the run with that id."""
    add_details({pk: {EXECUTION: value} for pk, value in executions.items()}, tokens)


def limits_of(run: Run) -> Limits:
    """Return the limits that a running attempt started with.

    Without stored limits, return the schedule's.
    """
    if stored := _stored(run):
        return Limits._make(stored[name] for name in Limits._fields)
    return Limits.of(run.schedule or Schedule())


def placement_of(run: Run) -> Placement | None:
    """Return where a running attempt executes, if its node has reported that."""
    stored = _stored(run)
    return Placement._make(stored[name] for name in Placement._fields) if stored else None


def timeout_at(run: Run) -> datetime | None:
    """Return when a running attempt times out, or None if it has no timeout."""
    limits = limits_of(run)
    periods = (
        (run.started_at, limits.run_timeout_seconds),
        (run.first_started_at, limits.total_timeout_seconds),
    )
    ends = [start + timedelta(seconds=limit) for start, limit in periods if start and limit]
    return min(ends, default=None)


def is_forced(run: Run) -> bool:
    """Return whether a user has requested a forced stop."""
    return isinstance(run.details, dict) and FORCED_STOP in run.details


def _stored(run: Run) -> dict[str, Any] | None:
    # A run without a node may be waiting for a task that it sent to Celery or a task backend.
    # Ignore its stored limits, because it follows the schedule's current timeout.
    if run.node_id is None or not isinstance(run.details, dict):
        return None
    return run.details.get(EXECUTION)
