"""Leave the work that a sync has just written for newer code to the nodes that will load it.

``migrate`` changes the schedules before the nodes are restarted. For the deploy allowance after
that, a node does not fail a run whose arguments its own version of the job refuses.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from distcron_app.conf import Config
from distcron_app.database.exact_json import same_value
from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.lifecycle import pk_in
from distcron_app.models import Run
from distcron_app.scheduler.due import DueSchedule, QueuedRun

# The time for which waiting work stays out of this node's polls.
RECHECK_SECONDS = 2.0


def is_newly_synced(synced_at: datetime | None, now: datetime, config: Config) -> bool:
    """Return whether the deploy allowance of a schedule in code is still running."""
    if synced_at is None:
        return False
    return (now - synced_at).total_seconds() < config.deploy_allowance_seconds


def refused_schedules(rows: Sequence[DueSchedule], config: Config) -> set[int]:
    """Return the due schedules that wait for new code."""
    return {
        row.pk
        for row in rows
        if is_newly_synced(row.cached.synced_at, row.now, config)
        and _refuses(row.cached.snapshot.job, row.cached.snapshot.arguments, config)
    }


def refused_runs(rows: Sequence[QueuedRun], config: Config) -> set[int]:
    """Return the queued runs that wait for new code, such as chained ones."""
    ids = [row.pk for row in rows if is_newly_synced(row.synced_at, row.now, config)]
    if not ids:
        return set()
    runs = Run.objects.filter(pk_in(ids)).order_by()
    refused = set()
    for pk, job, arguments, current in runs.values_list(
        "pk", "job", "arguments", "schedule__arguments"
    ):
        # Other arguments are from before the sync, so newer code would not accept them either.
        if same_value(arguments, current) and _refuses(job, arguments, config):
            refused.add(pk)
    return refused


def _refuses(job: str, arguments: Any, config: Config) -> bool:
    # The workers of a fresh node load the host's current code, which the node itself lacks.
    if config.worker_start_method == "fresh":
        return False
    try:
        registry.get(job).check(arguments)
    except InvalidArguments:
        return True
    except Exception:  # noqa: BLE001 - the worker reports the error of a job's validator
        return False
    return False
