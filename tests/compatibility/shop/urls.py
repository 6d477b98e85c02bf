from django.urls import include, path

from tests.compatibility.shop.admin import SITES

urlpatterns = [
    *(path(f"{name}/", site.urls) for name, site in SITES.items()),
    path("cron/", include("distcron_app.urls")),
]
