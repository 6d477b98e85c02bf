"""Register each task that start-up imports as a job, with one schedule that holds its options.

A node therefore claims only the tasks that its code has, and imports nothing by a stored name.
"""

import hashlib
import inspect
import pkgutil
import re
from collections.abc import Callable, Mapping
from importlib import import_module
from types import ModuleType
from typing import Any

from django.apps import apps
from django.utils.translation import gettext as _

from distcron_app.conf import current_environment
from distcron_app.jobs import registry, task_calls
from distcron_app.jobs.conversion import Parameter, ValueType
from distcron_app.jobs.definitions import Definition
from distcron_app.jobs.sending import django_tasks
from distcron_app.jobs.sending.sent_tasks import is_allowed
from distcron_app.jobs.signature import Signature, call_signature
from distcron_app.jobs.workloads import TASKS
from distcron_app.runtime.lazy import import_if_present
from distcron_app.task_backend.framework import UnusableBackport
from distcron_app.task_backend.options import Options, queue_problem, read_options, read_policy
from distcron_app.task_backend.task_class import policy_of
from distcron_app.task_backend.task_jobs import TaskJob, jobs
lazy from distcron_app.task_backend import execution, interruptions

# Count limits would delete the results of a busy task before anyone has read them.
_DEFAULTS = {"overlap": "allow", "keep_succeeded": 0, "keep_failed": 0}
# Wagtail enqueues several equal calls of these for one change, and they fail if they overlap.
_SERIAL_TASKS = (
    "modelsearch.tasks.insert_or_update_object_task",
    "wagtail.search.tasks.insert_or_update_object_task",
    "wagtail.tasks.update_reference_index_task",
)
# The parameter of a task's job that receives the JobContext. No task can have one of this name.
_CONTEXT = "distcron:context"
# A path that can stand in a job's name and a key as it is, even if the database ignores case.
_PLAIN_PATH = re.compile(r"[a-z0-9_.]{1,95}")
_NOT_FOR_IMPORT = re.compile(r"__main__|conftest|tests?|test_.*")

# The tasks that start-up has defined, by dotted path.
_tasks: dict[str, Any] = {}
# The paths of the tasks that were defined after start-up, so that a node may not have them.
late_paths: set[str] = set()
# The options of distcron's backends, by alias.
backends: dict[str, Options] = {}


def note(task: Any) -> None:
    """Record a task that is being defined, or copied by ``using()``."""
    path = task.module_path
    if path in _tasks and (apps.ready or _tasks[path].func is task.func):
        return
    if apps.ready or not _is_importable(task):
        late_paths.add(path)
        return
    _tasks[path] = task
    if backends:
        _register(task)


def load() -> None:
    """Import the project's tasks and register their jobs, for the current ``TASKS`` setting."""
    registry.remove(TASKS.jobs)
    jobs.clear()
    backends.clear()
    configured = read_options()
    if not configured:
        return
    _import_app_tasks()
    for options in configured.values():
        for name in options.modules:
            _import_submodules(import_if_present(name))
    # Include the tasks of other backends, because ``using(backend=...)`` can enqueue them here.
    for _name, task in django_tasks.imported_tasks():
        if _is_importable(task):
            _tasks.setdefault(task.module_path, task)
    late_paths.difference_update(_tasks)
    backends.update(configured)
    for task in _tasks.values():
        _register(task)


def late_problem(path: str) -> str:
    """Return why a task in ``late_paths`` cannot be enqueued, with the fix."""
    if path.startswith("__main__.") or path.endswith("<lambda>"):
        return _("Task %s: nodes cannot find it. Define it with def in an app's tasks.py.") % path
    message = _(
        "Task %(task)s: nodes do not import its module. Move it to an app's tasks.py, or list "
        "%(module)r in OPTIONS['MODULES'] of the TASKS setting."
    )
    return message % {"task": path, "module": path.rpartition(".")[0]}


def _is_importable(task: Any) -> bool:
    """Return whether the task's path stands for the same function in every process."""
    return bool(task.func.__module__ != "__main__" and task.func.__name__ != "<lambda>")


def _import_app_tasks() -> None:
    for app in registry.apps_with("tasks"):
        if app.name == "distcron_app":
            continue
        try:
            _import_submodules(import_module(f"{app.name}.tasks"))
        except UnusableBackport:
            raise
        except Exception as error:
            message = _(
                "distcron imports %(app)s.tasks at startup. If that module has no Django tasks, "
                "add '%(app)s' to DISTCRON['AUTODISCOVER_EXCLUDE']."
            )
            error.add_note(message % {"app": app.name})
            raise


