"""An open page during and after a real Redis or database outage."""

import dataclasses
import os
import subprocess
import sys
from collections.abc import Iterator
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from playwright.sync_api import BrowserContext, Page

from tests.browser.conftest import OpenContext
from tests.services import free_port, wait_for
from tests.services.postgres import PostgresCluster, postgres_cluster
from tests.services.redis import RedisServer, redis_server

ADD_ROWS = """
from django.contrib.auth.models import User
from tests.browser.seed import seed
seed()
User.objects.create_superuser("ratna", password="kelapa-muda-42")
"""


@dataclasses.dataclass(frozen=True)
class Site:
    """gunicorn with a private database and Redis."""

    url: str
    postgres: PostgresCluster
    redis: RedisServer

    def status(self, path: str) -> int:
        """Return the response to a request made without the browser."""
        try:
            with urlopen(f"{self.url}{path}", timeout=20) as answer:
                return int(answer.status)
        except HTTPError as error:
            with error:
                return error.code


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    static = tmp_path_factory.mktemp("static")
    with postgres_cluster() as postgres, redis_server(appendonly=True) as redis:
        port = free_port()
        environment = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "project.settings",
            "DJANGO_STATIC_ROOT": str(static),
            "DATABASE_URL": postgres.url,
            "REDIS_URL": redis.url,
            "WEB_BIND": f"127.0.0.1:{port}",
            "WEB_WORKERS": "1",
        }
        for command in (["migrate"], ["collectstatic", "--noinput"], ["shell", "-c", ADD_ROWS]):
            subprocess.run(
                [sys.executable, "manage.py", *command],
                env=environment,
                check=True,
                capture_output=True,
            )
        web = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", "-c", "project/gunicorn.conf.py", "project.wsgi"],
            env=environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        running = Site(f"http://127.0.0.1:{port}", postgres, redis)
        try:
            wait_for(lambda: _answers(running), 60, "gunicorn")
            yield running
        finally:
            web.terminate()
            web.wait(60)


def _answers(site: Site) -> bool:
    try:
        return site.status("/live") == 200
    except OSError:
        return False


@pytest.fixture
def page(site: Site, open_context: OpenContext) -> Page:
    """Return a signed-in page."""
    context: BrowserContext = open_context(base_url=site.url)
    context.set_default_timeout(60_000)
    opened = context.new_page()
    opened.goto("/login/")
    opened.get_by_label("Username").fill("ratna")
    opened.get_by_label("Password").fill("kelapa-muda-42")
    opened.get_by_role("button", name="Sign in").click()
    opened.wait_for_url("**/cron/")
    return opened


def test_locks_are_unknown_without_redis_and_recover_without_a_reload(
    site: Site, page: Page
) -> None:
    page.goto("/cron/locks/")
    page.get_by_text("No locks are held.", exact=True).first.wait_for()
    page.evaluate("window.isSamePage = true")
    site.redis.stop()
    page.get_by_text("Lock status is unavailable.").wait_for()
    other = page.context.new_page()
    for path in ("/cron/", "/cron/schedules/", "/cron/nodes/", "/cron/health/", "/cron/audit/"):
        answer = other.goto(path)
        assert answer is not None and answer.status == 200, path
        if path == "/cron/":
            other.get_by_text("Locks are unavailable").wait_for()
    site.redis.start()
    page.get_by_text("Lock status is unavailable.").wait_for(state="detached")
    assert page.evaluate("window.isSamePage") is True


def test_pages_report_a_database_outage_and_keep_the_last_data(
    site: Site, page: Page, problems: list[str]
) -> None:
    page.goto("/cron/nodes/")
    other, third = page.context.new_page(), page.context.new_page()
    site.postgres.stop()
    page.locator(".dc-live--stale").wait_for()
    page.get_by_text("Stale data").wait_for()
    answer = other.goto("/cron/")
    assert answer is not None and answer.status == 503
    assert other.locator(".dc-live--stale").inner_text().startswith("Stale")
    other.get_by_text("Stale data").wait_for()
    other.locator("#upcoming").wait_for()
    third.goto("/cron/schedules/")
    third.get_by_role("heading", name="Database unavailable").wait_for()
    third.goto("/login/")
    third.get_by_role("heading", name="Database unavailable").wait_for()
    third.goto("/cron/schedules/")
    assert (site.status("/live"), site.status("/ready")) == (200, 503)
    site.postgres.start()
    for each in (page, other):
        each.bring_to_front()
        each.locator(".dc-live--live").wait_for()
        each.get_by_text("Stale data").wait_for(state="detached")
    third.get_by_role("link", name="Try again").click()
    third.get_by_role("heading", name="Schedules").wait_for()
    # The browser logs each failed poll.
    problems[:] = [each for each in problems if "503" not in each]
