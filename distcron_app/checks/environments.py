"""System checks for schedules that are limited to environments while ENVIRONMENT is not set."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.apps import AppConfig
from django.core.checks import CheckMessage, Error, Tags, register
from django.db import Error as DatabaseFailure
from django.db import connections
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.conf.environments import normalize_environments, unnamed_fix, unnamed_problem
from distcron_app.jobs import registry
from distcron_app.jobs.checks import definition_problem
from distcron_app.models import Schedule


@register("distcron")
def check_environments(
    app_configs: Sequence[AppConfig] | None, **kwargs: Any
) -> list[CheckMessage]:
    """Report settings and definitions that restrict schedules to certain environments.

    That is an error only if ENVIRONMENT is not set.
    """
    if not _is_unnamed():
        return []
    messages = [
        definition_problem(
            _("A schedule of this job is limited to environments.") + " " + unnamed_problem(),
            hint=unnamed_fix(),
            obj=job.source,
            id="distcron.E071",
        )
        for job in registry.all_jobs()
        if any(_is_limit(each.columns.get("environments")) for each in job.schedules)
    ]
    if not conf.current_environment().runs(""):
        text = _("DEFAULT_ENVIRONMENTS limits schedules to environments.") + " " + unnamed_problem()
        messages.insert(0, Error(text, hint=unnamed_fix(), id="distcron.E070"))
    return messages


@register(Tags.database)
def check_stored_environments(
    app_configs: Sequence[AppConfig] | None, databases: Sequence[str] | None = None, **kwargs: Any
) -> list[CheckMessage]:
    """Report stored schedules that are limited to environments, if ENVIRONMENT is not set.

    This runs for ``migrate`` and ``check --database``.
    """
    if not databases or not _is_unnamed() or Schedule.objects.db not in databases:
        return []
    if not _has_column():
        return []
    count = Schedule.objects.elsewhere(conf.Environment()).count()
    text = _("Stored schedules that are limited to environments: %(count)d.") % {"count": count}
    error = Error(f"{text} {unnamed_problem()}", hint=unnamed_fix(), id="distcron.E072")
    return [error] if count else []


def _is_unnamed() -> bool:
    return not conf.setting_errors() and not conf.current_environment().name


def _is_limit(value: object) -> bool:
    return isinstance(value, str) and not conf.Environment().runs(normalize_environments(value))


def _has_column() -> bool:
    """Return whether the migration that adds the ``environments`` column has been applied.

    This uses introspection, because a failed query would abort the current transaction.
    """
    connection, table = connections[Schedule.objects.db], Schedule._meta.db_table
    try:
        with connection.cursor() as cursor:
            if table not in connection.introspection.table_names(cursor):
                return False
            columns = connection.introspection.get_table_description(cursor, table)
    except DatabaseFailure:
        return False  # The running command reports the error itself if it needs the database.
    return any(column.name == "environments" for column in columns)
