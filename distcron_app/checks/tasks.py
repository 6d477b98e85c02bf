"""The system checks for ``DJANGO_TASKS``, ``CELERY_APP`` and Huey tasks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.apps import AppConfig
from django.core.checks import CheckMessage, Error, Info, Warning, register
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.errors import ConfigurationError
from distcron_app.jobs import registry
from distcron_app.jobs.tasks.celery_app import selected_app
from distcron_app.jobs.tasks.sent_tasks import is_allowed


@register("distcron")
def check_django_tasks(
    app_configs: Sequence[AppConfig] | None, **kwargs: Any
) -> list[CheckMessage]:
    """Warn about entries of ``DJANGO_TASKS`` that match no task."""
    if conf.setting_errors():
        return []
    paths = [job.django_task.module_path for job in registry.all_jobs() if job.django_task]
    return [
        Warning(
            _("DISTCRON['DJANGO_TASKS']: %r matches no task.") % pattern,
            hint=_("Use the task's dotted path, or a pattern such as 'shop.tasks.*'."),
            id="distcron.W050",
        )
        for pattern in conf.get_config().django_tasks
        if not any(is_allowed(path, [pattern]) for path in paths)
    ]


@register("distcron")
def check_huey_tasks(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report jobs that are Huey tasks, whose runs succeed as soon as the task is enqueued.

    The message is Info rather than Warning, since that may be intended.
    """
    return [
        Info(
            _("Job %r is a Huey task, so its runs succeed once the task is enqueued.") % job.name,
            hint=_("To execute the task, register a function that calls its call_local()."),
            id="distcron.I052",
        )
        for job in registry.all_jobs()
        if registry.is_huey_task(job.function)
    ]


@register("distcron")
def check_celery_app(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report a ``CELERY_APP`` that does not name an app."""
    if conf.setting_errors() or not conf.get_config().celery_app:
        return []
    try:
        selected_app()
    except ConfigurationError as error:
        return [Error(str(error), id="distcron.E051")]
    return []
