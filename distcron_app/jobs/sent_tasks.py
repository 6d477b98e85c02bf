"""Values shared by the jobs that send a task to another queue and the nodes that track it."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Any, Literal

from django.utils.translation import gettext as _

from distcron_app.jobs import capture

_SENT_ONLY = "sent only"


class UnreadableOutcome(Exception):
    """The backend responded, but the task's result is missing or cannot be decoded."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SentTask:
    """A receipt, which is the run's result until the task's own outcome replaces it."""

    task: str
    task_id: str
    # Whether the queue stores an outcome that nodes can read.
    tracked: bool

    def report(self) -> dict[str, Any]:
        """Write the task id to the run's output, and return the job's result."""
        fields = dataclasses.asdict(self)
        capture.write(_("Sent the task %(task)s with the ID %(task_id)s.") % fields + "\n")
        return {"outcome": _SENT_ONLY, **fields}

    @classmethod
    def from_result(cls, result: object) -> SentTask | None:
        """Return the receipt in a run's result, or None for any other result."""
        match result:
            case {"outcome": outcome, "task": str(task), "task_id": str(pk), "tracked": tracked}:
                if outcome == _SENT_ONLY:
                    return cls(task=task, task_id=pk, tracked=bool(tracked))
        return None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskOutcome:
    """The outcome of a task. Secrets in it are not masked yet."""

    state: Literal["succeeded", "failed", "cancelled", "lost"]
    reason: str = ""
    result: Any = None
    error: str = ""
    traceback: str = ""
    exception_class: type[BaseException] | None = None


def is_allowed(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a task's name is in an allowlist of names and shell-style patterns."""
    return any(name == pattern or fnmatchcase(name, pattern) for pattern in patterns)
