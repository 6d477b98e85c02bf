"""System checks for project settings. None of them uses the network.

Ids: E00x ``DISTCRON``, W00x other settings, E01x and W01x the lock alias, E02x lock levels, E03x
schedules defined in code (in ``transfer.from_code``), E040 transactional delivery, E041 relations
across databases, W050, E051 and I052 task queues, E060 and W060 job middleware, E07x environments.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import django
from django.apps import AppConfig, apps
from django.conf import settings
from django.core.checks import CheckMessage, Error, Warning, register
from django.db.models import DO_NOTHING, ManyToOneRel
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.checks.middleware import check_middleware
from distcron_app.conf.email_backend import sender
from distcron_app.database.atomicity import setting_problem
from distcron_app.db import is_separate, other_alias
from distcron_app.errors import TimetableError
from distcron_app.jobs import registry
from distcron_app.lazy import deferred

if TYPE_CHECKING:
    from distcron_app.checks import locks
    from distcron_app.timetable import zones
else:
    locks = deferred("distcron_app.checks.locks")
    zones = deferred("distcron_app.timetable.zones")

E001 = "distcron.E001"
E002 = "distcron.E002"
E003 = "distcron.E003"
W002 = "distcron.W002"
W003 = "distcron.W003"
W005 = "distcron.W005"
W006 = "distcron.W006"
W007 = "distcron.W007"
W008 = "distcron.W008"
E040 = "distcron.E040"
E041 = "distcron.E041"


@register("distcron")
def check_settings(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report unknown keys and invalid values in ``settings.DISTCRON``."""
    return [
        Error(f"DISTCRON[{problem.key!r}]: {problem.problem}", hint=problem.fix, id=E001)
        for problem in conf.setting_errors()
    ]


register("distcron")(check_middleware)


