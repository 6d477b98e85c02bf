"""Turn the calls of a task into queued runs, which commit or roll back with the caller."""

import contextlib
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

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
from distcron_app.jobs.task_calls import CALL, DIGEST, NOT_DEFAULT, TENANT, equal_calls_key
from distcron_app.lifecycle import task_runs
from distcron_app.models import Schedule
from distcron_app.models.wakeups import announce_task_on_commit
from distcron_app.task_backend import calls, registration, task_jobs, transactions
from distcron_app.task_backend.framework import has_receivers, invalid_task, signals_named
from distcron_app.task_backend.options import queue_problem
from distcron_app.task_backend.task_class import policy_of
from distcron_app.task_backend.task_jobs import TaskJob
lazy from distcron_app.task_backend import checks
lazy from distcron_app.transfer import task_schedules

# Later times would overflow when they are shown in another time zone.
_LATEST = datetime(9999, 1, 1, tzinfo=UTC)
# How long a committed run waits for its caller's other transactions. The time runs out only if the
# caller has died, and it is then unknown whether they committed.
HOLD = timedelta(hours=1)
# The jobs whose options this process has found valid, by name.
_checked: dict[str, TaskJob] = {}

# The positional and the keyword arguments of one call.
type Passed = tuple[Sequence[Any], Mapping[str, Any]]


def read_calls(task: Any, given: Iterable[Any]) -> list[Passed]:
    """Return the arguments of each call given to ``enqueue_many()``. Raise TypeError."""
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise _not_calls(task, "calls", given)
    passed: list[Passed] = []
    for index, each in enumerate(given):
        if isinstance(each, tuple | list):
            passed.append((tuple(each), {}))
        elif isinstance(each, Mapping) and all(isinstance(name, str) for name in each):
            passed.append(((), dict(each)))
        else:
            raise _not_calls(task, f"calls[{index}]", each)
    return passed


def _not_calls(task: Any, name: str, value: object) -> TypeError:
    message = _(
        "Task %(task)s: %(name)s is of type %(type)s. Give each call as a tuple of arguments or a "
        "dictionary of argument names, as in [(7,), (8,)] or [{'pk': 7}, {'pk': 8}]."
    )
    details = {"task": task.module_path, "name": name, "type": type(value).__name__}
    return TypeError(message % details)


def enqueue(backend: Any, task: Any, passed: Sequence[Passed]) -> list[Any]:
    """Queue all calls of a validated task or none, and return their results.

    Bad input raises before any write.
    """
    job, tenant, now = _job_of(task), tenants.active(), utc_now()
    run_after = _run_after(task, now)
    runs = _new_runs(job, task, tenant, passed)
    results = [
        calls.load(task, run.arguments, enqueued_at=calls.in_project_time(run.effective_at))
        for run in runs
    ]

    def insert(at: datetime | None) -> None:
        with tenants.using(tenant):
            _publish(functools.partial(_insert, job, runs, at), type(backend), results)

    def settle(change: Callable[[list[str]], None]) -> None:
        if not connection.needs_rollback:  # That rollback removes the runs.
            with tenants.using(tenant):
                change([result.id for result in results])

    def release(result_ids: list[str]) -> None:
        task_runs.release_tasks(result_ids, run_after)
        announce_task_on_commit()

    aliases, inserts_now = transactions.awaited()
    if not aliases:
        insert(run_after)
    elif inserts_now:
        transactions.after_commits(
            aliases, lambda: settle(release), on_rollback=lambda: settle(task_runs.withdraw_tasks)
        )
        insert(max(now + HOLD, run_after or now))
    else:
        transactions.after_commits(aliases, lambda: insert(run_after))
    return results


def _job_of(task: Any) -> TaskJob:
    """Return the task's job. Raise if the task cannot be enqueued as it is."""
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
    return job


def _new_runs(
    job: TaskJob, task: Any, tenant: Any, passed: Sequence[Passed]
) -> list[task_runs.NewTask]:
    shared: dict[str, Any] = {}
    if not current_environment().runs(""):
        shared[NOT_DEFAULT] = True
    if tenant:
        shared[TENANT] = tenants.reference(tenant)
    if fields := calls.dump_fields(task, job.task):
        shared[calls.FIELDS] = fields
    template, sender = job.options.get("concurrency_key", ""), _awaiting_schedule(task)
    delivery = job.options.get("delivery", Schedule.Delivery.AT_MOST_ONCE.value)
    priority = int(task.priority) + task_runs.PRIORITY_OFFSET
    runs = []
    for args, kwargs in passed:
        # Give each call its own time, because a result is looked up among those of its millisecond.
        now = utc_now()
        arguments = calls.dump(task, task_runs.new_result_id(now), job.positional, args, kwargs)
        call = arguments[CALL]
        call |= shared
        job.mark_call(call)
        key = template and render_key(template, job.name, arguments)
        if job.is_unique:
            call[DIGEST] = calls.digest(job, call)
            if job.limits_equal_calls:
                key = equal_calls_key(call[DIGEST])
        run = task_runs.NewTask(
            arguments=arguments,
            queue=task.queue_name,
            priority=task_runs.AWAITED_PRIORITY if sender else priority,
            delivery=delivery,
            concurrency_key=key,
            effective_at=now,
            triggered_by=sender,
            call_digest=call.get(DIGEST),
        )
        runs.append(run)
    return runs


def _publish(insert: Callable[[], None], sender: type, results: Sequence[Any]) -> None:
    """Insert the runs, and let the receivers of ``task_enqueued`` finish before a node sees one."""
    hides = has_receivers("task_enqueued") and connection.get_autocommit()
    signals, failures = signals_named("task_enqueued"), []
    with atomic() if hides else contextlib.nullcontext():
        insert()
        for result in results:
            try:
                with atomic() if hides else contextlib.nullcontext():
                    for signal in signals:
                        signal.send(sender, task_result=result)
            except Exception as error:  # noqa: BLE001 - a receiver's error must not undo the call
                failures.append(error)
    if not connection.needs_rollback:
        announce_task_on_commit()
    if failures:
        raise failures[0]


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


def _insert(job: TaskJob, runs: Sequence[task_runs.NewTask], run_after: datetime | None) -> None:
    queue = functools.partial(task_runs.queue_tasks, job.options["key"], job.name, runs, run_after)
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
