"""The app's models, views and template tags in the pages of ``django.contrib.admindocs``."""

from typing import Any

import pytest
from django.apps import apps
from django.contrib import admin
from django.test import Client
from django.urls import include, path

from tests.factories import make_user

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__)]

urlpatterns = [
    path("admin/doc/", include("django.contrib.admindocs.urls")),
    path("admin/", admin.site.urls),
    path("cron/", include("distcron_app.urls")),
]


@pytest.mark.tier("ci")
def test_the_documentation_of_the_admin_reads_every_docstring(settings: Any) -> None:
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "django.contrib.admindocs"]
    reader = Client()
    reader.force_login(make_user(is_superuser=True))
    models = apps.get_app_config("distcron").get_models()
    details = [f"models/distcron.{model._meta.model_name}/" for model in models]
    for page in (*details, "models/", "tags/", "filters/", "views/"):
        shown = reader.get(f"/admin/doc/{page}")
        assert shown.status_code == 200, page
        # docutils inserts these in place of invalid markup.
        assert "system-message" not in shown.text and 'class="problematic"' not in shown.text, page
    assert "cron_tile" in reader.get("/admin/doc/tags/").text
