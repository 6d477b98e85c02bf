"""The terms that the generator, the model and the driver share."""

import math
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from tests.integration.scenarios import times
from tests.integration.scenarios.options import OPTIONS

# A node that is no later than this is on time.
PUNCTUAL = timedelta(seconds=2)
RETRY_LATER = timedelta(seconds=75)

# They share the database. The first is the default of schedules.
ENVIRONMENTS = ("production", "staging")
DEFAULT_RECIPIENTS = ("ops@example.com", "hook")

ORIGINS = ("scheduled", "catch-up", "one-off", "manual", "run --at", "backfill", "chain")
EVENTS = (
    *("automatic retry", "manual retry", "recovery", "overlap", "jitter", "pause", "edit"),
    *("deletion", "deletion during the run", "pruning", "silence", "long break", "environment"),
    *("cancellation", "overrun", "timeout"),
)
# When a node applies the overlap policy to a scheduled run, while a job overruns.
TIMINGS = ("no jitter", "after jitter", "later than jitter")
# The ways in which a schedule could stop without a failed run.
HAZARDS = (
    *("run dropped by an outage of days", "blocked by a hung job", "hung job cancelled"),
    *("timeout added", "timeout changed", "timeout removed", "run held by a pause"),
    *("blocked despite a new timeout", "time due after a pause that ended in an outage"),
    *("run_all partly dropped", "time missed between two visits of a node"),
)
# What happens to tasks, which have the origin "task".
TASK_EVENTS = (
    *("rollback", "deferral", "clock repair", "pause", "cancellation", "manual retry"),
    *("automatic retry", "recovery", "timeout", "pruning", "environment", "long break"),
)
TASK_MODULE = "tests.integration.scenarios.tasks"
BLOCKED_AFTER_SKIPS = 3
# The duration of a job that hangs.
FOREVER = timedelta(days=3650)


class Mismatch(AssertionError):
    """The product did not do what the manual says."""


def expect(condition: object, message: str) -> None:
    if not condition:
        raise Mismatch(message)


def show(value: object) -> str:
    if isinstance(value, datetime):
        return f"{value:%d %b %H:%M:%S.%f}"[:-3]
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name}: {show(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(show, value))}]"
    return str(value)


@dataclass(eq=False)
class Schedule:
    key: str
    when: times.When
    # The job, and the schedule options that were given.
    options: dict[str, Any]
    links: list[tuple[str, Schedule]] = field(default_factory=list)
    # Each scheduled time up to this one has been run or skipped.
    decided_until: datetime = times.EPOCH
    is_paused: bool = False
    paused_until: datetime | None = None
    paused_by_user_at: datetime | None = None
    # Of its automatic runs in any environment, the last to succeed, fail or be lost.
    last_outcome: Run | None = None
    # When its last pause ended, which a node may have noticed later.
    resumed_at: datetime = times.EPOCH
    edited_at: datetime = times.EPOCH
    # When a user's pause, or a limit to other environments, last ended.
    turned_on_at: datetime = times.EPOCH
    # When something last happened that no prediction could know.
    disturbed_at: datetime = times.EPOCH
    deleted_at: datetime | None = None
    # A one-off that pruning may have deleted.
    may_have_expired: bool = False
    id: int | None = None
    fencing_token: int = 0

    def __str__(self) -> str:
        return self.key.rpartition("-")[2]

    def __getitem__(self, name: str) -> Any:
        return self.options.get(name, OPTIONS[name].default)

    def duration(self, name: str) -> timedelta | None:
        return self[name] and timedelta(seconds=self[name])

    @property
    def overlap(self) -> str:
        return self.options.get("overlap", "queue_all" if self.is_one_off else "skip")

    @property
    def max_active(self) -> float:
        is_limited = self.overlap != "allow" or (self.is_task and self["concurrency_key"])
        return self["max_active"] or (1 if is_limited else math.inf)

    @property
    def is_task(self) -> bool:
        return self.options["job"].startswith("task:")

    def scope(self, arguments: dict[str, Any] | None = None) -> str:
        """Return the name that runs share if they can overlap."""
        return self["concurrency_key"].format(**arguments or self.options["arguments"]) or self.key

    @property
    def is_deleted(self) -> bool:
        return self.deleted_at is not None

    @property
    def is_paused_by_user(self) -> bool:
        return self.is_paused and self.paused_by_user_at is not None

    def pause_has_ended(self, now: datetime) -> bool:
        """Return whether it only waits for a node to resume it."""
        return self.paused_until is not None and self.paused_until <= now

    @property
    def asks_for_drops(self) -> bool:
        return self["overlap"] in ("queue_one", "replace")

    @property
    def is_one_off(self) -> bool:
        return isinstance(self.when, datetime)

    def runs_in(self, environment: str) -> bool:
        return (self.options.get("environments") or ENVIRONMENTS[0]) in ("*", environment)

    @property
    def recipients(self) -> set[str]:
        return set(self.options.get("notify", "").split() or DEFAULT_RECIPIENTS)


