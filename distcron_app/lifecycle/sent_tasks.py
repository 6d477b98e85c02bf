"""Run state for tasks that were sent to Celery or to a Django task backend.

Such a run stays running, without a node, slot or lock, until any node reads the task's outcome.
Drains and node recovery therefore do not affect it, while overlap policies still count it.
"""

from collections.abc import Sequence

from distcron_app.database.bulk import update_instances
from distcron_app.database.connection import atomic
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.attempts.outcome import FinishResult, finish
from distcron_app.lifecycle.attempts.output import store_output, store_problems
from distcron_app.lifecycle.attempts.ownership import lock_owned, tokens_of
from distcron_app.lifecycle.chains import queue_followers
from distcron_app.lifecycle.repairs.recovery import report_interrupted
from distcron_app.lifecycle.task_runs import with_result_id
from distcron_app.lifecycle.types import Finished
from distcron_app.models import Run, RunOutput, Schedule


def detach_sent(reports: Sequence[Finished]) -> list[Finished]:
    """Clear the node of the runs that sent a task and must now wait for its outcome.

    Return the reports of those runs. They stay running until ``finish_sent()``.
    """
    sent = {report.run_id: report for report in reports if report.result and _is_tracked(report)}
    if not sent:
        return []
    with atomic():
        owned = [sent[pk] for pk in lock_owned(tokens_of(sent.values()), [Run.State.RUNNING])]
        rows = [Run(pk=report.run_id, node=None, result=report.result) for report in owned]
        update_instances(rows, ["node_id", "result"])
        store_output(RunOutput(run_id=report.run_id, output=report.output) for report in owned)
        store_problems(owned)
        _hand_over_keys(owned)
    return owned


def _hand_over_keys(reports: Sequence[Finished]) -> None:
    """Take the concurrency key from each run whose own task needs it, or neither would end."""
    sent = {report.run_id: SentTask.from_result(report.result) for report in reports}
    keyed = Run.objects.filter(pk_in(sent)).exclude(concurrency_key="").order_by()
    for pk, key in keyed.values_list("pk", "concurrency_key") if TASKS.is_used else ():
        task = with_result_id((each := sent[pk]) and each.task_id)
        if key in task.values_list("concurrency_key", flat=True):
            Run.objects.filter(pk=pk).update(concurrency_key="")


def _is_tracked(report: Finished) -> bool:
    sent = SentTask.from_result(report.result)
    is_open = report.state == Run.State.SUCCEEDED and not report.committed
    return is_open and sent is not None and sent.tracked


def finish_sent(report: Finished) -> FinishResult | None:
    """Write a task's outcome. Return None if another node has already done so."""
    pk = report.run_id
    with atomic():
        if not lock_owned(tokens_of([report]), [Run.State.RUNNING]):
            return None
        rows = Run.objects.filter(pk=pk)
        result, details, output = rows.values_list("result", "details", "text__output").get()
        # Only a task on distcron's own backend has a run.
        sent = SentTask.from_result(result)
        task = with_result_id(sent and sent.task_id)
        for task_id, task_output in task.values_list("pk", "text__output"):
            details = (details or {}) | {Run.TASK_RUN: task_id}
            output = (output or "") + (task_output or "")
            can_stand_in = Schedule.objects.filter(pk__in=rows.values("schedule")).exists()
            if report.state == Run.State.CANCELLED or not can_stand_in:
                # This run is no failure, or cannot be retried, so the task counts by itself.
                Run.objects.filter(pk=task_id).update(triggered_by="")
        if report.state != Run.State.LOST:
            # Clear the reference to the sent task, or the run would keep it if it is retried.
            rows.update(result=None, details=details)
            return finish([report._replace(output=(output or "") + report.output)])
        rows.update(
            state=report.state,
            reason=report.reason,
            error=report.error,
            fingerprint=report.reason,
            details=details,
            finished_at=report.finished_at,
        )
        report_interrupted(list(rows), ())
        return FinishResult(accepted=frozenset({pk}), followers_skipped=queue_followers([pk]))
