"""The inputs and results of run transitions."""

import dataclasses
from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from distcron_app.conf import current_environment
from distcron_app.jobs.context import EarlierAttempt, ParentRun


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Skip:
    """A scheduled time, or a range of them, that will not run."""

    scheduled_at: datetime
    reason: str
    details: dict[str, Any] | None = None


class ScheduleSnapshot(NamedTuple):
    """The schedule fields that are needed to execute a run.

    Every query derives its columns from this list. Name a new field after its column in Schedule.
    """

    schedule_id: int
    schedule_key: str
    schedule_name: str
    job: str
    arguments: dict[str, Any]
    delivery: str
    max_attempts: int
    priority: int = 0
    isolation: str = "shared"
    run_timeout_seconds: int | None = None
    total_timeout_seconds: int | None = None
    kill_grace_seconds: int = 10
    memory_limit_mb: int | None = None
    queue: str = "default"
    environments: str = ""
    fail_on_logged_error: bool = False

    @property
    def runs_here(self) -> bool:
        """Return whether the schedule starts automatically and alerts in this environment."""
        return current_environment().runs(self.environments)


# The columns of Schedule, in the order of the snapshot's fields.
SNAPSHOT_COLUMNS = tuple(name.removeprefix("schedule_") for name in ScheduleSnapshot._fields)


# The classes that are instantiated once per run are named tuples, because frozen dataclasses are
# several times slower to create.
class PlannedRow(NamedTuple):
    """A run to insert. ``reason`` is empty if it starts now or after its start jitter."""

    scheduled_at: datetime
    due_at: datetime
    reason: str = ""
    details: dict[str, Any] | None = None


class Decision(NamedTuple):
    """The changes that a node wants to write for one due schedule, read at ``version``.

    ``run_at`` is the scheduled time to run, if any; start jitter delays it until ``due_at``.
    ``queue`` holds further scheduled times, each with its earliest start. ``next_run_at`` is None
    if the schedule has no more runs. With ``only_if_active``, the decision applies only if a run is
    active, because the node holds no lock for starting one. ``concurrency_key`` is the rendered
    key, or "". ``snapshot`` and ``seen_fencing_token`` come from the node's last read and allow a
    cheaper claim. With ``digest``, the decision applies only while the schedule has that
    ``DEFINITION_DIGEST``. With ``is_catch_up``, ``run_at`` waits for other runs as ``queue`` does.
    """

    schedule_id: int
    version: int
    seen_next_run_at: datetime
    next_run_at: datetime | None
    owner_token: str
    run_at: datetime | None = None
    due_at: datetime | None = None
    skips: tuple[Skip, ...] = ()
    queue: tuple[tuple[datetime, datetime], ...] = ()
    only_if_active: bool = False
    concurrency_key: str = ""
    snapshot: ScheduleSnapshot | None = None
    seen_fencing_token: int = -1
    digest: int | str | None = None
    is_catch_up: bool = False

    @property
    def is_ordinary(self) -> bool:
        """Return True for one run that starts now, with nothing else to decide or to write."""
        return (
            self.snapshot is not None
            and self.run_at is not None
            and self.due_at == self.run_at
            and not (self.skips or self.queue or self.only_if_active or self.concurrency_key)
        )

    @property
    def rows(self) -> list[PlannedRow]:
        """Return the runs to insert: the skipped ones, the catch-up runs, and then ``run_at``."""
        rows = [
            PlannedRow(each.scheduled_at, each.scheduled_at, each.reason, each.details)
            for each in self.skips
        ]
        rows += [PlannedRow(at, due_at, "catch_up") for at, due_at in self.queue]
        if self.run_at is not None:
            rows.append(PlannedRow(self.run_at, self.due_at or self.run_at))
        return rows


