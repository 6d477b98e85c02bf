"""Find the email backend that alerts use, and whether it delivers anything."""

import json
from collections.abc import Mapping

from django.conf import global_settings, settings
from django.core import mail
from django.utils.module_loading import import_string
from django.utils.translation import gettext as _

SMTP_BACKEND = "django.core.mail.backends.smtp.EmailBackend"
# These backends report success, but only print, store or discard an email.
_DEVELOPMENT_BACKENDS = {
    f"django.core.mail.backends.{name}.EmailBackend"
    for name in ("console", "dummy", "filebased", "locmem")
}


def email_backend() -> tuple[str, str]:
    """Return the name of the setting that selects the backend, and its dotted path or ""."""
    if (mailers := getattr(settings, "MAILERS", None)) is not None:
        mailer = mailers.get("default")
        path = mailer.get("BACKEND", SMTP_BACKEND) if isinstance(mailer, Mapping) else ""
        return "MAILERS['default']", path
    # Django warns if EMAIL_BACKEND is read, so read it only if the project sets it.
    is_set = settings.is_overridden("EMAIL_BACKEND")  # type: ignore[misc]
    return "EMAIL_BACKEND", settings.EMAIL_BACKEND if is_set else SMTP_BACKEND


def email_backend_problem() -> str:
    """Return why no email is delivered, or "". This creates the backend, but does not open it."""
    setting, path = email_backend()
    if not _may_deliver(path):
        problem = _("%s is not set to a backend that delivers email") % setting
        return f"{problem} ({path})" if path else problem
    try:
        mail.mailers.default  # noqa: B018
    except Exception as error:  # noqa: BLE001 - each email backend has its own exceptions
        cause = " ".join(f"{type(error).__name__}: {error}".split()).rstrip(".")
        values = {"setting": setting, "cause": cause}
        return _("the backend in %(setting)s cannot be created (%(cause)s)") % values
    return ""


def smtp_example() -> str:
    """Return settings that select SMTP, in the form that the project uses."""
    if email_backend()[0] == "EMAIL_BACKEND":
        return f'EMAIL_BACKEND = "{SMTP_BACKEND}"; EMAIL_HOST = "smtp.example.com"'
    mailer = {"BACKEND": SMTP_BACKEND, "OPTIONS": {"host": "smtp.example.com"}}
    return f"MAILERS = {json.dumps({'default': mailer})}"


def class_paths(kind: object) -> set[str]:
    """Return the dotted paths of a class and its bases, or none if ``kind`` is not a class."""
    return {f"{each.__module__}.{each.__name__}" for each in getattr(kind, "__mro__", ())}


def _may_deliver(path: str) -> bool:
    try:
        # Django also accepts a function that returns a backend.
        lineage = class_paths(import_string(path))
    except Exception:  # noqa: BLE001 - sending would fail on the same import
        return False
    return SMTP_BACKEND in lineage or lineage.isdisjoint(_DEVELOPMENT_BACKENDS)


def sender() -> str:
    """Return the From address of alerts. A project may have set only that of Django's errors."""
    is_unset = settings.DEFAULT_FROM_EMAIL == global_settings.DEFAULT_FROM_EMAIL
    has_other = settings.SERVER_EMAIL != global_settings.SERVER_EMAIL
    return str(settings.SERVER_EMAIL if is_unset and has_other else settings.DEFAULT_FROM_EMAIL)