@register("distcron")
def check_locks(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    return locks.check_lock_settings(app_configs)


@register("distcron")
def check_celery(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report ``CELERY_QUEUES`` if Celery is not installed."""
    if conf.setting_errors() or not conf.get_config().celery_queues:
        return []
    if importlib.util.find_spec("celery") is not None:
        return []
    return [
        Error(
            _("DISTCRON['CELERY_QUEUES'] is set, but Celery is not installed."),
            hint="pip install 'distcron[celery]'",
            id=E002,
        )
    ]


@register("distcron")
def check_user_model(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report a missing user model, to which tokens and audit entries have foreign keys."""
    try:
        apps.get_model(settings.AUTH_USER_MODEL)
    except (LookupError, ValueError):
        return [
            Error(
                _("distcron needs a user model, but %s is not installed.")
                % settings.AUTH_USER_MODEL,
                hint=_(
                    "Add django.contrib.auth and django.contrib.contenttypes to INSTALLED_APPS, "
                    "or set AUTH_USER_MODEL to a model of your own."
                ),
                id=E003,
            )
        ]
    return []


@register("distcron")
def check_time_zone(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Warn if ``TIME_ZONE`` can differ between hosts, or if ``USE_TZ`` is off."""
    messages: list[CheckMessage] = []
    try:
        zones.check_timezone(settings.TIME_ZONE)
    except TimetableError as error:
        messages.append(
            Warning(
                f"TIME_ZONE: {error}",
                hint=_(
                    "New schedules default to this time zone. Use an IANA name, such as "
                    "'Asia/Jakarta'."
                ),
                id=W002,
            )
        )
    if not settings.USE_TZ:
        messages.append(
            Warning(
                _("USE_TZ is False, so other apps in this project use naive local datetimes."),
                hint=_(
                    "distcron works with this setting, but gives jobs aware datetimes. Convert "
                    "them with timezone.make_naive() for your own models, and add "
                    "'distcron.W003' to SILENCED_SYSTEM_CHECKS."
                ),
                id=W003,
            )
        )
    return messages


@register("distcron")
def check_content_security_policy(
    app_configs: Sequence[AppConfig] | None, **kwargs: Any
) -> list[CheckMessage]:
    """Warn if the project's Content Security Policy blocks the admin's static files.

    The dashboard sends its own policy. Supports Django 6's ``SECURE_CSP`` and django-csp's
    ``CONTENT_SECURITY_POLICY``.
    """
    policy = getattr(settings, "SECURE_CSP", None) or {}
    policy = policy or (getattr(settings, "CONTENT_SECURITY_POLICY", None) or {}).get("DIRECTIVES")
    if not isinstance(policy, Mapping):
        return []
    blocked = [
        directive
        for directive in ("script-src", "style-src", "connect-src")
        if "'none'" in _sources(policy, directive)
        or _sufficient_sources(directive).isdisjoint(_sources(policy, directive))
    ]
    if not blocked:
        return []
    return [
        Warning(
            _("The Content Security Policy blocks same-origin resources: %s.") % ", ".join(blocked),
            hint=_("The admin's styles and the schedule preview will not load. Allow 'self'."),
            id=W005,
        )
    ]


def _sufficient_sources(directive: str) -> set[str]:
    """Return the CSP sources of which any one allows the admin's files.

    A nonce is enough since Django 6.1, where the admin's script and style tags have nonces.
    """
    has_nonces = django.VERSION >= (6, 1) and directive != "connect-src"
    return {"'self'", "*", "https:", *(["<CSP_NONCE_SENTINEL>"] if has_nonces else [])}


def _sources(policy: Mapping[str, Any], directive: str) -> set[str]:
    """Return the sources that a directive allows, or "*" if no policy covers it."""
    sources = policy.get(directive, policy.get("default-src", ["*"]))
    return {sources} if isinstance(sources, str) else {str(source) for source in sources or ()}


@register("distcron")
def check_job_permissions(
    app_configs: Sequence[AppConfig] | None, **kwargs: Any
) -> list[CheckMessage]:
    """Warn about jobs that require a permission that no model defines."""
    known = {
        f"{model._meta.app_label}.{codename}"
        for model in apps.get_models()
        for codename in (
            *(f"{action}_{model._meta.model_name}" for action in model._meta.default_permissions),
            *(codename for codename, _label in model._meta.permissions),
        )
    }
    return [
        Warning(
            _("Job %(job)r: no model has the permission %(permission)r.")
            % {"job": job.name, "permission": job.permission},
            hint=_(
                "Only superusers can schedule and run this job. Fix the name, or add it to a "
                "model's Meta.permissions."
            ),
            id=W006,
        )
        for job in registry.all_jobs()
        if job.permission and job.permission not in known
    ]


@register("distcron")
def check_notifications(
    app_configs: Sequence[AppConfig] | None, **kwargs: Any
) -> list[CheckMessage]:
    """Warn if notifications would have no links, or a sender that mail servers reject."""
    if conf.setting_errors():
        return []  # Invalid settings are reported as E001.
    config = conf.get_config()
    messages: list[CheckMessage] = []
    # Installing distcron must not add a warning, so ignore the default recipients from ADMINS.
    recipients = config.notify if conf.is_set("NOTIFY") else ()
    if (recipients or config.notify_channels) and not config.site_url:
        messages.append(
            Warning(
                _("Notifications will not include a link to the run."),
                hint=_(
                    "Set DISTCRON['SITE_URL'] to the site's base URL, such as https://example.com"
                ),
                id=W007,
            )
        )
    channels = config.notify_channels
    uses_email = any(channel.addresses for channel in channels) or "@" in "".join(recipients)
    if uses_email and sender().endswith("@localhost"):
        messages.append(
            Warning(
                _("Notification emails are sent from %s, which many mail servers reject.")
                % sender(),
                hint=_("Set DEFAULT_FROM_EMAIL to an address in your domain."),
                id=W008,
            )
        )
    return messages


@register("distcron")
def check_delivery(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report settings that prevent distcron's writes from committing together."""
    problem = setting_problem()
    if not problem:
        return []
    return [
        Error(
            _("Unsupported database configuration: %s.") % problem,
            hint=_("Keep all of distcron's tables in one database, with AUTOCOMMIT enabled."),
            id=E040,
        )
    ]


@register("distcron")
def check_relations(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report the project's foreign keys that would break ``migrate`` or deletions."""
    errors: list[CheckMessage] = []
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
                errors.append(Error(text % model._meta.label, hint=hint, obj=key, id=E041))
    return errors
