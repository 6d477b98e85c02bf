"""The dashboard behind the bundled nginx with TLS, at the root and under a URL prefix."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import Page, expect

from tests.browser.conftest import OpenContext
from tests.services.redis import redis_server
from tests.system.deployment import SERVER_NAME, Deployment

ADD_USER = """
from django.contrib.auth.models import User
User.objects.create_superuser("ratna", password="kelapa-muda-42")
"""


@pytest.fixture(params=["", "/ops"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the URL of a site with the production configuration."""
    with redis_server(appendonly=True) as redis:
        host = Deployment(tmp_path_factory.mktemp("site"), redis.url, prefix=request.param)
        try:
            host.start()
            host.manage("shell", "--no-imports", "-c", ADD_USER)
            yield f"https://{SERVER_NAME}:{host.https_port}{request.param}"
        finally:
            host.stop()


def sign_in(page: Page) -> None:
    page.get_by_label("Username").fill("ratna")
    page.get_by_label("Password").fill("kelapa-muda-42")
    page.get_by_role("button", name="Sign in").click()


def follow(page: Page, name: str) -> None:
    """Open a section or a tab."""
    navigation = page.locator(".dc-nav, .dc-tabs")
    navigation.get_by_role("link", name=name, exact=True).click()
    navigation.locator("[aria-current]").get_by_text(name, exact=True).wait_for()
    page.wait_for_load_state()


@pytest.mark.django_db(transaction=True)
def test_copying_works_without_tls_as_well(
    open_context: OpenContext, live_server: Any, settings: Any
) -> None:
    """The Clipboard API is unavailable in an insecure context."""
    settings.ALLOWED_HOSTS = [SERVER_NAME]
    User.objects.create_superuser("ratna", password="kelapa-muda-42")
    port = urlsplit(live_server.url).port
    page = open_context(base_url=f"http://{SERVER_NAME}:{port}").new_page()
    page.goto("/cron/schedules/")
    sign_in(page)
    assert page.evaluate("navigator.clipboard") is None
    page.get_by_role("button", name="Copy").first.click()
    page.get_by_text("Copied").wait_for()
    page.get_by_label("Search", exact=True).focus()
    page.keyboard.press("Control+V")
    expect(page.get_by_label("Search", exact=True)).to_have_value("python manage.py runscheduler")


def test_links_forms_cookies_and_files_respect_the_url_prefix(
    site: str, open_context: OpenContext
) -> None:
    context = open_context(ignore_https_errors=True, permissions=["clipboard-write"])
    page = context.new_page()
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    page.goto(f"{site}/cron/nodes/")
    sign_in(page)
    page.wait_for_url(f"{site}/cron/nodes/")
    for name in ("Schedules", "Runs", "Activity", "Audit log", "System", "Locks", "Health"):
        follow(page, name)
    page.get_by_role("button", name="Copy").first.click()
    page.get_by_text("Copied").wait_for()
    page.get_by_text("Display", exact=True).click()
    page.get_by_label("Theme").select_option("dark")
    page.get_by_role("button", name="Save").click()
    page.locator("html[data-theme=dark]").wait_for()
    assert page.url == f"{site}/cron/health/"
    assert [url for url in asked if not url.startswith(f"{site}/")] == []
    cookies = {each["name"]: each for each in context.cookies()}
    assert set(cookies) >= {"sessionid", "csrftoken", "distcron_display"}
    below = f"{urlsplit(site).path}/"
    assert all(each["secure"] and each["path"].startswith(below) for each in cookies.values())
