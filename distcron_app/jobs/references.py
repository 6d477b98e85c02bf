"""Find the job that application code refers to by its name, function or Django task."""

from collections.abc import Callable
from typing import Any

from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.commands.command_names import is_command, stored_job
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK

JobReference = str | Callable[..., Any] | registry.DjangoTask


def find_job(reference: JobReference) -> registry.Job:
    """Return the job for a name, function or Django task.

    Raise UnknownJob if it is not registered, or if a function is registered under several names.
    """
    if isinstance(reference, str):
        return registry.get(stored_job(reference))
    found = [job for job in registry.all_jobs() if reference == (job.django_task or job.function)]
    if not found and hasattr(reference, "apply_async"):
        raise UnknownJob(getattr(reference, "name", repr(reference)), (CELERY_TASK,))
    if len(found) != 1:
        label = getattr(reference, "__qualname__", repr(reference))
        raise UnknownJob(label, tuple(job.name for job in found))
    return found[0]


def name_to_save(reference: JobReference) -> str:
    """Return the registered name of a job, or a ``manage.py`` line unchanged.

    Raise UnknownJob as ``find_job()`` does.
    """
    return str(reference) if is_command(reference) else find_job(reference).name