@dataclass(eq=False)
class Run:
    schedule: Schedule
    origin: str
    scheduled_at: datetime
    job: str
    arguments: dict[str, Any]
    delivery: str
    due_at: datetime
    created_at: datetime
    scope: str
    queue: str
    priority: int
    state: str = "queued"
    reason: str = ""
    result: Any = None
    # When a scheduled time that was not missed would start if no other run were in its way.
    planned_at: datetime | None = None
    # Of times that were skipped together: the last, whether its start deadline had passed, and the
    # later run that was created with them.
    last_time: datetime | None = None
    is_past_deadline: bool = False
    # The user's catchup_max left no room for them.
    is_beyond_catchup_max: bool = False
    made_up_by: Run | None = None
    # Retry jitter chooses a time from this one to ``due_at``.
    earliest_retry_at: datetime | None = None
    # Why a run that has not begun is queued: "jitter", "overlap" or "" for a free node.
    waits_for: str = ""
    # The expected ctx.parent, and the run that it describes.
    parent: dict[str, Any] | None = None
    parent_run: Run | None = None
    # Where its chained runs and alerts belong, and whether it may start nowhere else.
    environment: str | None = None
    is_bound: bool = False
    attempt: int = 0
    recoveries: int = 0
    was_interrupted: bool = False
    is_asked_to_stop: bool = False
    is_replaced: bool = False
    # A user has retried it, and that attempt has not begun.
    is_retried_manually: bool = False
    was_retried: bool = False
    # Of the latest attempt. It has no end if its node has died.
    started_at: datetime | None = None
    times_out_at: datetime | None = None
    ends_at: datetime | None = None
    checkpoint: Any = None
    error: str = ""
    first_started_at: datetime | None = None
    finished_at: datetime | None = None
    may_be_pruned: bool = False
    is_pruned: bool = False
    # Known once the product has shown them.
    id: int | None = None
    idempotency_key: str | None = None

    def __str__(self) -> str:
        return f"the {self.origin} run of {self.schedule} for {show(self.scheduled_at)}"

    @property
    def is_wanted(self) -> bool:
        return not (self.schedule.is_deleted or self.is_asked_to_stop)

    @property
    def is_open(self) -> bool:
        return self.state in ("queued", "running")

    @property
    def is_active(self) -> bool:
        """A run stays active while it waits for a retry, unless it is a task."""
        return self.state == "running" or (self.is_open and self.attempt > 0 and not self.is_task)

    @property
    def is_broken(self) -> bool:
        return self.state in ("failed", "lost")

    @property
    def is_task(self) -> bool:
        return self.origin == "task"

    @property
    def is_held_by_pause(self) -> bool:
        is_paused = self.schedule.is_paused and not self.schedule.is_deleted
        if self.is_task:
            return self.state == "queued" and is_paused and not self.is_retried_manually
        is_waiting = self.state == "queued" and not self.attempt and self.waits_for != "jitter"
        return is_waiting and is_paused and self.is_scheduled

    @property
    def is_held_up(self) -> bool:
        return (self.waits_for if self.is_open else self.reason) in ("overlap", "expired")

    @property
    def hangs(self) -> bool:
        return self.state == "running" and self.ends_at == self.started_at + FOREVER

    @property
    def became_due_at(self) -> datetime:
        return self.created_at if self.origin == "chain" else self.last_time or self.scheduled_at

    @property
    def is_automatic(self) -> bool:
        return self.origin not in ("manual", "run --at", "backfill")

    @property
    def is_scheduled(self) -> bool:
        return self.is_automatic and self.origin not in ("chain", "task")

    @property
    def first_in_chain(self) -> Run:
        return self.parent_run.first_in_chain if self.parent_run else self


@dataclass(frozen=True)
class Call:
    """A call of ``enqueue()``, in a transaction of its own."""

    number: int
    priority: int
    queue: str
    run_after: datetime | None
    commits: bool

    def __str__(self) -> str:
        return show(vars(self))


@dataclass(frozen=True)
class Fleet:
    size: int = 1
    has_strict_locks: bool = False
    # Empty for all queues.
    queues: tuple[str, ...] = ()
    # If the nodes appear only at intervals: how often, and whether the settings say so.
    interval: timedelta | None = None
    declares_interval: bool = False

    @property
    def trigger_interval(self) -> timedelta:
        return self.interval if self.declares_interval else timedelta()

    def serves(self, queue: str) -> bool:
        return not self.queues or queue in self.queues


@dataclass(frozen=True)
class Behaviour:
    """What a job does in one attempt."""

    # The name of its exception, "crash" if the nodes die, or "" if it returns.
    error: str
    duration: timedelta
    saves_checkpoint: bool
    # Whether it calls ctx.check(), and so stops on request.
    checks: bool


@dataclass(frozen=True)
class Message:
    """One event as a recipient received it. Only a webhook states the exact scheduled time."""

    recipient: str
    event: str
    key: str
    run_id: int | None
    text: str
    scheduled_at: datetime | None = None
    # It raises or resolves the alert of a stalled schedule.
    is_stall: bool = False
    # The number of calls in a task's alert.
    call_count: int = 0

    def is_about(self, run: Run) -> bool:
        return self.run_id == run.id and self.scheduled_at in (None, run.scheduled_at)


class Step:
    """A call of the method ``name``, which both the model and the driver have."""

    def __init__(self, name: str, *arguments: Any) -> None:
        self.name, self.arguments = name, arguments

    def __str__(self) -> str:
        return f"{self.name}({', '.join(map(show, self.arguments))})"

    def apply(self, target: object) -> Any:
        return getattr(target, self.name)(*self.arguments)
