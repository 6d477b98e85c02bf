"""The dashboard while the database is unavailable or slow."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from django.db import OperationalError, connection
from django.test import Client

from distcron_app.views import outage_cache, page
from distcron_app.views.page import CONTENT_SECURITY_POLICY
from tests.factories import VIEWS, make_node, make_schedule, make_user

pytestmark = pytest.mark.django_db

KEPT = ["/cron/", "/cron/queue/", "/cron/nodes/"]


@contextmanager
def no_database() -> Iterator[None]:
    """Refuse every statement, those for the session and the user as well."""

    def refuse(*_given: Any) -> Any:
        raise OperationalError("connection refused by db.internal")

    with connection.execute_wrapper(refuse):
        yield


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", KEPT)
def test_users_see_the_last_known_numbers_marked_as_old(admin_client: Client, path: str) -> None:
    make_node("web-7", alert="shown before")
    assert "Stale data" not in admin_client.get(path).text
    with no_database():
        whole, poll = admin_client.get(path), admin_client.get(f"{path}?fragment=live")
    for answer in (whole, poll):
        assert answer.status_code == 503
        assert "shown before" in answer.text
        assert "Stale data" in answer.text
        assert "db.internal" not in answer.text
        assert int(answer["X-Distcron-Age"]) >= 1
        assert answer["Content-Security-Policy"] == CONTENT_SECURITY_POLICY
    assert "<html" not in poll.text
    assert 'aria-current="true"' in whole.text
    assert 'data-dc-age="0"' not in whole.text
    assert "Stale data" not in admin_client.get(path).text


def test_login_and_admin_show_the_outage_page(
    admin_client: Client,
) -> None:
    admin_client.raise_request_exception = False
    with no_database():
        answers = [
            admin_client.get("/login/"),
            admin_client.post("/login/", {"username": "siti", "password": "kelapa"}),
            admin_client.get("/admin/distcron/schedule/"),
        ]
    for answer in answers:
        assert answer.status_code == 503
        assert "Database unavailable" in answer.text
        assert answer["Content-Security-Policy"] == CONTENT_SECURITY_POLICY


def test_another_error_is_not_blamed_on_the_database(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin_client.raise_request_exception = False
    monkeypatch.setattr(page.Page, "base_context", lambda page: 1 / 0)
    answer = admin_client.get("/cron/")
    assert answer.status_code == 500
    assert "Database unavailable" not in answer.text


def test_cached_pages_are_not_shared_between_sessions(admin_client: Client, client: Client) -> None:
    make_schedule("payroll")
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert "Payroll" in admin_client.get("/cron/").text
    with no_database():
        answer = client.get("/cron/")
    assert answer.status_code == 503
    assert "Database unavailable" in answer.text
    assert "Payroll" not in answer.text


def test_stale_page_is_not_served_after_permission_is_revoked(client: Client) -> None:
    reader = make_user(*VIEWS, username="siti", is_staff=False)
    client.force_login(reader)
    assert client.get("/cron/").status_code == 200
    reader.user_permissions.clear()
    assert client.get("/cron/queue/").status_code == 403
    with no_database():
        assert "Stale data" not in client.get("/cron/").text


@pytest.mark.tier("ci")
def test_old_numbers_are_dropped_after_an_hour_and_beyond_a_limit(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outage_cache, "MAX_SNAPSHOTS", 3)
    admin_client.get("/cron/")
    for number in range(outage_cache.MAX_SNAPSHOTS - 1):
        admin_client.get(f"/cron/?number={number}")
    with no_database():
        assert "Stale data" in admin_client.get("/cron/").text
    admin_client.get("/cron/?number=last")
    with no_database():
        assert "Stale data" not in admin_client.get("/cron/").text
        assert "Stale data" in admin_client.get("/cron/?number=last").text
        monkeypatch.setattr(outage_cache, "MAX_AGE_SECONDS", 0)
        assert "Stale data" not in admin_client.get("/cron/?number=last").text


@pytest.mark.tier("ci")
def test_numbers_that_many_users_wait_for_say_how_old_they_are(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_node("web-1")
    paths = ["/cron/", "/cron/queue/", "/cron/failures/", "/cron/health/"]
    assert not [path for path in paths if "Stale data" in admin_client.get(path).text]
    monkeypatch.setattr(page, "STALE_SECONDS", 0)
    for path in paths:
        assert "longer than usual" in admin_client.get(path).text
