"""Describe the run of one of Django's tasks: its call, and why it waits."""

from __future__ import annotations

import dataclasses
import json
from datetime import datetime
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.jobs import registry
from distcron_app.jobs.output.capture import clean_text
from distcron_app.jobs.secrets.secret_patterns import MASK
from distcron_app.jobs.tasks.django_tasks import CALL
from distcron_app.models import Run, Schedule
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.run_explanations.states import Explanation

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
    call = run.arguments.get(CALL) if run.is_task else None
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


def explain_waiting_task(run: Run, now: datetime, members: Membership) -> Explanation:
    """Explain what keeps a queued task from starting, in at most one query.

    ``why`` is empty if the cause is one that any run can have, such as a queue without a node.
    """
    schedule = run.schedule
    if schedule and schedule.state == Schedule.State.PAUSED and run.waits_during_pause:
        return Explanation(
            why=_("Waiting for the task to be resumed."),
            advice=_("Cancel the run if it should not start after the pause."),
        )
    serving = [node for node in members.claiming if node.serves(run.queue)]
    if serving and not any(node.may_run(run.job, run.queue) for node in serving):
        return Explanation(
            why=_("Waiting: no node has this task."),
            advice=_("Restart the nodes with code that has the task, or cancel the run."),
        )
    if run.due_at > now:
        is_deferred = run.reason == Run.Reason.DEFERRED
        if is_deferred and not run.arguments.get(CALL, {}).get("run_after", True):
            return Explanation(why=_("Waiting for its caller to commit on another database."))
        return Explanation(why=_("Deferred by run_after until it is due.") if is_deferred else "")
    if schedule and schedule.active_limit and not Run.objects.filter(pk=run.pk).startable():
        why = _("Waiting: the task is at its limit of concurrent runs (%d).")
        return Explanation(why=why % schedule.active_limit)
    if not serving or members.maintenance:
        return Explanation(why="")
    return Explanation(
        why=_("Waiting for a free slot, behind any tasks that are older or have a higher priority.")
    )
