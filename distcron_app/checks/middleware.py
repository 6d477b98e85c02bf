"""System checks for ``JOB_MIDDLEWARE``. Factories are imported, but only workers call them."""

from __future__ import annotations

from typing import Any

from django.core.checks import CheckMessage, Error, Warning
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.jobs.middleware import SENTRY, import_factory

E060 = "distcron.E060"
W060 = "distcron.W060"

_EXTRAS = {"sentry_sdk": "sentry", "opentelemetry": "opentelemetry"}


def check_middleware(**kwargs: Any) -> list[CheckMessage]:
    """Report unusable middleware, and ``SENTRY_MONITORS`` without Sentry's middleware."""
    if conf.setting_errors():
        return []
    config = conf.get_config()
    messages: list[CheckMessage] = []
    # The loop adds each middleware's base classes, so that a subclass of Sentry's middleware
    # counts.
    installed = set(config.job_middleware)
    for path in config.job_middleware:
        try:
            bases = getattr(import_factory(path), "__mro__", ())
        except Exception as error:  # noqa: BLE001 - importing runs the project's code
            extra = _EXTRAS.get(error.name or "") if isinstance(error, ImportError) else None
            text = f"DISTCRON['JOB_MIDDLEWARE']: {path!r}: {type(error).__name__}: {error}"
            messages.append(Error(text, hint=extra and f"pip install 'distcron[{extra}]'", id=E060))
        else:
            installed.update(f"{base.__module__}.{base.__name__}" for base in bases)
    if config.sentry_monitors and SENTRY not in installed:
        text = _("DISTCRON['SENTRY_MONITORS'] has no effect without the Sentry middleware.")
        messages.append(Warning(text, hint=_("Add %r to JOB_MIDDLEWARE.") % SENTRY, id=W060))
    return messages
