"""System checks for project settings. None of them uses the network.

Ids: E00x ``DISTCRON``, W00x other settings, E01x and W01x the lock alias, E02x lock levels, E03x
schedules defined in code (in ``transfer.from_code``), E040 transactional delivery, E041 relations
across databases, W050, E051 and I052 task queues, E060 and W060 job middleware, E07x environments,
W080 the types of job arguments (in ``jobs.checks``).
"""

import importlib.util
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from django.apps import AppConfig, apps
from django.conf import settings
from django.core.checks import CheckMessage, Error, Info, Tags, Warning, register
from django.db import Error as DatabaseFailure
from django.db import connections
from django.db.models import DO_NOTHING, ManyToOneRel
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.conf.email_backend import class_paths, sender
from distcron_app.conf.environments import normalize_environments, unnamed_fix, unnamed_problem
from distcron_app.database.atomicity import setting_problem
from distcron_app.database.connection import is_separate, other_alias
from distcron_app.errors import ConfigurationError, TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.checks import definition_problem
from distcron_app.jobs.middleware import SENTRY, import_factory
from distcron_app.jobs.sending.celery_app import selected_app
from distcron_app.jobs.sending.sent_tasks import is_allowed
from distcron_app.models import Schedule
lazy from distcron_app.checks import locks
lazy from distcron_app.timetable import zones
lazy from distcron_app.transfer.from_code import code_schedules

_EXTRAS = {"sentry_sdk": "sentry", "opentelemetry": "opentelemetry"}


def _check(find: Callable[[], Iterator[CheckMessage]]) -> Callable[..., list[CheckMessage]]:
    """Register a generator of messages as a system check, which Django needs to return a list."""

    def check(app_configs: object, **kwargs: Any) -> list[CheckMessage]:
        return list(find())

    register(check, "distcron")
    return check


def _config_check(
    find: Callable[[conf.Config], Iterator[CheckMessage]],
) -> Callable[..., list[CheckMessage]]:
    """Like ``_check()``, for a check that needs valid settings. E001 reports invalid ones."""
    return _check(lambda: iter(()) if conf.setting_errors() else find(conf.get_config()))


@_check
def check_settings() -> Iterator[CheckMessage]:
    """Report unknown keys and invalid values in ``settings.DISTCRON``."""
    for problem in conf.setting_errors():
        yield Error(
            f"DISTCRON[{problem.key!r}]: {problem.problem}", hint=problem.fix, id="distcron.E001"
        )


@_config_check
def check_locks(config: conf.Config) -> Iterator[CheckMessage]:
    yield from locks.check_lock_settings(config)


@_check
def check_definitions() -> Iterator[CheckMessage]:
    yield from code_schedules.check_definitions(None)


@_config_check
def check_celery(config: conf.Config) -> Iterator[CheckMessage]:
    """Report ``CELERY_QUEUES`` if Celery is not installed."""
    if config.celery_queues and importlib.util.find_spec("celery") is None:
        yield Error(
            _("DISTCRON['CELERY_QUEUES'] is set, but Celery is not installed."),
            hint="pip install 'distcron[celery]'",
            id="distcron.E002",
        )


@_check
def check_user_model() -> Iterator[CheckMessage]:
    """Report a missing user model, to which tokens and audit entries have foreign keys."""
    try:
        apps.get_model(settings.AUTH_USER_MODEL)
    except LookupError, ValueError:
        yield Error(
            _("distcron needs a user model, but %s is not installed.") % settings.AUTH_USER_MODEL,
            hint=_(
                "Add django.contrib.auth and django.contrib.contenttypes to INSTALLED_APPS, "
                "or set AUTH_USER_MODEL to a model of your own."
            ),
            id="distcron.E003",
        )


@_check
def check_time_zone() -> Iterator[CheckMessage]:
    """Warn if ``TIME_ZONE`` can differ between hosts, or if ``USE_TZ`` is off."""
    try:
        zones.check_timezone(settings.TIME_ZONE)
    except TimetableError as error:
        yield Warning(
            f"TIME_ZONE: {error}",
            hint=_(
                "New schedules default to this time zone. Use an IANA name, such as 'Asia/Jakarta'."
            ),
            id="distcron.W002",
        )
    if not settings.USE_TZ:
        yield Warning(
            _("USE_TZ is False, so other apps in this project use naive local datetimes."),
            hint=_(
                "distcron works with this setting, but gives jobs aware datetimes. Convert "
                "them with timezone.make_naive() for your own models, and add "
                "'distcron.W003' to SILENCED_SYSTEM_CHECKS."
            ),
            id="distcron.W003",
        )