def _import_submodules(package: ModuleType | None) -> None:
    if package is None:
        return
    for each in pkgutil.iter_modules(getattr(package, "__path__", ())):
        if not _NOT_FOR_IMPORT.fullmatch(each.name):
            _import_submodules(import_module(f"{package.__name__}.{each.name}"))


def _register(task: Any) -> None:
    path, label = task.module_path, _label(task.module_path)
    code = getattr(inspect.unwrap(task.func), "__code__", task.func.__code__)
    inner = outer = call_signature(task.func)
    if hasattr(task.func, "__wrapped__"):
        outer = call_signature(task.func, follow_wrapped=False)
    parameters = list(inner.parameters.values())[task.takes_context :]
    # A job that enqueues this task may need a permission and declare secrets. Both apply here too.
    senders = [job for job in registry.all_jobs() if _sends(job, task)]
    secrets = {
        name: is_secret for job in senders for name, is_secret in job.declared_secrets.items()
    }
    declared, problems = read_policy(policy_of(task))
    overrides = _overrides(path)
    policy = declared | overrides
    is_unique = policy.pop("unique", False)
    limits_equal_calls = is_unique and not any(map(policy.get, ("max_active", "concurrency_key")))
    if limits_equal_calls:
        policy["max_active"] = 1
    job = jobs[path] = TaskJob(
        name=task_calls.JOB_PREFIX + label,
        function=_job_function(task),
        after_attempt=lambda *args: execution.end_attempt(*args),
        after_interruption=lambda run_ids: interruptions.send_finished(run_ids),
        summary=(inspect.getdoc(task.func) or "").partition("\n")[0].strip(),
        signature=_signature(parameters),
        is_async=inspect.iscoroutinefunction(task.func),
        source=f"{task.func.__module__}:{code.co_firstlineno}",
        permission=next((job.permission for job in senders if job.permission), None),
        declared_secrets=secrets | {task_calls.CALL: False},
        schedules=(Definition(columns=_columns(task, label, policy)),),
        task=task,
        is_unique=is_unique,
        limits_equal_calls=limits_equal_calls,
        overridden=frozenset(overrides),
        decorator_problems=tuple(problems),
        outer=outer,
        inner=inner,
        positional=tuple(each.name for each in parameters if each.kind < each.VAR_POSITIONAL),
    )
    registry.add_task_job(job)


def _sends(job: registry.Job, task: Any) -> bool:
    return job.django_task is not None and job.django_task.module_path == task.module_path


def _label(path: str) -> str:
    """Return the path, or a shortened form with a digest if a name and a key cannot hold it."""
    if _PLAIN_PATH.fullmatch(path):
        return path
    digest = hashlib.sha256(path.encode()).hexdigest()[:16]
    return f"{re.sub('[^a-z0-9_.]', '', path.lower())[-78:]}.{digest}"


def _overrides(path: str) -> dict[str, Any]:
    """Return the options that ``POLICIES`` gives to a task."""
    overrides: dict[str, Any] = {}
    is_serial = path in _SERIAL_TASKS
    for options in backends.values():
        for pattern, policy in options.policies.items():
            if is_allowed(path, [pattern]):
                overrides |= policy
                # A limit for all tasks is not meant to raise that of a serial one.
                is_serial &= pattern.startswith("*") or "max_active" not in policy
    if is_serial:
        overrides["max_active"] = 1
    return overrides


def _columns(task: Any, label: str, policy: Mapping[str, Any]) -> dict[str, Any]:
    columns = {**_DEFAULTS, **policy}
    # Each run has its call's queue. The schedule's is the one that the options must suit.
    if not queue_problem(task.queue_name):
        columns["queue"] = task.queue_name
    if columns.get("concurrency_key"):
        columns.setdefault("max_active", 1)
    return columns | {
        "key": f"task-{label.replace('.', '-')}",
        "name": task.module_path[-200:],
        "kind": "manual",
        "environments": current_environment().of_tasks,
    }


def _signature(parameters: list[inspect.Parameter]) -> Signature:
    """Describe the named parameters, which a concurrency key may refer to."""
    named = [
        each for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
    ]
    return Signature(
        parameters=tuple(
            Parameter(
                name=each.name,
                type=ValueType(),
                is_required=each.default is each.empty,
                default=None if each.default is each.empty else each.default,
                help="",
            )
            for each in named
        ),
        context_parameter=_CONTEXT,
        accepts_extra=True,
    )


def _job_function(task: Any) -> Callable[..., Any]:
    def function(**arguments: Any) -> Any:
        return execution.call(task, arguments.pop(_CONTEXT), arguments)

    # The check for process-wide features follows this attribute to the task's code.
    vars(function)["__wrapped__"] = task.func
    return function