class ClaimedRun(NamedTuple):
    """A run that this node owns. ``state`` is "running" once its start is known to be stored."""

    run_id: int
    scheduled_at: datetime
    due_at: datetime
    state: str
    attempt: int
    fencing_token: int
    owner_token: str
    schedule: ScheduleSnapshot
    # The remaining fields are set only for a run that existed before this claim.
    recoveries: int = 0
    checkpoint: Any = None
    # The latest finished attempt, without its checkpoint.
    earlier: EarlierAttempt | None = None
    # The run that triggered this one.
    parent: ParentRun | None = None
    # The ``exact_result`` of the run's ChainStart.
    parent_result: str = ""
    first_started_at: datetime | None = None
    # True if the run waited for other runs (overlap policy or backfill), so that its start delay is
    # not the node's fault.
    had_to_wait: bool = False
    is_manual: bool = False

    @property
    def attempt_number(self) -> int:
        """Return the number of the attempt that this claim is for, starting at 1."""
        return self.attempt if self.state == "running" else self.attempt + 1

    @property
    def is_first_attempt(self) -> bool:
        return self.attempt_number == 1

    @property
    def attempts_left(self) -> int:
        """Return how many retries remain. A recovery uses none: the node failed, not the job."""
        return self.schedule.max_attempts - (self.attempt_number - self.recoveries)

    def seconds_allowed(self, now: datetime) -> tuple[float | None, str]:
        """Return the timeout of an attempt that starts now, and the message for exceeding it.

        The timeout is None if there is none, and 0 or less if earlier attempts have used it up.
        """
        timeout, total = self.schedule.run_timeout_seconds, self.schedule.total_timeout_seconds
        if total is not None:
            elapsed = (now - (self.first_started_at or now)).total_seconds()
            remaining = total - max(0.0, elapsed)
            if timeout is None or remaining < timeout:
                return remaining, f"it exceeded its total timeout of {total} s"
        if timeout is None:
            return None, ""
        return timeout, f"it exceeded its timeout of {timeout} s"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """Describes why an attempt failed, for the retry policy to decide on.

    ``exceptions`` holds the dotted names of the exception's class and bases, for a group also of
    its members. ``retry_seconds`` is the delay requested by RetryLater. A timeout takes precedence
    over the exception.
    """

    exceptions: tuple[str, ...]
    retry_seconds: float | None = None
    timed_out: bool = False


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SkippedRun:
    """A run that this node recorded as skipped."""

    run_id: int
    schedule_key: str
    scheduled_at: datetime
    reason: str
    details: dict[str, Any] | None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Claimed:
    """The result of a claim: the runs that this node now owns, and those that it skipped.

    ``also_skipped`` counts the runs that were replaced by a newer one or chained to a skipped one.
    """

    runs: tuple[ClaimedRun, ...] = ()
    skipped: tuple[SkippedRun, ...] = ()
    also_skipped: int = 0


class Finished(NamedTuple):
    """The outcome of one attempt, as its node reports it."""

    run_id: int
    fencing_token: int
    owner_token: str
    state: str
    finished_at: datetime
    reason: str = ""
    result: Any = None
    error: str = ""
    fingerprint: str = ""
    output: str = ""
    traceback: str = ""
    # The worker has stored the outcome; only the output remains to be written.
    committed: bool = False
    # Set if the attempt may be retried, which the schedule's retry policy decides.
    failure: Failure | None = None
    logged_error_count: int = 0
    first_logged_error: str = ""
    caveats: Sequence[str] = ()
    # The columns of RunOutput with these names, which only a task has.
    exact_result: str = ""
    exception_class: str = ""
    # The exact form of ``result``, if they differ. It is stored only with the followers' runs.
    chained_result: str = ""

    @property
    def is_plain_success(self) -> bool:
        """Return True for a success that has nothing to store outside the run's own row."""
        texts = self.output or self.traceback or self.exact_result
        extras = texts or self.logged_error_count or self.caveats or self.committed
        return self.state == "succeeded" and not extras

    @property
    def stored_fingerprint(self) -> str | None:
        """Return the key by which failures are grouped, or None if the run did not fail."""
        return (self.fingerprint or self.reason) if self.state == "failed" else None


class Accepted(NamedTuple):
    """The result of storing one outcome.

    ``is_late`` is true if the run had already been marked as lost, and ``is_followed`` if its
    schedule has chain links that may trigger followers.
    """

    is_late: bool
    is_followed: bool
