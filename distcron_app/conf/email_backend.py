"""Find the email backend that alerts use, and whether it delivers anything."""

from __future__ import annotations

import django
from django.conf import settings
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
    if django.VERSION < (6, 1):
        return "EMAIL_BACKEND", settings.EMAIL_BACKEND
    if (mailers := getattr(settings, "MAILERS", None)) is not None:
        mailer = mailers.get("default")
        return "MAILERS['default']", "" if mailer is None else mailer.get("BACKEND", SMTP_BACKEND)
    # Django 6.1 warns if EMAIL_BACKEND is read, so read it only if the project sets it.
    is_set = settings.is_overridden("EMAIL_BACKEND")  # type: ignore[misc]
    return "EMAIL_BACKEND", settings.EMAIL_BACKEND if is_set else SMTP_BACKEND


def email_backend_problem() -> str:
    """Return why no email is delivered, or "". This imports a backend that is not Django's."""
    setting, path = email_backend()
    if _may_deliver(path):
        return ""
    problem = _("%s is not set to a backend that delivers email") % setting
    return f"{problem} ({path})" if path else problem


def _may_deliver(path: str) -> bool:
    lineage = {path}
    if path != SMTP_BACKEND and path not in _DEVELOPMENT_BACKENDS:
        try:
            backend = import_string(path)
        except Exception:  # noqa: BLE001 - sending would fail on the same import
            return False
        # Django also accepts a function that returns a backend.
        classes = getattr(backend, "__mro__", ())
        lineage = {f"{each.__module__}.{each.__name__}" for each in classes}
    return SMTP_BACKEND in lineage or lineage.isdisjoint(_DEVELOPMENT_BACKENDS)
