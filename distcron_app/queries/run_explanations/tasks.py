"""Describe the call of one of Django's tasks."""

import dataclasses
import json
from typing import Any

from distcron_app.jobs import registry
from distcron_app.jobs.secrets.secret_patterns import MASK
from distcron_app.jobs.task_calls import CALL
from distcron_app.models import Run
from distcron_app.workers.output.capture import clean_text

# An argument can have a megabyte, and an open run's page is polled.
_MAX_ARGUMENT_LENGTH = 16_000


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskCall:
    """A task's call for display. ``arguments`` are Python source, and ``priority`` is Django's."""

    path: str
    arguments: list[str]
    result_id: str
    priority: int

    def __str__(self) -> str:
        return f"{self.path}({', '.join(self.arguments)})"


def task_call(run: Run) -> TaskCall | None:
    """Return a task's call with its secrets masked, or None for another run."""
    call = run.arguments.get(CALL) if run.workload.has_calls else None
    if not call:
        return None
    return TaskCall(
        path=run.schedule_name,
        arguments=[MASK] if run.is_concealed else _arguments(run, call),
        result_id=call["id"],
        priority=call["priority"],
    )


def _arguments(run: Run, call: dict[str, Any]) -> list[str]:
    # Take only the order from the exact call, because its values have no masks.
    masked, arguments = registry.masked_arguments(run.arguments, run.job), []
    for position, name in enumerate(map(clean_text, json.loads(call["names"]))):
        value = repr(masked[name]) if name in masked else "…"
        text = value if position < call["positional"] else f"{name}={value}"
        arguments.append(text[:_MAX_ARGUMENT_LENGTH] + "…" * (len(text) > _MAX_ARGUMENT_LENGTH))
    return arguments
