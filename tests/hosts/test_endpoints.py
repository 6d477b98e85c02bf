"""Probes, metrics, API, badges and feeds under LoginRequiredMiddleware and ATOMIC_REQUESTS."""

import html
import json
import re
from types import SimpleNamespace

import pytest

from tests.hosts.databases import create_database
from tests.hosts.web import Browser, create_admin, serve
from tests.services.proxy import tcp_proxy

METRICS_TOKEN = "a-token-for-prometheus"
SETTINGS = f"""
    MIDDLEWARE += ["django.contrib.auth.middleware.LoginRequiredMiddleware"]
    DATABASES["default"]["ATOMIC_REQUESTS"] = True
    DATABASES["reports"] = dict(DATABASES["default"])
    DISTCRON["METRICS_TOKEN"] = "{METRICS_TOKEN}"
"""
URLS = """
    from distcron_app.views import metrics, probes

    urlpatterns += [
        path("live", probes.live), path("ready", probes.ready), path("metrics", metrics.metrics)
    ]
"""
MOUNTS = ["cron/", "admin/distcron/dashboard/"]


@pytest.fixture(scope="module")
def site(make_module_host, postgresql):
    with tcp_proxy(postgresql.port) as proxy:
        database = create_database(postgresql).replace(f":{postgresql.port}/", f":{proxy.port}/")
        host = make_module_host(database=database, settings=SETTINGS, urls=URLS)
        token, base = create_admin(host), serve(host)
        admin = Browser(base)
        admin.log_in()
        arguments = '{"command": "clearsessions"}'
        admin.add_schedule("tidy", "distcron.management_command", 3600, arguments=arguments)
        page = html.unescape(admin.get("cron/schedules/1/"))
        badge, feed = (re.search(rf'/cron/{name}/[^"<\s]+', page)[0] for name in ("badge", "feed"))
        yield SimpleNamespace(
            host=host, proxy=proxy, client=Browser(base), token=token, badge=badge, feed=feed
        )


@pytest.mark.parametrize("mount", ["", *MOUNTS])
def test_probes_and_metrics_need_no_session(site, mount):
    for probe in ("live", "ready"):
        assert json.loads(site.client.get(mount + probe)) == {"status": probe}
    assert "distcron_database_up" in site.client.get(f"{mount}metrics", METRICS_TOKEN)
    assert site.client.open(f"{mount}metrics").status == 401


@pytest.mark.parametrize("mount", MOUNTS)
def test_api_authenticates_by_token(site, mount):
    for action, state in (("pause", "paused"), ("resume", "active")):
        path, body = f"{mount}api/schedules/tidy/{action}", b'{"reason": "testing"}'
        assert site.client.open(path, body).status == 401
        assert site.client.open(path, body, site.token).status == 200
        assert site.host.query("SELECT state FROM distcron_schedule") == [{"state": state}]


def test_badge_and_feed_authenticate_by_signature(site):
    assert "<svg" in site.client.get(site.badge)
    assert "BEGIN:VEVENT" in site.client.get(site.feed)
    for path in (site.badge, site.feed):
        assert site.client.open(path.partition("?")[0]).status == 404


@pytest.mark.parametrize("mount", MOUNTS)
def test_pages_redirect_to_a_login_page_that_exists(site, mount):
    response = site.client.open(f"{mount}runs/")
    assert response.status == 200
    assert response.url.endswith(f"/admin/login/?next=/{mount}runs/")


def test_endpoints_report_a_database_outage(site):
    site.proxy.refuse()
    try:
        assert site.client.open("live").status == 200
        for path in ("ready", "cron/api/schedules", site.badge, site.feed):
            assert site.client.open(path, token=site.token).status == 503, path
        site.host.wait_for(
            lambda: "\ndistcron_database_up 0" in site.client.get("metrics", METRICS_TOKEN)
        )
    finally:
        site.proxy.accept()
    assert site.client.open("ready").status == 200
