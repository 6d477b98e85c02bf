"""Values shared by the jobs that send a task to another queue and the nodes that track it."""

import dataclasses
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from fnmatch import fnmatchcase
from typing import Any, Literal

from django.utils.translation import gettext as _

from distcron_app.jobs.context import write_output

_SENT_ONLY = "sent only"

# The W3C traceparent of the current attempt, which tracing middleware sets.
current_traceparent: ContextVar[str] = ContextVar("distcron_traceparent", default="")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SentTask:
    """The receipt for a sent task. It is the run's result until the task's outcome replaces it.

    The fields with a default are stored only if they are set.
    """

    task: str
    task_id: str
    # Whether the queue stores an outcome that nodes can read.
    tracked: bool
    # True if the task's class sent nothing and returned an existing task, which this run must not
    # revoke.
    is_duplicate: bool = False
    # True if the message expires at the run's timeout, rather than at a time that the user chose.
    expires_at_timeout: bool = False
    # A task ID can be reused, so the result backend may still hold the outcome of an earlier task
    # with this ID. This is the time of that outcome, or "" if there was none. An outcome with this
    # time is ignored.
    stale_outcome_at: str = ""
    # The W3C trace context in which the task was sent. Its outcome is recorded in the same trace.
    traceparent: str = dataclasses.field(default_factory=current_traceparent.get)

    def report(self) -> dict[str, Any]:
        """Write the task id to the run's output, and return the job's result."""
        fields = {k: v for k, v in dataclasses.asdict(self).items() if v or k == "tracked"}
        if self.is_duplicate:
            message = _("Nothing was sent: %(task)s returned the existing task %(task_id)s.")
        else:
            message = _("Sent the task %(task)s with the ID %(task_id)s.")
        write_output(message % fields + "\n")
        return {"outcome": _SENT_ONLY, **fields}

    @classmethod
    def from_result(cls, result: object) -> SentTask | None:
        """Return the receipt in a run's result, or None for any other result."""
        if not isinstance(result, Mapping) or result.get("outcome") != _SENT_ONLY:
            return None
        match result:
            case {"task": str(task), "task_id": str(pk), "tracked": tracked}:
                return cls(
                    task=task,
                    task_id=pk,
                    tracked=bool(tracked),
                    is_duplicate=bool(result.get("is_duplicate")),
                    expires_at_timeout=bool(result.get("expires_at_timeout")),
                    stale_outcome_at=str(result.get("stale_outcome_at", "")),
                    traceparent=str(result.get("traceparent", "")),
                )
        return None


def report_not_sent(task: str) -> dict[str, Any]:
    """Write to the run's output that there is no task to wait for, and return the job's result."""
    message = _("Nothing was sent: the class of %s declined, as it may for a duplicate.")
    write_output(message % task + "\n")
    return {"outcome": "not sent", "task": task}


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
