"""Adapt a task of Django's tasks framework, or of the package django-tasks, to a job.

A job that ``@job`` makes from a task enqueues it on any backend. The job that executes a task on
distcron's own backend is another one; see ``jobs.task_calls``.
"""

import functools
import inspect
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module
from typing import Any

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from distcron_app.errors import JobError
from distcron_app.jobs.conversion import to_json
from distcron_app.jobs.sending.sent_tasks import SentTask, TaskOutcome, is_allowed
from distcron_app.jobs.signature import call_signature
from distcron_app.runtime.lazy import import_if_present

_FRAMEWORKS = ("django.tasks.base", "django_tasks.base")


def task_classes() -> tuple[type, ...]:
    """Return the Task class of each framework that the project has imported.

    Test a value's ``type()`` against them, which does not evaluate lazy objects.
    """
    return tuple(
        filter(None, (getattr(sys.modules.get(name), "Task", None) for name in _FRAMEWORKS))
    )


def find_tasks(patterns: Sequence[str]) -> Iterator[Any]:
    """Yield the Django tasks whose dotted paths match ``patterns``.

    First import each app's ``tasks`` module, and the modules that the patterns name.
    """
    if not patterns:
        return
    for app in apps.get_app_configs():
        if app.name != "distcron_app" and app.module and module_has_submodule(app.module, "tasks"):
            import_module(f"{app.name}.tasks")
    for pattern in patterns:
        import_if_present(pattern.rpartition(".")[0])
    for path, task in imported_tasks():
        if task.module_path == path and is_allowed(path, patterns):
            yield task


def imported_tasks() -> Iterator[tuple[str, Any]]:
    """Yield each task that is a global of an imported module, with that global's dotted path."""
    classes = task_classes()
    for name, module in list(sys.modules.items()):
        if type(module) is type(sys):
            for attribute, value in list(vars(module).items()):
                if issubclass(type(value), classes):
                    yield f"{name}.{attribute}", value


def enqueuing_function(task: Any) -> Callable[..., Any]:
    """Return a function that enqueues ``task``, with the task's name, docstring and parameters."""

    @functools.wraps(task.func)
    def enqueue(**arguments: Any) -> Any:
        result = task.enqueue(**to_json(arguments))
        outcome = _outcome(result)
        if outcome is None:
            tracked = task.get_backend().supports_get_result
            return SentTask(task=task.module_path, task_id=str(result.id), tracked=tracked).report()
        # The task has already finished, as it has with the immediate backend.
        if outcome.state == "failed":
            error = JobError(outcome.error)
            error.add_note(outcome.traceback)
            raise error
        return outcome.result

    parameters = list(call_signature(task.func).parameters.values())
    vars(enqueue)["__signature__"] = inspect.Signature(parameters[task.takes_context :])
    return enqueue


def read_outcome(task: Any, sent: SentTask) -> TaskOutcome | None:
    """Return the outcome from the task's backend, or None if the task has not finished."""
    return _outcome(task.get_backend().get_result(sent.task_id))


def _outcome(result: Any) -> TaskOutcome | None:
    if not result.is_finished:
        return None
    if result.status != "FAILED":
        return TaskOutcome(state="succeeded", result=result.return_value)
    if not result.errors:
        return TaskOutcome(state="failed", reason="error", exception_class=Exception)
    error = result.errors[-1]
    try:
        exception_class = error.exception_class
    except ImportError, ValueError:
        exception_class = Exception
    # Extract the error message from the traceback, which is the only place where it is stored.
    name = error.exception_class_path.removeprefix("builtins.")
    _frames, found, message = error.traceback.rpartition(f"\n{name}")
    if not found:
        # The class may be that of a group's member. Its line has a margin, and follows its causes.
        line = re.compile(rf"\| {re.escape(name)}(:.*|)$", re.MULTILINE)
        members = re.split(r"\+-{16}", error.traceback)
        message = next(filter(None, map(line.findall, members)), [""])[-1]
    return TaskOutcome(
        state="failed",
        reason="error",
        error=name.rpartition(".")[2] + message.rstrip(),
        traceback=error.traceback,
        exception_class=exception_class,
    )
