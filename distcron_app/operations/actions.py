"""One definition for each action that a user can perform.

The admin, the dashboard, the CLI and the API collect an action's options and call ``perform()``.
That checks the permissions and calls the operation, which validates the options and writes the
change together with its audit entry. For a selection, they call ``selections.change()``.
"""

import dataclasses
import inspect
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from django.db.models import QuerySet
from django.utils.functional import Promise
from django.utils.translation import ngettext_lazy

from distcron_app.lifecycle import audit
from distcron_app.models import Backfill, Run, Schedule
from distcron_app.operations import (
    alerts,
    backfills,
    edits,
    locks,
    maintenance,
    nodes,
    pauses,
    permissions,
    pruning,
    reverts,
    runs,
    silences,
    steps,
)
from distcron_app.operations.actor import InvalidInput as InvalidInput
from distcron_app.operations.batches import Batch, with_count
from distcron_app.operations.permissions import MissingPermission as MissingPermission
from distcron_app.queries.scheduling.related_rows import (
    delete_permissions,
    deleted_with,
    deleted_with_each,
)
from distcron_app.text.language import gettext_lazy as _

type Options = Mapping[str, Any]


@dataclasses.dataclass(frozen=True, kw_only=True, eq=False)
class Action[**P, R]:
    """An operation and the rules for offering it to a user.

    The *target* is the operation's first argument: one object or several. A ``Batch`` stands for
    a selection, whose objects are checked one by one later.
    """

    label: Promise
    description: Promise | str = ""
    operation: Callable[P, R]
    permission: str
    # Returns the further permissions that depend on the target objects or the options.
    extra_permissions: Callable[[Iterable[Any], Options], list[str]] | None = None
    # Applying the action to a selection also requires this permission, because the confirmation
    # page reveals the same data as the list of those objects.
    view_permission: str = permissions.VIEW_SCHEDULES
    requires_reason: bool = False
    # Returns False for an object that the action would not change.
    applies_to: Callable[[Any], bool] = lambda _target: True

    def selects(self, target: Any, batch: Batch) -> bool:
        """Return whether the action would change this object of a selection."""
        return self.applies_to(target)

    def summarize(self, batch: Batch) -> tuple[str, str]:
        """Return the messages for the changed and the unchanged objects; either may be blank."""
        return "", ""

    def missing_permission(self, user: Any, target: Any = None, /, **options: Any) -> str | None:
        """Return the first required permission that the user lacks, or None.

        Nothing is required if ``user`` is None: a shell user has access to the database anyway.
        """
        if user is None:
            return None
        required = [self.permission]
        if isinstance(target, Batch):
            required.append(self.view_permission)
        elif self.extra_permissions and target is not None:
            batch = target if isinstance(target, Iterable) else [target]
            required += self.extra_permissions(batch, options)
        return _first_missing(user, required)

    def allows(self, user: Any, target: Any = None, /, **options: Any) -> bool:
        """Return whether the user may perform the action."""
        return self.missing_permission(user, target, **options) is None

    def check(self, user: Any, target: Any = None, /, **options: Any) -> None:
        """Raise MissingPermission unless the user may perform the action."""
        if permission := self.missing_permission(user, target, **options):
            raise MissingPermission(user.get_username(), permission)

    def refusal(self, user: Any, target: Any, /, **options: Any) -> str:
        """Return why the user may not perform the action, or ""."""
        return _refusal(user, self.missing_permission(user, target, **options))

    def refusals(self, user: Any, rows: Sequence[Any], /, **options: Any) -> list[str]:
        """Return the ``refusal()`` for each object."""
        return [self.refusal(user, row, **options) for row in rows]

    def permitted[T](
        self, user: Any, rows: Iterable[T], batch: Batch, /, **options: Any
    ) -> list[T]:
        """Return the objects that the user may change. Count the rest as skipped in ``batch``."""
        rows = list(rows)
        refusals = list(zip(rows, self.refusals(user, rows, **options), strict=True))
        for _row, refusal in refusals:
            batch.skip(refusal, bool(refusal))
        return [row for row, refusal in refusals if not refusal]

    def perform(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Check the permissions of the ``user`` argument, then call the operation."""
        if "user" not in kwargs:
            raise TypeError("Pass the acting user, or user=None for a trusted caller.")
        call = inspect.signature(self.operation).bind(*args, **kwargs)
        name, target = next(iter(call.arguments.items()))
        if isinstance(target, Iterator):
            # Convert the iterator to a list, because the permission check would exhaust it.
            target = call.arguments[name] = list(target)
        self.check(kwargs["user"], target, **call.arguments)
        return self.operation(*call.args, **call.kwargs)


@dataclasses.dataclass(frozen=True, kw_only=True, eq=False)
class BulkAction[**P, R](Action[P, R]):
    """An action that changes the objects of a selection together."""

    step: steps.Step
    # Returns the queryset that loads the objects for ``step``. A few fields are enough, because
    # operations read a schedule again under its lock.
    rows: Callable[[], QuerySet[Any]] = lambda: Schedule.objects.only("job")
    # If a filter selected the objects, the action changes only those in these states.
    states: Collection[str] = ()
    is_newest_first: bool = False
    # Lazy plural messages that take a count: the confirmation question, and the results for changed
    # and unchanged objects.
    question: Any = None
    changed: Any
    unchanged: Any = None

    def selects(self, target: Any, batch: Batch) -> bool:
        is_left = batch.is_by_filter and self.states and target.state not in self.states
        return not is_left and self.applies_to(target)

    def summarize(self, batch: Batch) -> tuple[str, str]:
        return (
            with_count(self.changed, batch.changed) if batch.changed else "",
            with_count(self.unchanged, batch.unchanged) if batch.unchanged else "",
        )


class _Deletion[**P, R](BulkAction[P, R]):
    """The delete action, which checks the project's related rows once for all schedules."""

    def refusals(self, user: Any, rows: Sequence[Any], /, **options: Any) -> list[str]:
        if user is None or not self.allows(user):
            return [self.refusal(user, None)] * len(rows)
        related = deleted_with_each(row.pk for row in rows)
        required = (delete_permissions(related.get(row.pk, ())) for row in rows)
        return [_refusal(user, _first_missing(user, names)) for names in required]


def _first_missing(user: Any, required: Iterable[str]) -> str | None:
    return next((name for name in required if not user.has_perm(name)), None)


def _refusal(user: Any, permission: str | None) -> str:
    return str(MissingPermission(user.get_username(), permission)) if permission else ""


def _runs() -> QuerySet[Run]:
    return Run.objects.defer("checkpoint", "result")


def _job_permissions(targets: Iterable[Schedule | Run], _options: Options) -> list[str]:
    return permissions.job_permissions(target.job for target in targets)


def _run_permissions(schedules: Iterable[Schedule], options: Options) -> list[str]:
    return permissions.run_permissions(schedules, options.get("arguments"))


def _backfill_permissions(schedules: Iterable[Schedule], options: Options) -> list[str]:
    request = options.get("request")
    return permissions.run_permissions(schedules, request and request.arguments)


def _resume_permissions(schedules: Iterable[Schedule], options: Options) -> list[str]:
    if options.get("missed") in Schedule.CatchUp.values:
        return permissions.catch_up_permissions(schedules)
    return _job_permissions(schedules, options)


def _delete_permissions(schedules: Iterable[Schedule], _options: Options) -> list[str]:
    """Return the permissions to delete the project's rows that would go with the schedules."""
    return delete_permissions(deleted_with(schedule.pk for schedule in schedules))


def _revert_permissions(schedules: Iterable[Schedule], options: Options) -> list[str]:
    """Return the permissions that a revert needs besides the one to change schedules.

    They are those for viewing the audit log, for the current and the restored job, and for using a
    restored key.
    """
    entry = options.get("entry")
    restored_job = entry and (entry.before or {}).get("job")
    jobs = [job for schedule in schedules for job in (schedule.job, restored_job) if job]
    restored_key = (entry.before or {}).get("key", "") if entry else ""
    of_key = permissions.key_permissions().get(restored_key, ()) if restored_key else ()
    return [audit.VIEW_PERMISSION, *permissions.job_permissions(jobs), *of_key]


# Schedules
RUN_NOW = Action(
    label=_("Run now"),
    description=_("Queues a manual run, which starts when a node has a free slot."),
    operation=runs.run_now,
    permission=permissions.RUN_SCHEDULE,
    extra_permissions=_run_permissions,
)
PAUSE = BulkAction(
    label=_("Pause"),
    description=_(
        "No scheduled runs start and chained runs are skipped, but active runs and their retries "
        "continue."
    ),
    operation=pauses.pause,
    permission=permissions.PAUSE_SCHEDULE,
    requires_reason=True,
    applies_to=lambda schedule: schedule.state != Schedule.State.PAUSED,
    step=steps.pause,
    states=steps.PAUSED_BY_FILTER,
    question=ngettext_lazy("Pause %d schedule?", "Pause %d schedules?"),
    changed=ngettext_lazy("%d schedule was paused.", "%d schedules were paused."),
    unchanged=ngettext_lazy("%d schedule was already paused.", "%d schedules were already paused."),
)
RESUME = BulkAction(
    label=_("Resume"),
    description=_("Scheduled runs start again. Choose below how to handle missed runs."),
    operation=pauses.resume,
    permission=permissions.PAUSE_SCHEDULE,
    extra_permissions=_resume_permissions,
    applies_to=lambda schedule: schedule.state == Schedule.State.PAUSED,
    step=steps.resume,
    states=[Schedule.State.PAUSED],
    question=ngettext_lazy("Resume %d schedule?", "Resume %d schedules?"),
    changed=ngettext_lazy("%d schedule was resumed.", "%d schedules were resumed."),
    unchanged=ngettext_lazy("%d schedule was not paused.", "%d schedules were not paused."),
)
BACKFILL = Action(
    label=_("Backfill"),
    description=_(
        "Queues a run for each scheduled time in a past period. The next step shows a preview."
    ),
    operation=backfills.backfill,
    permission=permissions.BACKFILL_SCHEDULE,
    extra_permissions=_backfill_permissions,
    applies_to=lambda schedule: schedule.has_timetable,
)
DUPLICATE = Action(
    label=_("Duplicate"),
    description=_(
        "Copies start paused, so that nothing runs twice. Links to other schedules are not copied."
    ),
    operation=edits.duplicate,
    permission=permissions.ADD_SCHEDULES,
    extra_permissions=_job_permissions,
)
MOVE_TO_ZONE = BulkAction(
    label=_("Change time zone"),
    description=_(
        "Keeps the same local times in another time zone. The next step shows a preview."
    ),
    operation=edits.move_to_zone,
    permission=permissions.MANAGE_SCHEDULES,
    extra_permissions=_job_permissions,
    applies_to=lambda schedule: not schedule.is_in_code,
    step=steps.calling(edits.move_to_zone),
    changed=ngettext_lazy("%d schedule was changed.", "%d schedules were changed."),
    unchanged=ngettext_lazy("%d schedule was not changed.", "%d schedules were not changed."),
)
DELETE = _Deletion(
    label=_("Delete"),
    description=_(
        "The run history is kept. Queued runs are cancelled and running jobs finish. Links to "
        "and from other schedules are deleted."
    ),
    operation=edits.delete_schedules,
    permission=permissions.DELETE_SCHEDULES,
    extra_permissions=_delete_permissions,
    requires_reason=True,
    applies_to=lambda schedule: not schedule.place_in_code,
    step=steps.calling(edits.delete_schedules),
    changed=ngettext_lazy("%d schedule was deleted.", "%d schedules were deleted."),
    unchanged=ngettext_lazy(
        "%d schedule is defined in code. Remove it there, or pause it.",
        "%d schedules are defined in code. Remove them there, or pause them.",
    ),
)
REVERT = Action(
    label=_("Revert change"),
    operation=reverts.revert_change,
    permission=permissions.MANAGE_SCHEDULES,
    extra_permissions=_revert_permissions,
)
REPLAN = Action(
    label=_("Replan"),
    operation=edits.replan,
    permission=permissions.MANAGE_SCHEDULES,
    extra_permissions=_job_permissions,
)
ADD_JITTER = Action(
    label=_("Add start jitter"),
    operation=edits.spread,
    permission=permissions.MANAGE_SCHEDULES,
    extra_permissions=_job_permissions,
)

# Runs
CANCEL_RUN = BulkAction(
    label=_("Cancel run"),
    operation=runs.cancel_run,
    permission=permissions.CANCEL_RUN,
    view_permission=permissions.VIEW_RUNS,
    requires_reason=True,
    applies_to=lambda run: run.state in Run.OPEN_STATES,
    step=steps.cancel,
    rows=_runs,
    states=Run.OPEN_STATES,
    # Cancel the newest runs first. Cancelling the oldest first would start the runs that are queued
    # behind it.
    is_newest_first=True,
    question=ngettext_lazy("Cancel %s run?", "Cancel %s runs?"),
    changed=ngettext_lazy(
        "%s run was cancelled or asked to stop.", "%s runs were cancelled or asked to stop."
    ),
)
FORCE_STOP = Action(
    label=_("Force stop"),
    operation=runs.force_stop,
    permission=permissions.CANCEL_RUN,
    view_permission=permissions.VIEW_RUNS,
    requires_reason=True,
    applies_to=lambda run: run.state == Run.State.RUNNING,
)
RETRY_RUN = BulkAction(
    label=_("Retry"),
    operation=runs.retry_run,
    permission=permissions.RUN_SCHEDULE,
    extra_permissions=_job_permissions,
    view_permission=permissions.VIEW_RUNS,
    applies_to=lambda run: run.is_retryable,
    step=steps.retry,
    rows=_runs,
    states=Run.RETRYABLE_STATES,
    question=ngettext_lazy("Retry %s run?", "Retry %s runs?"),
    changed=ngettext_lazy("%s run is queued for a retry.", "%s runs are queued for a retry."),
)
CANCEL_BACKFILL = Action(
    label=_("Cancel backfill"),
    operation=backfills.cancel_backfill,
    permission=permissions.CANCEL_RUN,
    requires_reason=True,
    applies_to=lambda backfill: backfill.state == Backfill.State.ACTIVE,
)
PRUNE = Action(
    label=_("Prune runs"),
    operation=pruning.prune_history,
    permission=permissions.PRUNE_RUNS,
)
PRUNE_ONE_OFFS = Action(
    label=_("Delete finished one-offs"),
    operation=pruning.prune_one_offs,
    permission=permissions.PRUNE_RUNS,
)
CHANGE_PARTITIONS = Action(
    label=_("Change partitions"),
    operation=pruning.change_partitions,
    permission=permissions.PRUNE_RUNS,
)

# Alerts
SILENCE = Action(
    label=_("Silence"),
    operation=silences.silence_failure,
    permission=permissions.SILENCE_FAILURE,
    requires_reason=True,
)
END_SILENCE = Action(
    label=_("End silence"),
    operation=silences.end_silence,
    permission=permissions.SILENCE_FAILURE,
)
SILENCE_JOB = Action(
    label=_("Silence"),
    operation=silences.silence_job_error,
    permission=permissions.SILENCE_FAILURE,
    requires_reason=True,
)
END_JOB_SILENCE = Action(
    label=_("End silence"),
    operation=silences.end_job_silence,
    permission=permissions.SILENCE_FAILURE,
)
SEND_TEST_ALERT = Action(
    label=_("Send test alert"),
    operation=alerts.send_test_alert,
    permission=permissions.MANAGE_SCHEDULES,
)

# Nodes and locks
RESTART_NODE = Action(
    label=_("Restart node"),
    operation=nodes.restart_node,
    permission=permissions.DRAIN_NODE,
)
DRAIN_NODE = Action(
    label=_("Drain node"),
    operation=nodes.drain_node,
    permission=permissions.DRAIN_NODE,
    requires_reason=True,
)
PAUSE_NODE = Action(
    label=_("Pause node"),
    operation=nodes.pause_node,
    permission=permissions.DRAIN_NODE,
    requires_reason=True,
)
RESUME_NODE = Action(
    label=_("Resume node"),
    operation=nodes.resume_node,
    permission=permissions.DRAIN_NODE,
    applies_to=lambda pause: pause.pk is not None,
)
BEGIN_MAINTENANCE = Action(
    label=_("Start maintenance"),
    operation=maintenance.begin_maintenance,
    permission=permissions.MANAGE_MAINTENANCE,
    requires_reason=True,
)
END_MAINTENANCE = Action(
    label=_("End maintenance"),
    operation=maintenance.end_maintenance,
    permission=permissions.MANAGE_MAINTENANCE,
)
CONFIRM_DATABASE = Action(
    label=_("Confirm database"),
    operation=maintenance.confirm_database,
    permission=permissions.MANAGE_MAINTENANCE,
)
RELEASE_LOCK = Action(
    label=_("Force release"),
    operation=locks.release_lock,
    permission=permissions.FORCE_RELEASE_LOCK,
    requires_reason=True,
)
