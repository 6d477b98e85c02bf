"""The terms that the generator, the model and the driver share."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

START = datetime(2090, 1, 2, 22, 1, tzinfo=UTC)
DAY = timedelta(days=1)
# A node looks at multiples of this after START. The delays below end between them, so that the
# milliseconds that jobs take never decide what is due.
GRID = timedelta(seconds=10)
JITTER = timedelta(seconds=4)
BACKOFF = timedelta(seconds=425)
DEADLINE = timedelta(seconds=185)

# They share the database. The first is the default of schedules.
ENVIRONMENTS = ("production", "staging")
DEFAULT_RECIPIENTS = ("ops@example.com", "hook")

ORIGINS = ("scheduled", "catch-up", "one-off", "manual", "run --at", "backfill", "chain")
EVENTS = (
    *("automatic retry", "manual retry", "recovery", "overlap", "jitter", "pause", "edit"),
    *("deletion", "deletion during the run", "pruning", "silence", "long break", "environment"),
    "cancellation",
)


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
    return str(value)


@dataclass(eq=False)
class Schedule:
    key: str
    # An interval counted from 1970, a one-off's time, or None for a follower.
    when: timedelta | datetime | None
    # The job, and the schedule options that were given.
    options: dict[str, Any]
    links: list[tuple[str, Schedule]] = field(default_factory=list)
    parent: Schedule | None = None
    # Each scheduled time up to this one has been run or skipped.
    decided_until: datetime = START
    is_paused: bool = False
    is_deleted: bool = False
    # A one-off that pruning may have deleted.
    may_have_expired: bool = False
    id: int | None = None
    fencing_token: int = 0

    def __str__(self) -> str:
        return self.key

    @property
    def is_one_off(self) -> bool:
        return isinstance(self.when, datetime)

    def runs_in(self, environment: str) -> bool:
        return (self.options.get("environments") or ENVIRONMENTS[0]) in ("*", environment)

    @property
    def recipients(self) -> set[str]:
        return set(self.options.get("notify", "").split() or DEFAULT_RECIPIENTS)

    @property
    def root(self) -> Schedule:
        return self.parent.root if self.parent else self

    def times(self, after: datetime, until: datetime) -> list[datetime]:
        """Return the scheduled times in (after, until]."""
        if not isinstance(self.when, timedelta):
            return [self.when] if self.when and after < self.when <= until else []
        first = after - (after - datetime(1970, 1, 1, tzinfo=UTC)) % self.when + self.when
        return [first + count * self.when for count in range((until - first) // self.when + 1)]


@dataclass(eq=False)
class Run:
    schedule: Schedule
    origin: str
    scheduled_at: datetime
    job: str
    arguments: dict[str, Any]
    delivery: str
    due_at: datetime
    state: str = "queued"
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
    checkpoint: Any = None
    error: str = ""
    first_started_at: datetime | None = None
    finished_at: datetime | None = None
    may_be_pruned: bool = False
    # Known once the job has seen them.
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
        return self.is_open and self.attempt > 0

    @property
    def is_automatic(self) -> bool:
        return self.origin not in ("manual", "run --at", "backfill")

    @property
    def first_in_chain(self) -> Run:
        return self.parent_run.first_in_chain if self.parent_run else self


@dataclass(frozen=True)
class Message:
    """One event as a recipient received it. Only a webhook states the exact scheduled time."""

    recipient: str
    event: str
    key: str
    run_id: int | None
    text: str
    scheduled_at: datetime | None = None


class Step:
    """A call of the method ``name``, which both the model and the driver have."""

    def __init__(self, name: str, *arguments: Any) -> None:
        self.name, self.arguments = name, arguments

    def __str__(self) -> str:
        return f"{self.name}({', '.join(map(show, self.arguments))})"

    def apply(self, target: object) -> Any:
        return getattr(target, self.name)(*self.arguments)
