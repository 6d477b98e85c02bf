"""The JSON documents of runs and their attempts."""

import dataclasses
from collections.abc import Sequence
from typing import Any

from distcron_app.jobs.commands.command_names import command_line
from distcron_app.jobs.registry import masked_arguments
from distcron_app.jobs.task_calls import CALL
from distcron_app.models import Attempt, Node, Run, RunOutput
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.history.runs import read_run
from distcron_app.queries.json_schema import (
    ANY,
    COUNT,
    DATETIME,
    INTEGER,
    NUMBER,
    OBJECT,
    STRING,
    Document,
    array,
    enum,
    iso,
    nullable,
)
from distcron_app.queries.run_explanations.loading import read_explanation
from distcron_app.queries.run_explanations.states import Explanation, node_name


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RunDetails:
    """A run with its ended attempts, its output and an explanation of its state."""

    run: Run
    attempts: Sequence[Attempt]
    text: RunOutput | None  # The run's output row, with its ``output`` field deferred.
    explanation: Explanation

    @property
    def first_logged_error(self) -> str:
        # Check the run's error count first. While a run waits for a retry, its output row still has
        # the error of the earlier attempt, which must not be shown.
        if self.text is None or not self.run.logged_error_count:
            return ""
        return self.text.first_logged_error or ""


_TASK = Document[Run](
    path=(STRING, lambda run: run.schedule_name),
    result_id=(STRING, lambda run: run.arguments[CALL]["id"]),
    priority=(INTEGER, lambda run: run.arguments[CALL]["priority"]),
)
RUN = Document[Run](
    id=(nullable(INTEGER), lambda run: run.pk),
    schedule=(nullable(STRING), lambda run: run.schedule and run.schedule.key),
    job=(STRING, lambda run: run.job),
    command_line=(nullable(STRING), lambda run: command_line(run.job, run.arguments) or None),
    arguments=(OBJECT, lambda run: masked_arguments(run.arguments, run.job)),
    state=(enum(*Run.State.values), lambda run: run.state),
    reason=(STRING, lambda run: run.reason),
    error=(STRING, lambda run: run.shown_error),
    logged_error_count=(COUNT, lambda run: run.logged_error_count),
    cancel_requested_at=(nullable(DATETIME), lambda run: iso(run.cancel_requested_at)),
    cancel_cause=(STRING, lambda run: run.cancel_cause),
    attempt=(COUNT, lambda run: run.attempt),
    node=(nullable(STRING), lambda run: _node_name(run)),
    node_id=(nullable(STRING), lambda run: run.node_id and str(run.node_id)),
    trigger=(enum(*Run.Trigger.values), lambda run: run.trigger),
    scheduled_at=(nullable(DATETIME), lambda run: iso(run.instant)),
    scheduled_time=(DATETIME, lambda run: iso(run.scheduled_time)),
    backfill=(nullable(INTEGER), lambda run: run.backfill_id),
    served_by=(nullable(INTEGER), lambda run: run.served_by_id),
    due_at=(nullable(DATETIME), lambda run: iso(run.due_at)),
    started_at=(nullable(DATETIME), lambda run: iso(run.started_at)),
    over_limit_at=(nullable(DATETIME), lambda run: iso(run.over_limit_at)),
    finished_at=(nullable(DATETIME), lambda run: iso(run.finished_at)),
    duration_seconds=(nullable(NUMBER), lambda run: run.duration_seconds),
    result=(ANY, lambda run: run.shown_result),
    task=(nullable(_TASK), lambda run: _TASK.serialize(run) if _has_call(run) else None),
)
ATTEMPT = Document[Attempt](
    number=(COUNT, lambda attempt: attempt.number),
    node=(nullable(STRING), lambda attempt: node_name(attempt) or None),
    node_id=(nullable(STRING), lambda attempt: attempt.node_id and str(attempt.node_id)),
    started_at=(nullable(DATETIME), lambda attempt: iso(attempt.started_at)),
    ended_at=(nullable(DATETIME), lambda attempt: iso(attempt.ended_at)),
    reason=(STRING, lambda attempt: attempt.reason),
    error=(STRING, lambda attempt: attempt.shown_error),
    traceback=(STRING, lambda attempt: attempt.traceback or ""),
    logged_error_count=(COUNT, lambda attempt: attempt.logged_error_count or 0),
    first_logged_error=(STRING, lambda attempt: attempt.first_logged_error or ""),
)
RUN_DETAILS = Document[RunDetails](
    run=(RUN, lambda details: RUN.serialize(details.run)),
    why=(STRING, lambda details: details.explanation.why),
    advice=(STRING, lambda details: details.explanation.advice),
    warning=(STRING, lambda details: details.explanation.warning),
    attempts=(array(ATTEMPT), lambda details: ATTEMPT.serialize_all(details.attempts)),
    traceback=(STRING, lambda details: details.text.traceback if details.text else ""),
    first_logged_error=(STRING, lambda details: details.first_logged_error),
)
# In a run's details and attempts, these keys are null if the user may not view output.
OUTPUT_KEYS = ("traceback", "first_logged_error")


def read_run_details(run_id: int, *, with_audit: bool = True) -> RunDetails | None:
    """Return a run's details, or None if it does not exist.

    Without ``with_audit``, they omit the users and reasons that only the audit log holds.
    """
    run, attempts, text = read_run(run_id, has_output=False)
    if run is None:
        return None
    members = read_membership()
    explanation = read_explanation(
        run, members.now, with_audit=with_audit, members=members, attempts=attempts
    )
    return RunDetails(run=run, attempts=attempts, text=text, explanation=explanation)


def serialize_run_details(details: RunDetails, *, with_traceback: bool = True) -> dict[str, Any]:
    """Serialize a run's details. Tracebacks and logged text need ``with_traceback``."""
    data = RUN_DETAILS.serialize(details)
    if not with_traceback:
        for part in (data, *data["attempts"]):
            part.update(dict.fromkeys(OUTPUT_KEYS))
    return data


def _has_call(run: Run) -> bool:
    return run.workload.has_calls and CALL in run.arguments


def _node_name(run: Run) -> str | None:
    # If the node was not joined, query for it, because ``run.node`` raises for a deleted node.
    is_joined = Run._meta.get_field("node").is_cached(run)
    node = run.node if is_joined else Node.objects.filter(runs=run.pk).first()
    return node.name if node else None
