"""Mounts the dashboard at ``admin/distcron/dashboard/``, so it needs no URLconf entry."""

import functools
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.urls import URLPattern, URLResolver, include, path

from distcron_app.admin.read_only import ReadOnlyMixin
from distcron_app.admin.tenants import PublicSchemaMixin
from distcron_app.models import Dashboard
from distcron_app.views.access import in_admin
from distcron_app.views.routing import decorated, route

if TYPE_CHECKING:
    _DashboardAdmin = admin.ModelAdmin[Dashboard]
else:
    _DashboardAdmin = admin.ModelAdmin


class DashboardAdmin(ReadOnlyMixin, PublicSchemaMixin, _DashboardAdmin):
    """A link in the admin index for users with ``view_dashboard``."""

    def get_urls(self) -> list[URLPattern | URLResolver]:  # type: ignore[override]
        """Return the dashboard's URLs, and the changelist name that the admin index links to."""
        name = f"{self.opts.app_label}_{self.opts.model_name}_changelist"
        # This pattern never matches, because the included overview comes first. It only provides
        # the URL name for the admin index.
        overview = route("", "overview.OverviewPage", name=name)
        routes: list[Any] = path("", include("distcron_app.urls")).url_patterns
        mount = functools.partial(in_admin, site=self.admin_site)
        pages = [decorated(each, mount) for each in routes]
        return [path("", include((pages, "distcron"))), decorated(overview, mount)]
