"""Decide whether a run has to wait for the code of a deploy.

``migrate`` changes the schedules before the nodes and Celery workers are restarted. During the
deploy allowance that follows, a node or worker does not fail a run just because its own version of
the job is missing or rejects the arguments.
"""

from datetime import datetime
from typing import Any

from distcron_app.conf import Config
from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.jobs.background_validation import check_arguments, is_undecided
from distcron_app.models import Schedule

# The fields of a schedule that ``awaits_new_code()`` reads, besides its job and arguments.
SYNC_FIELDS = ("defined_in", "updated_at")


def is_newly_synced(synced_at: datetime | None, now: datetime, config: Config) -> bool:
    """Return whether a sync changed the schedule so recently that nodes may lack its code.

    That period is the deploy allowance. ``synced_at`` is None for a schedule that is not in code.
    """
    if synced_at is None:
        return False
    return (now - synced_at).total_seconds() < config.deploy_allowance_seconds


def refuses_arguments(job: str, arguments: Any) -> bool:
    """Return whether this process has the job, and it rejects these arguments or still may."""
    try:
        found = registry.get(job)
        if is_undecided(found, arguments, is_urgent=True):
            return True
        check_arguments(found, arguments)
    except InvalidArguments:
        return True
    except Exception:  # noqa: BLE001 - the worker reports the error of a job's validator
        return False
    return False


def awaits_other_code(job: str, arguments: Any, late_seconds: float, config: Config) -> bool:
    """Return whether a task's call does not fit this process's code, and may wait for other code.

    The web servers may be restarted before or after the nodes, so the call waits for the deploy
    allowance from its due time. After that it is started, and fails with Python's TypeError.
    """
    is_refused = registry.get(job).refuses_call(arguments)
    return is_refused and late_seconds < config.deploy_allowance_seconds


def awaits_new_code(schedule: Schedule, now: datetime, config: Config) -> bool:
    """Return whether a recent sync set a job or arguments that this process cannot run."""
    if not (schedule.defined_in and is_newly_synced(schedule.updated_at, now, config)):
        return False
    is_unknown = schedule.job not in registry.names()
    return is_unknown or refuses_arguments(schedule.job, schedule.arguments)
