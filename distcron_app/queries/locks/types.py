"""Value objects for lock reports."""

import dataclasses
import math
from collections.abc import Mapping
from typing import Protocol

from django.utils.translation import gettext as _

from distcron_app.jobs.concurrency_keys import masked_key
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.task_calls import conceals_calls
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.nodes import ALIVE
from distcron_app.locks.base import LockInfo, named_lock_name
from distcron_app.models import Node, Run, Schedule

HEALTHY, EXPIRES, STUCK = "healthy", "expires", "stuck"

# The backends whose locks have no TTL, because they end with their database session.
SESSION_BACKENDS = frozenset({"database"})
NAMED_LOCK_PREFIX = named_lock_name("")
_PREFIX_LENGTH = 8


class QuorumMember(Protocol):
    """One instance of a quorum. ``cause`` says why it is not "up"."""

    alias: str
    state: str
    cause: str


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LevelState:
    """The status of a lock level. ``ping_ms`` is None if its backend is unavailable.

    ``members`` are the quorum's instances, and empty for other backends.
    """

    name: str
    backend: str
    ping_ms: float | None = None
    problem: str = ""
    members: tuple[QuorumMember, ...] = ()

    @property
    def answers(self) -> bool:
        """Return True if the backend is available, so its locks are known."""
        return self.ping_ms is not None

    @property
    def response_text(self) -> str:
        """Describe the response time, in whole milliseconds to keep it stable on refresh."""
        return _("responds in %d ms") % math.ceil(self.ping_ms or 0)

    @property
    def quorum(self) -> int:
        """Return how many instances must grant a lock, or 0 if the level has no quorum."""
        return len(self.members) // 2 + 1 if self.members else 0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class HeldLock:
    """A lock and its holder, for display.

    ``info`` is None if an active run should hold the lock, but it is missing or its backend is
    unavailable. ``node_state`` is empty if the node is unknown. ``in_session`` is True for a
    database session lock.
    """

    name: str
    level: str
    info: LockInfo | None = None
    schedule: Schedule | None = None
    run: Run | None = None
    node: Node | None = None
    node_state: str = ""
    verdict: str = ""
    why: str = ""
    in_session: bool = False
    # Set if this is the lock of a concurrency key. ``schedule`` is then one of the schedules that
    # share the key.
    concurrency_key: str = ""

    @property
    def shown_key(self) -> str:
        """Return the concurrency key with its secrets masked."""
        source = self.run or self.schedule
        if source is None or not self.concurrency_key:
            return self.concurrency_key
        return masked_key(self.concurrency_key, source.job, source.arguments)

    @property
    def is_concealed(self) -> bool:
        """Return whether a task may have built the name from data that the reader may not see."""
        return self.name.startswith(NAMED_LOCK_PREFIX) and conceals_calls() and TASKS.is_used

    @property
    def shown_name(self) -> str:
        """Return the lock name, masked if it is concealed or the hash of a masked key."""
        if self.shown_key == self.concurrency_key and not self.is_concealed:
            return self.name
        return f"{self.name.partition(':')[0]}:{MASK}"

    @property
    def handle(self) -> str:
        """Return the identifier for the CLI: the schedule key, or else the lock name."""
        return self.name if self.schedule is None else self.schedule.key

    @property
    def label(self) -> str:
        """Return the schedule name, the concurrency key or the name passed to ``lock()``."""
        if self.schedule is not None:
            return self.schedule.name
        return self.shown_key or self.shown_name.removeprefix(NAMED_LOCK_PREFIX)

    @property
    def names(self) -> tuple[str, ...]:
        """Return the names that a user may enter for this lock, preferred one first."""
        if self.schedule is None:
            return (self.label, self.name)
        return (self.handle, self.name, self.label)

    @property
    def job_schedule(self) -> Schedule | None:
        """Return the schedule or task whose job has taken this lock with ``lock()``."""
        return self.run.schedule if self.run and self.name.startswith(NAMED_LOCK_PREFIX) else None

    @property
    def holder(self) -> str:
        """Return the label of the holder, or "" if it is unknown. A job's holder is its node."""
        if self.job_schedule and self.node:
            return self.node.name
        return self.info.note if self.info else ""

    @property
    def owner_prefix(self) -> str:
        """Return the start of the owner token, or "" if it is unknown."""
        token = self.info.owner_token if self.info else None
        return (token or "")[:_PREFIX_LENGTH]

    @property
    def holder_is_alive(self) -> bool | None:
        """Return whether the holder's node is alive, or None if the node is unknown."""
        return self.node_state in ALIVE if self.node_state else None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockReport:
    """The lock levels, and the locks held at the available ones, least healthy first."""

    levels: tuple[LevelState, ...]
    locks: tuple[HeldLock, ...]

    @property
    def unknown(self) -> tuple[LevelState, ...]:
        """Return the levels whose backend is unavailable, so that their locks are not known."""
        return tuple(level for level in self.levels if not level.answers)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BackendSnapshot:
    """One backend's locks and status."""

    backend: str
    locks: Mapping[str, LockInfo] = dataclasses.field(default_factory=dict)
    ping_ms: float | None = None
    problem: str = ""
    members: tuple[QuorumMember, ...] = ()