@_check
def check_content_security_policy() -> Iterator[CheckMessage]:
    """Warn if the project's Content Security Policy blocks the admin's static files.

    The dashboard sends its own policy. Supports Django's ``SECURE_CSP`` and django-csp's
    ``CONTENT_SECURITY_POLICY``.
    """
    policy: object = settings.SECURE_CSP
    policy = policy or (getattr(settings, "CONTENT_SECURITY_POLICY", None) or {}).get("DIRECTIVES")
    if not isinstance(policy, Mapping):
        return
    blocked = [
        directive
        for directive in ("script-src", "style-src", "connect-src")
        if "'none'" in _sources(policy, directive)
        or _sufficient_sources(directive).isdisjoint(_sources(policy, directive))
    ]
    if blocked:
        yield Warning(
            _("The Content Security Policy blocks same-origin resources: %s.") % ", ".join(blocked),
            hint=_("The admin's styles and the schedule preview will not load. Allow 'self'."),
            id="distcron.W005",
        )


def _sufficient_sources(directive: str) -> set[str]:
    """Return the CSP sources of which any one allows the admin's files.

    A nonce is enough, because the admin's script and style tags have nonces.
    """
    has_nonces = directive != "connect-src"
    return {"'self'", "*", "https:", *(["<CSP_NONCE_SENTINEL>"] if has_nonces else [])}


def _sources(policy: Mapping[str, Any], directive: str) -> set[str]:
    """Return the sources that a directive allows, or "*" if no policy covers it."""
    sources = policy.get(directive, policy.get("default-src", ["*"]))
    return {sources} if isinstance(sources, str) else {str(source) for source in sources or ()}


@_check
def check_job_permissions() -> Iterator[CheckMessage]:
    """Warn about jobs that require a permission that no model defines."""
    known = {
        f"{model._meta.app_label}.{codename}"
        for model in apps.get_models()
        for codename in (
            *(f"{action}_{model._meta.model_name}" for action in model._meta.default_permissions),
            *(codename for codename, _label in model._meta.permissions),
        )
    }
    for job in registry.all_jobs():
        if job.permission and job.permission not in known:
            yield Warning(
                _("Job %(job)r: no model has the permission %(permission)r.")
                % {"job": job.name, "permission": job.permission},
                hint=_(
                    "Only superusers can schedule and run this job. Fix the name, or add it to a "
                    "model's Meta.permissions."
                ),
                id="distcron.W006",
            )


@_config_check
def check_notifications(config: conf.Config) -> Iterator[CheckMessage]:
    """Warn if notifications would have no links, or a sender that mail servers reject."""
    # Installing distcron must not add a warning, so ignore the default recipients from ADMINS.
    recipients = config.notify if conf.is_set("NOTIFY") else ()
    if (recipients or config.notify_channels) and not config.site_url:
        yield Warning(
            _("Notifications will not include a link to the run."),
            hint=_("Set DISTCRON['SITE_URL'] to the site's base URL, such as https://example.com"),
            id="distcron.W007",
        )
    channels = config.notify_channels
    uses_email = any(channel.addresses for channel in channels) or "@" in "".join(recipients)
    if uses_email and sender().endswith("@localhost"):
        yield Warning(
            _("Notification emails are sent from %s, which many mail servers reject.") % sender(),
            hint=_("Set DEFAULT_FROM_EMAIL to an address in your domain."),
            id="distcron.W008",
        )


@_check
def check_delivery() -> Iterator[CheckMessage]:
    """Report settings that prevent distcron's writes from committing together."""
    problem = setting_problem()
    if problem:
        yield Error(
            _("Unsupported database configuration: %s.") % problem,
            hint=_("Keep all of distcron's tables in one database, with AUTOCOMMIT enabled."),
            id="distcron.E040",
        )


