"""The system checks of the task backend."""

import contextlib
import sys
from collections.abc import Iterator

from django.conf import settings
from django.core.checks import CheckMessage, Warning
from django.urls import get_resolver
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.jobs.checks import definition_problem
from distcron_app.jobs.sending.sent_tasks import is_allowed
from distcron_app.models import Schedule
from distcron_app.task_backend import registration, task_jobs
from distcron_app.task_backend.options import Options, queue_problem
from distcron_app.task_backend.task_class import policy_of
from distcron_app.task_backend.task_jobs import TaskJob
from distcron_app.text.formatting import field_error
from distcron_app.transfer.task_schedules import task_schedule


def check_backend(alias: str) -> list[CheckMessage]:
    """Check one backend's settings. The first backend's check also covers the tasks."""
    options = registration.backends.get(alias)
    if options is None:
        message = _("TASKS[%r]: a subclass of distcron's backend needs OPTIONS['MODULES'].") % alias
        return [definition_problem(message, hint=_("An empty list is enough."), id="distcron.E053")]
    errors = [f"TASKS[{alias!r}]: {problem}" for problem in _setting_problems(alias, options)]
    warnings = list(_unused_patterns(alias, options))
    # Validating lock levels needs valid settings. Another check reports the setting errors.
    if alias == next(iter(registration.backends)) and not conf.setting_errors():
        for job in task_jobs.jobs.values():
            errors += [_on_decorator(job, problem) for problem in job.decorator_problems]
            errors += policy_problems(job)
        warnings += _late_tasks()
    return [*(definition_problem(text, id="distcron.E053") for text in errors), *warnings]


def policy_problems(job: TaskJob) -> list[str]:
    """Return a message for each invalid value in a task's options, which says where it is set."""
    messages = []
    for field, problem in task_schedule(job).problems:
        # A rule about two options may name the one that is not set.
        is_declared = field in policy_of(job.task) or not job.overridden
        describe = _on_decorator if is_declared and field not in job.overridden else _in_policies
        messages.append(describe(job, field_error(Schedule, field, problem)))
    return messages


def _on_decorator(job: TaskJob, problem: str) -> str:
    message = _("Task %(task)s: its @task decorator: %(problem)s")
    return message % {"task": job.options["name"], "problem": problem}


def _in_policies(job: TaskJob, problem: str) -> str:
    message = _("Task %(task)s: OPTIONS['POLICIES'] in TASKS: %(problem)s")
    return message % {"task": job.options["name"], "problem": problem}


def _setting_problems(alias: str, options: Options) -> Iterator[str]:
    yield from (f"OPTIONS: {problem}" for problem in options.problems)
    for name in options.modules:
        if name not in sys.modules:
            yield "OPTIONS: " + _("MODULES: there is no module %r.") % name
    queues = settings.TASKS[alias].get("QUEUES", ())
    if isinstance(queues, str):
        yield _("QUEUES: got %r. Use a list of names.") % queues
    else:
        yield from (f"QUEUES: {problem}" for problem in map(queue_problem, queues) if problem)


def _unused_patterns(alias: str, options: Options) -> Iterator[CheckMessage]:
    for pattern in options.policies:
        if not any(is_allowed(path, [pattern]) for path in task_jobs.jobs):
            message = _("TASKS[%(alias)r]: OPTIONS: POLICIES: %(pattern)r matches no task.")
            yield Warning(
                message % {"alias": alias, "pattern": pattern},
                hint=_("Use the task's dotted path, or a pattern such as 'shop.tasks.*'."),
                id="distcron.W054",
            )


def _late_tasks() -> list[CheckMessage]:
    # Load the views, which may define tasks. Django's own checks report a URLconf that fails.
    with contextlib.suppress(Exception):
        get_resolver().url_patterns  # noqa: B018
    return [
        Warning(
            registration.late_problem(path), hint=_("enqueue() refuses it."), id="distcron.W055"
        )
        for path in sorted(registration.late_paths)
    ]
