"""Log lost runs and attempts that died with their node, and send their signals."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence

from distcron_app import signals
from distcron_app.database.connection import on_commit
from distcron_app.jobs import registry
from distcron_app.jobs.execution.failure_log import FailureRecord
from distcron_app.jobs.workloads import TASKS
from distcron_app.models import Attempt, Run, Schedule


def report_interrupted(runs: Sequence[Run], attempts: Sequence[Attempt]) -> None:
    """Report runs that were just recovered, once the current transaction has committed."""
    if ended := [(run.job, run.pk) for run in runs if run.workload is TASKS and run.is_final]:
        on_commit(functools.partial(report_ended_tasks, ended))
    died = {attempt.run_id for attempt in attempts if attempt.reason == Run.Reason.NODE_DIED}
    runs = [run for run in runs if run.state == Run.State.LOST or run.pk in died]
    schedules = Schedule.objects.filter(pk__in={run.schedule_id for run in runs})
    keys = dict(schedules.values_list("pk", "key"))
    for run in runs:
        key = keys.get(run.schedule_id or 0, run.schedule_name)
        on_commit(functools.partial(_report, run, key))


def report_ended_tasks(runs: Iterable[tuple[str, int]]) -> None:
    """Send ``task_finished`` for the (job, run id) pairs that have failed without their worker."""
    by_job: dict[str, list[int]] = {}
    for name, run_id in runs:
        by_job.setdefault(name, []).append(run_id)
    for name, run_ids in by_job.items():
        if name in registry.names() and (report := registry.get(name).after_interruption):
            report(run_ids)


def _report(run: Run, schedule_key: str) -> None:
    record = functools.partial(FailureRecord, schedule_key, run.pk, run.job, run.attempt)
    if run.state != Run.State.LOST:
        record("failed", Run.Reason.NODE_DIED.value, "").log_in_background()
        return
    record("lost", str(run.reason), run.error).log_in_background()
    signals.emit(signals.run_lost, run_id=run.pk, schedule_id=run.schedule_id, node_id=run.node_id)