@_check
def check_relations() -> Iterator[CheckMessage]:
    """Report the project's foreign keys that would break ``migrate`` or deletions."""
    for model in apps.get_app_config("distcron").get_models() if is_separate() else ():
        for relation in model._meta.get_fields(include_hidden=True):
            if not isinstance(relation, ManyToOneRel):
                continue
            key: Any = relation.field
            is_followed = key.db_constraint or relation.on_delete is not DO_NOTHING
            is_own = key.model._meta.app_label == "distcron"
            if is_followed and not is_own and other_alias(key.model._meta.label):
                text = _("This relation leads to %s, which is in another database.")
                hint = _("Use a ForeignKey with db_constraint=False and on_delete=DO_NOTHING.")
                yield Error(text % model._meta.label, hint=hint, obj=key, id="distcron.E041")


@_config_check
def check_middleware(config: conf.Config) -> Iterator[CheckMessage]:
    """Report unusable middleware, and ``SENTRY_MONITORS`` without Sentry's middleware.

    Factories are imported, but only workers call them.
    """
    # The loop adds each middleware's base classes, so that a subclass of Sentry's middleware
    # counts.
    installed = set(config.job_middleware)
    for path in config.job_middleware:
        try:
            installed |= class_paths(import_factory(path))
        except Exception as error:  # noqa: BLE001 - importing runs the project's code
            extra = _EXTRAS.get(error.name or "") if isinstance(error, ImportError) else None
            text = f"DISTCRON['JOB_MIDDLEWARE']: {path!r}: {type(error).__name__}: {error}"
            yield Error(text, hint=extra and f"pip install 'distcron[{extra}]'", id="distcron.E060")
    if config.sentry_monitors and SENTRY not in installed:
        text = _("DISTCRON['SENTRY_MONITORS'] has no effect without the Sentry middleware.")
        yield Warning(text, hint=_("Add %r to JOB_MIDDLEWARE.") % SENTRY, id="distcron.W060")


@_config_check
def check_django_tasks(config: conf.Config) -> Iterator[CheckMessage]:
    """Warn about entries of ``DJANGO_TASKS`` that match no task."""
    paths = [job.django_task.module_path for job in registry.all_jobs() if job.django_task]
    for pattern in config.django_tasks:
        if not any(is_allowed(path, [pattern]) for path in paths):
            yield Warning(
                _("DISTCRON['DJANGO_TASKS']: %r matches no task.") % pattern,
                hint=_("Use the task's dotted path, or a pattern such as 'shop.tasks.*'."),
                id="distcron.W050",
            )


@_check
def check_huey_tasks() -> Iterator[CheckMessage]:
    """Report jobs that are Huey tasks, whose runs succeed as soon as the task is enqueued.

    The message is Info rather than Warning, since that may be intended.
    """
    for job in registry.all_jobs():
        if registry.is_huey_task(job.function):
            yield Info(
                _("Job %r is a Huey task, so its runs succeed once the task is enqueued.")
                % job.name,
                hint=_("To execute the task, register a function that calls its call_local()."),
                id="distcron.I052",
            )


@_config_check
def check_celery_app(config: conf.Config) -> Iterator[CheckMessage]:
    """Report a ``CELERY_APP`` that does not name an app."""
    if not config.celery_app:
        return
    try:
        selected_app()
    except ConfigurationError as error:
        yield Error(str(error), id="distcron.E051")


@_check
def check_environments() -> Iterator[CheckMessage]:
    """Report settings and definitions that restrict schedules to certain environments.

    That is an error only if ENVIRONMENT is not set.
    """
    if not _is_unnamed():
        return
    for job in registry.all_jobs():
        if any(_is_limit(each.columns.get("environments")) for each in job.schedules):
            text = _("A schedule of this job is limited to environments.") + " " + unnamed_problem()
            yield definition_problem(text, hint=unnamed_fix(), obj=job.source, id="distcron.E071")
    if not conf.current_environment().runs(""):
        text = _("DEFAULT_ENVIRONMENTS limits schedules to environments.") + " " + unnamed_problem()
        yield Error(text, hint=unnamed_fix(), id="distcron.E070")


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
