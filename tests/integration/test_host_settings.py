"""The pages under project settings that differ from the demo's."""

import re

import pytest
from django.contrib.auth.views import LoginView
from django.test import Client
from django.urls import include, path, reverse

from distcron_app import urls
from distcron_app.queries.history.run_search import PAGE_SIZE
from tests.factories import make_run, make_schedule

pytestmark = pytest.mark.django_db

LOGIN_REQUIRED = "django.contrib.auth.middleware.LoginRequiredMiddleware"

urlpatterns = [
    path("accounts/login/", LoginView.as_view()),
    path("", include("project.urls")),
]


@pytest.mark.parametrize("middleware", [[], [LOGIN_REQUIRED]])
@pytest.mark.parametrize(
    ("urlconf", "login_url", "expected"),
    [
        ("project.urls", "/accounts/login/", "/admin/login/"),
        (__name__, "/accounts/login/", "/accounts/login/"),
        ("project.urls", "login", "/login/"),
        ("project.urls", "/served-by-a-proxy/", "/served-by-a-proxy/"),
    ],
)
def test_login_redirect(client, settings, middleware, urlconf, login_url, expected):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, *middleware]
    settings.ROOT_URLCONF, settings.LOGIN_URL = urlconf, login_url
    assert client.get("/cron/").url == f"{expected}?next=/cron/"


def test_only_endpoints_for_programs_are_exempt_from_login_required_middleware():
    prefixes = ("api/", "badge/", "feed/", "live", "ready", "metrics")
    for route in urls.urlpatterns:
        is_exempt = not getattr(route.callback, "login_required", True)
        assert is_exempt == str(route.pattern).startswith(prefixes), route


def test_actions_check_the_csrf_token_without_the_middleware(settings, admin_user):
    settings.MIDDLEWARE = [name for name in settings.MIDDLEWARE if "Csrf" not in name]
    client = Client(enforce_csrf_checks=True)
    client.force_login(admin_user)
    url = reverse("distcron:pause", args=[make_schedule().pk])
    data = {"reason": "testing", "idempotency_key": "key-of-the-form"}
    token = client.get(url).cookies["csrftoken"].value
    assert client.post(url, data).status_code == 403
    assert client.post(url, data | {"csrfmiddlewaretoken": token}).status_code == 302


@pytest.mark.tier("ci")
def test_run_ids_and_paging_links_have_no_thousand_separator(admin_client, settings):
    settings.USE_THOUSAND_SEPARATOR = True
    for offset in range(PAGE_SIZE + 1):
        make_run(id=7654000 + offset)
    url = reverse("distcron:runs")
    first = admin_client.get(url).text
    second = admin_client.get(url + re.search(r'href="(\?before=[^"]+)"', first)[1]).text
    assert "/runs/7654000/" in second
    assert "7,654" not in first + second


def test_refresh_interval_has_no_decimal_comma(admin_client):
    admin_client.cookies.load({"django_language": "id", "distcron_display": "every=15"})
    assert 'data-dc-seconds="15.0"' in admin_client.get(reverse("distcron:runs")).text
