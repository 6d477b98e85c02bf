"""Permission names, and the permissions that jobs and their arguments require."""

from collections.abc import Iterable, Mapping
from typing import Any

from django.core.exceptions import PermissionDenied
from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractUser, AnonymousUser

from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.conversion import to_json
from distcron_app.jobs.defined import all_definitions
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.models import Schedule

RUN_SCHEDULE = "distcron.run_schedule"
BACKFILL_SCHEDULE = "distcron.backfill_schedule"
PAUSE_SCHEDULE = "distcron.pause_schedule"
CANCEL_RUN = "distcron.cancel_run"
DRAIN_NODE = "distcron.drain_node"
MANAGE_MAINTENANCE = "distcron.change_maintenance"
ADD_SCHEDULES = "distcron.add_schedule"
MANAGE_SCHEDULES = "distcron.change_schedule"
DELETE_SCHEDULES = "distcron.delete_schedule"
VIEW_DASHBOARD = "distcron.view_dashboard"
VIEW_SCHEDULES = "distcron.view_schedule"
VIEW_RUNS = "distcron.view_run"
VIEW_OUTPUT = "distcron.view_output"
VIEW_LOCK = "distcron.view_lock"
FORCE_RELEASE_LOCK = "distcron.force_release_lock"
SILENCE_FAILURE = "distcron.silence_failure"
PRUNE_RUNS = "distcron.delete_run"

# The argument with which each built-in job chooses what it runs.
_TARGET_ARGUMENTS = {MANAGEMENT_COMMAND: "command", SHELL_COMMAND: "argv", CELERY_TASK: "task"}


class MissingPermission(PermissionDenied):
    """The user lacks a permission that the action requires."""

    def __init__(self, username: str, permission: str) -> None:
        message = _("User %(user)s lacks the permission %(permission)s.")
        super().__init__(message % {"user": username, "permission": permission})
        self.permission = permission


def require(user: Any, required: Iterable[str]) -> None:
    """Raise MissingPermission for the first permission that the user lacks.

    A ``user`` of None may do anything.
    """
    for permission in () if user is None else required:
        if not user.has_perm(permission):
            raise MissingPermission(user.get_username(), permission)


def job_permission(job: str) -> str | None:
    """Return the permission that a job requires, or None if it has none or is unknown."""
    try:
        return registry.get(job).permission
    except UnknownJob:
        return None


def job_permissions(jobs: Iterable[str]) -> list[str]:
    """Return the permissions that these jobs require."""
    return sorted(set(filter(None, map(job_permission, set(jobs)))))


def key_permissions() -> dict[str, list[str]]:
    """Map each parent key in an ``after()`` to the permissions of its followers' jobs.

    A user needs them to give a schedule that key, because the schedule then becomes the parent and
    decides when those jobs run.
    """
    required: dict[str, list[str]] = {}
    for _key, job, definition in all_definitions():
        if definition.after and job.permission:
            required.setdefault(definition.after.parent, []).append(job.permission)
    return required


def run_permissions(schedules: Iterable[Schedule], arguments: Any) -> list[str]:
    """Return the further permissions needed to run these schedules with ``arguments``.

    None stands for the schedules' own arguments. Choosing another command, program or task for a
    built-in job counts as editing the schedule.
    """
    batch = list(schedules)
    is_edit = arguments is not None and any(
        _target(each.job, arguments) != _target(each.job, each.arguments) for each in batch
    )
    return [*job_permissions(each.job for each in batch), *([MANAGE_SCHEDULES] if is_edit else [])]


def catch_up_permissions(schedules: Iterable[Schedule]) -> list[str]:
    """Return the permissions needed to backfill the runs that these schedules missed."""
    return [BACKFILL_SCHEDULE, *job_permissions(schedule.job for schedule in schedules)]


def may_catch_up(user: AbstractUser | AnonymousUser, schedules: Iterable[Schedule]) -> bool:
    """Return whether the user may backfill the runs that these schedules missed."""
    return all(user.has_perm(permission) for permission in catch_up_permissions(schedules))


def _target(job: str, arguments: Any) -> Any:
    if job not in _TARGET_ARGUMENTS or not isinstance(arguments, Mapping):
        return None
    value = to_json(arguments.get(_TARGET_ARGUMENTS[job]))
    return value[:1] if isinstance(value, list) else value
