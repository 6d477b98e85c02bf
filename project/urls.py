"""Routes of the demo project."""

import sys

from django.contrib import admin
from django.contrib.auth import views as auth
from django.http import HttpRequest, HttpResponse
from django.urls import include, path
from django.views import defaults
from django.views.generic import RedirectView

from distcron_app.database.error_kinds import (
    is_outage,
)
from distcron_app.views.metrics import metrics
from distcron_app.views.page import DATABASE_AWAY, strict_headers, unavailable
from distcron_app.views.probes import live, ready

login = auth.LoginView.as_view(
    template_name="registration/login.html", redirect_authenticated_user=True
)

urlpatterns = [
    path("", RedirectView.as_view(pattern_name="distcron:overview")),
    path("cron/", include("distcron_app.urls")),
    path("live", live),
    path("ready", ready),
    path("metrics", metrics),
    path("admin/", admin.site.urls),
    path("i18n/", include("django.conf.urls.i18n")),
    path("login/", strict_headers(login), name="login"),
    path("logout/", auth.LogoutView.as_view(), name="logout"),
]

handler403 = strict_headers(defaults.permission_denied)
handler404 = strict_headers(defaults.page_not_found)


@strict_headers
def handler500(request: HttpRequest) -> HttpResponse:
    """Show the outage page if the database is unavailable, including on the login page."""
    error = sys.exception()
    if isinstance(error, DATABASE_AWAY) and is_outage(error):
        return unavailable()
    return defaults.server_error(request)
