"""The health check for an admin that does not show distcron."""

from __future__ import annotations

from collections.abc import Iterator

from django.apps import apps
from django.conf import settings
from django.utils.translation import gettext as _

from distcron_app.conf.routes import admin_url
from distcron_app.queries.findings import WARNING, Finding


def check_admin() -> Iterator[Finding]:
    """Warn if the project uses the admin, but no site in its URLconf has any of the models."""
    has_admin = apps.is_installed("django.contrib.admin") and hasattr(settings, "ROOT_URLCONF")
    if has_admin and not admin_url("app_list", "distcron"):
        yield Finding(
            code="admin.registered",
            level=WARNING,
            text=_("no admin site in the URLconf has distcron's pages"),
            consequence=_("Schedules cannot be added or edited in the browser."),
            fix=_("Call distcron_app.admin.register(site) before you use site.urls."),
        )
