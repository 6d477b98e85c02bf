"""Turn a call of ``enqueue()`` into a queued run, which commits or rolls back with the caller."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.conf import current_environment
from distcron_app.database import tenants
from distcron_app.database.connection import atomic, connection
from distcron_app.jobs import registry
from distcron_app.jobs.concurrency_keys import render_key
from distcron_app.jobs.context import current_context
from distcron_app.jobs.task_calls import CALL, NOT_DEFAULT, TENANT
from distcron_app.lifecycle import task_runs
from distcron_app.models import Schedule
from distcron_app.models.wakeups import announce_task_on_commit
from distcron_app.runtime.lazy import deferred
from distcron_app.task_backend import calls, registration, task_jobs, transactions
from distcron_app.task_backend.framework import has_receivers, invalid_task, signals_named
from distcron_app.task_backend.options import queue_problem
from distcron_app.task_backend.task_class import policy_of
from distcron_app.task_backend.task_jobs import TaskJob

if TYPE_CHECKING:
    from distcron_app.task_backend import checks
    from distcron_app.transfer import task_schedules
else:
    checks = deferred("distcron_app.task_backend.checks")
    task_schedules = deferred("distcron_app.transfer.task_schedules")

# Later times would overflow when they are shown in another time zone.
_LATEST = datetime(9999, 1, 1, tzinfo=UTC)
# How long a committed run waits for its caller's other transactions. The time runs out only if the
# caller has died, and it is then unknown whether they committed.
HOLD = timedelta(hours=1)
# The jobs whose options this process has found valid, by name.
_checked: dict[str, TaskJob] = {}


def enqueue(backend: Any, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Queue a validated task, and return its result. Bad input raises before any write."""
    job = task_jobs.jobs.get(task.module_path)
    if job is None or task.func.__name__ == "<lambda>":
        raise invalid_task(registration.late_problem(task.module_path))
    if problem := queue_problem(task.queue_name):
        raise invalid_task(problem)
    if policy_of(task) != policy_of(job.task):
        message = _("Task %s: a call cannot change its options. Set them on one @task decorator.")
        raise invalid_task(message % task.module_path)
    # The run copies these two options, whereas nodes read the others from the validated schedule.
    if "delivery" in job.options or "concurrency_key" in job.options:
        _check_options(job)
    now = utc_now()
    run_after = _run_after(task, now)
    arguments = calls.dump(task, task_runs.new_result_id(now), job.positional, args, kwargs)
    if not current_environment().runs(""):
        arguments[CALL][NOT_DEFAULT] = True
    if tenant := tenants.active():
        arguments[CALL][TENANT] = tenants.reference(tenant)
    job.mark_call(arguments[CALL])
    template, sender = job.options.get("concurrency_key", ""), _awaiting_schedule(task)
    key = template and render_key(template, job.name, arguments)
    if fields := calls.dump_fields(task, job.task):
        arguments[CALL][calls.FIELDS] = fields
    if job.is_unique:
        arguments[CALL]["unique"] = digest = calls.digest(job, arguments[CALL])
        if job.limits_equal_calls:
            key = f"unique:{digest}"
    priority = int(task.priority) + task_runs.PRIORITY_OFFSET
    new = task_runs.NewTask(
        arguments=arguments,
        queue=task.queue_name,
        priority=task_runs.AWAITED_PRIORITY if sender else priority,
        delivery=job.options.get("delivery", Schedule.Delivery.AT_MOST_ONCE.value),
        concurrency_key=key,
        effective_at=now,
        triggered_by=sender,
    )
    result = calls.load(task, arguments, enqueued_at=calls.in_project_time(now))

    def insert(at: datetime | None) -> None:
        with tenants.using(tenant):
            _publish(functools.partial(_insert, job, new, at), type(backend), result)

    def settle(change: Callable[[str], None]) -> None:
        if not connection.needs_rollback:  # That rollback removes the run.
            with tenants.using(tenant):
                change(result.id)

    def release(result_id: str) -> None:
        task_runs.release_task(result_id, run_after)
        announce_task_on_commit()

    aliases, inserts_now = transactions.awaited()
    if not aliases:
        insert(run_after)
    elif inserts_now:
        transactions.after_commits(
            aliases, lambda: settle(release), on_rollback=lambda: settle(task_runs.withdraw_task)
        )
        insert(max(now + HOLD, run_after or now))
    else:
        transactions.after_commits(aliases, lambda: insert(run_after))
    return result


def _publish(insert: Callable[[], None], sender: type, result: Any) -> None:
    """Insert the run, and let the receivers of ``task_enqueued`` finish before a node sees it."""
    hides = has_receivers("task_enqueued") and connection.get_autocommit()
    failure = None
    with atomic() if hides else contextlib.nullcontext():
        insert()
        try:
            with atomic() if hides else contextlib.nullcontext():
                for signal in signals_named("task_enqueued"):
                    signal.send(sender, task_result=result)
        except Exception as error:  # noqa: BLE001 - a receiver's error must not undo the call
            failure = error
    if not connection.needs_rollback:
        announce_task_on_commit()
    if failure is not None:
        raise failure


def _check_options(job: TaskJob) -> None:
    if _checked.get(job.name) is not job:
        if problems := checks.policy_problems(job):
            raise ImproperlyConfigured(" ".join(problems))
        _checked[job.name] = job


def _run_after(task: Any, now: datetime) -> datetime | None:
    """Return the task's earliest start as an aware time, or None if it may start at once."""
    at: datetime | None = task.run_after
    if at is None:
        return None
    if timezone.is_naive(at):
        at = timezone.make_aware(at, timezone.get_default_timezone())
    if at > _LATEST:
        raise invalid_task(_("run_after must be before the year 9999, got %s.") % at)
    return at if at > now else None


def _awaiting_schedule(task: Any) -> str:
    """Return the key of the schedule whose run is enqueuing this task to wait for it, or ""."""
    context = current_context()
    # A transactional run ends with its commit, and does not wait for the task.
    if context is None or context.is_transactional or context.job not in registry.names():
        return ""
    sent = registry.get(context.job).django_task
    return context.schedule_key if sent is not None and sent.func is task.func else ""


def _insert(job: TaskJob, new: task_runs.NewTask, run_after: datetime | None) -> None:
    queue = functools.partial(task_runs.queue_task, job.options["key"], job.name, new, run_after)
    if queue():
        return
    # Neither ``migrate`` nor a node has stored this task's schedule yet, or a user has deleted it.
    _check_options(job)
    task_schedules.store_task_schedules("enqueue", [job])
    if not queue():
        message = _("Task %(task)s needs the key %(key)r. Rename the schedule that has it.")
        raise ImproperlyConfigured(
            message % {"task": job.options["name"], "key": job.options["key"]}
        )
