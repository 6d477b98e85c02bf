"""Dashboard permissions and response headers."""

import re
from collections.abc import Iterator
from datetime import timedelta
from html import unescape
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from django.conf import global_settings
from django.db import OperationalError
from django.test import Client
from django.urls import clear_script_prefix, reverse, set_script_prefix

from distcron_app.database.instants import database_now
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.levels import get_backend
from distcron_app.models import AuditEntry, Node, Run, RunOutput, Schedule
from tests.factories import VIEWS, make_node, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
# The route's name, its object, and the required permission.
PAGES = [
    ("overview", None, "view_dashboard"),
    ("schedules", None, "view_schedule"),
    ("schedule", "schedule", "view_schedule"),
    ("run_now", "schedule", "run_schedule"),
    ("pause", "schedule", "pause_schedule"),
    ("resume", "schedule", "pause_schedule"),
    ("explain", "schedule", "view_schedule"),
    ("explain", None, "view_schedule"),
    ("run_chosen", None, "run_schedule"),
    ("pause_chosen", None, "pause_schedule"),
    ("resume_chosen", None, "pause_schedule"),
    ("runs", None, "view_run"),
    ("run", "run", "view_run"),
    ("cancel_run", "run", "cancel_run"),
    ("force_stop", "run", "cancel_run"),
    ("run_again", "run", "run_schedule"),
    ("failures", None, "view_run"),
    ("queue", None, "view_dashboard"),
    ("timeline", None, "view_run"),
    ("calendar", None, "view_run"),
    ("forecast", None, "view_schedule"),
    ("nodes", None, "view_node"),
    ("locks", None, "view_lock"),
    ("release_lock", "lock", "force_release_lock"),
    ("drain_node", "node", "drain_node"),
    ("pause_node", "node", "drain_node"),
    ("begin_maintenance", None, "change_maintenance"),
    ("end_maintenance", None, "change_maintenance"),
    ("health", None, "view_dashboard"),
    ("latency", None, "view_dashboard"),
    ("audit", None, "view_auditentry"),
]


@pytest.fixture
def rows(settings: Any) -> dict[str, Any]:
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    get_backend().acquire({"name:export": new_owner_token()}, 60_000)
    member = make_node("web-1")
    schedule = make_schedule("close")
    finished = make_past_run(schedule)
    RunOutput.objects.create(run=finished, output="25 closed\n", traceback="Traceback of billing")
    return {"schedule": schedule, "run": finished, "lock": "name:export", "node": member}


def page_url(name: str, target: str | None, rows: dict[str, Any]) -> str:
    if target == "lock":
        return f"{reverse(f'distcron:{name}')}?name=name%3Aexport"
    return reverse(f"distcron:{name}", args=[rows[target].pk] if target else [])


def assert_strict_headers(response: Any) -> None:
    assert response["Content-Security-Policy"] == POLICY
    assert response["X-Content-Type-Options"] == "nosniff"
    assert response["X-Frame-Options"] == "DENY"
    assert response["Referrer-Policy"] == "same-origin"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("name", "target", "permission"), PAGES)
def test_page_needs_a_login_and_exactly_its_own_permission(
    client: Client, rows: dict[str, Any], name: str, target: str | None, permission: str
) -> None:
    path = page_url(name, target, rows)
    anonymous = client.get(path)
    assert (anonymous.status_code, anonymous["Location"]) == (302, f"/login/?next={quote(path)}")

    others = {"view_dashboard", "view_schedule", "view_run", "view_node", "view_output"}
    others |= {"run_schedule", "pause_schedule", "view_lock", "force_release_lock", "cancel_run"}
    client.force_login(make_user(*(others - {permission}), is_staff=False))
    refused = client.get(path)
    assert refused.status_code == 403
    assert f"distcron.{permission}" in refused.text
    assert_strict_headers(refused)

    to_select = ["view_schedule"] if name.endswith("_chosen") else []
    client.force_login(make_user(permission, *to_select, is_staff=False))
    assert client.get(path).status_code == 200


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("name", "target", "permission"), PAGES)
def test_page_changes_no_row_and_keeps_to_the_strict_policy(
    admin_client: Client, rows: dict[str, Any], name: str, target: str | None, permission: str
) -> None:
    def stored() -> list[Any]:
        models = (Schedule, Run, Node, RunOutput, AuditEntry)
        return [list(model.objects.order_by("pk").values()) for model in models]

    before = stored()
    page = admin_client.get(page_url(name, target, rows))
    admin_client.get(page_url(name, target, rows), {"fragment": "live"})

    assert stored() == before
    assert_strict_headers(page)
    assert "<style" not in page.text
    assert " style=" not in page.text
    assert " onclick=" not in page.text
    scripts = re.findall(r"<script[^>]*>", page.text)
    assert scripts
    assert all(' src="/static/distcron_app/' in script for script in scripts)


@pytest.mark.parametrize("name", ["login", "no-such-page"])
def test_pages_of_the_site_carry_the_strict_policy(client: Client, name: str) -> None:
    assert client.get(f"/{name}/")["Content-Security-Policy"] == POLICY


def test_output_and_traceback_need_their_own_permission(
    client: Client, rows: dict[str, Any]
) -> None:
    failed = make_past_run(rows["schedule"], "failed", reason="error", error="Boom")
    RunOutput.objects.create(run=failed, output="25 closed\n", traceback="Traceback of billing")
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    html = client.get(failed.get_absolute_url()).text
    assert "25 closed" not in html
    assert "Traceback of billing" not in html
    assert "distcron.view_output" in html


def test_output_is_shown_with_its_permission(client: Client, rows: dict[str, Any]) -> None:
    client.force_login(make_user(*VIEWS, "view_output", username="siti", is_staff=False))
    assert "25 closed" in client.get(rows["run"].get_absolute_url()).text


def test_download_of_the_output_is_plain_text_to_be_saved(
    client: Client, rows: dict[str, Any]
) -> None:
    client.force_login(make_user("view_run", "view_output", username="siti", is_staff=False))
    answer = client.get(reverse("distcron:run_output", args=[rows["run"].pk]))
    assert answer.content == b"25 closed\n"
    assert answer["Content-Type"] == "text/plain; charset=utf-8"
    assert answer["Content-Disposition"] == f'attachment; filename="run-{rows["run"].pk}.txt"'


@pytest.mark.parametrize("held", ["view_run", "view_output"])
def test_download_needs_both_permissions(client: Client, rows: dict[str, Any], held: str) -> None:
    client.force_login(make_user(held, username="siti", is_staff=False))
    assert client.get(reverse("distcron:run_output", args=[rows["run"].pk])).status_code == 403


def test_links_lead_only_to_permitted_pages(client: Client, rows: dict[str, Any]) -> None:
    client.force_login(make_user("view_schedule", username="siti", is_staff=False))
    html = client.get(rows["schedule"].get_absolute_url()).text
    for name in ("overview", "runs", "nodes", "locks"):
        assert f'<a href="{reverse(f"distcron:{name}")}"' not in html
    assert reverse("distcron:run_now", args=[rows["schedule"].pk]) not in html
    assert reverse("distcron:pause", args=[rows["schedule"].pk]) not in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "path",
    [
        "runs/0/",
        "runs/999999/",
        f"runs/{10**30}/",
        f"runs/{10**30}/output.txt",
        "schedules/999999/",
        f"schedules/{10**30}/",
        f"schedules/{10**30}/run/",
        "runs/-1/",
        "runs/1;drop/",
        "schedules/%00/",
    ],
)
def test_unknown_and_hostile_ids_are_not_found(admin_client: Client, path: str) -> None:
    assert admin_client.get(f"/cron/{path}").status_code == 404


def test_live_needs_no_login_and_no_database(
    client: Client, django_assert_num_queries: Any
) -> None:
    with django_assert_num_queries(0):
        answer = client.get("/live")
    assert answer.json() == {"status": "live"}


def test_ready_when_the_database_is_migrated(client: Client) -> None:
    assert client.get("/ready").json() == {"status": "ready"}
    assert client.get(reverse("distcron:ready")).status_code == 200


def test_not_ready_while_a_migration_is_pending(client: Client) -> None:
    from django.db.migrations.recorder import MigrationRecorder

    MigrationRecorder.Migration.objects.filter(app="distcron").delete()
    answer = client.get("/ready")
    assert (answer.status_code, answer.json()["migrations"]) == (503, "pending")


def test_root_leads_to_the_overview(client: Client) -> None:
    assert client.get("/")["Location"] == "/cron/"


@pytest.fixture
def sub_path() -> Iterator[str]:
    set_script_prefix("/ops/")
    yield "/ops"
    clear_script_prefix()


def test_links_keep_the_prefix_of_a_sub_path(
    admin_client: Client, rows: dict[str, Any], sub_path: str
) -> None:
    html = admin_client.get("/cron/runs/", SCRIPT_NAME=sub_path).text
    assert f'href="/ops/cron/runs/{rows["run"].pk}/"' in html
    assert 'data-dc-poll="/ops/cron/runs/?' in html
    assert 'href="/cron/' not in html


def test_language_can_be_switched(admin_client: Client) -> None:
    answer = admin_client.post("/i18n/setlang/", {"language": "id", "next": "/cron/nodes/"})
    assert answer["Location"] == "/cron/nodes/"
    assert '<html lang="id">' in admin_client.get("/cron/nodes/").text


@pytest.mark.tier("ci")
def test_only_translated_languages_are_offered(admin_client: Client, settings: Any) -> None:
    """Without the LANGUAGES setting, Django offers about a hundred languages."""
    settings.LANGUAGES = [*global_settings.LANGUAGES]
    html = admin_client.get("/cron/").text
    assert re.findall(r'name="language" value="([\w-]+)"', html) == ["en", "id"]
    settings.LANGUAGES = [("en-gb", "British English"), ("de", "German")]
    assert 'name="language"' not in admin_client.get("/cron/").text


def test_a_project_can_override_the_layout(
    admin_client: Client, settings: Any, tmp_path: Path
) -> None:
    frame = tmp_path / "distcron_app" / "document.html"
    frame.parent.mkdir()
    frame.write_text("<nav>Our shop</nav>{% block content %}{% endblock %}")
    (engine,) = settings.TEMPLATES
    settings.TEMPLATES = [engine | {"DIRS": [tmp_path]}]
    html = admin_client.get("/cron/nodes/").text
    assert html.startswith("<nav>Our shop</nav>")
    assert "No nodes yet." in html


def test_database_outage_shows_an_error_page(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse() -> None:
        raise OperationalError("connection refused by db.internal")

    monkeypatch.setattr("distcron_app.views.page.read_membership", refuse)
    answer = admin_client.get("/cron/")
    assert answer.status_code == 503
    assert "Database unavailable" in answer.text
    assert "db.internal" not in answer.text
    assert answer["Content-Security-Policy"] == POLICY


def test_server_error_has_a_custom_page(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise RuntimeError("a secret detail")

    monkeypatch.setattr("distcron_app.views.page.read_membership", fail)
    admin_client.raise_request_exception = False
    answer = admin_client.get("/cron/")
    assert answer.status_code == 500
    assert "Server error" in answer.text
    assert "a secret detail" not in answer.text
    assert answer["Content-Security-Policy"] == POLICY


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", ["/cron/", "/cron/runs/", "/cron/?fragment=live"])
def test_shared_caches_keep_no_page(admin_client: Client, path: str) -> None:
    assert admin_client.get(path)["Cache-Control"] == "private, no-cache"


# --- page layout ----------------------------------------------------------------------------


def test_the_admin_has_the_pages_without_a_line_in_the_urls(
    admin_client: Client, rows: dict[str, Any], settings: Any
) -> None:
    settings.ROOT_URLCONF = "tests.admin_urls"
    index = admin_client.get("/admin/").text
    assert 'href="/admin/distcron/dashboard/"' in index
    page = admin_client.get("/admin/distcron/dashboard/runs/")
    assert page.status_code == 200
    assert f'href="/admin/distcron/dashboard/runs/{rows["run"].pk}/"' in page.text


def test_dashboard_under_the_admin_requires_staff(client: Client, settings: Any) -> None:
    settings.ROOT_URLCONF = "tests.admin_urls"
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    answer = client.get("/admin/distcron/dashboard/runs/")
    assert answer["Location"] == "/admin/login/?next=/admin/distcron/dashboard/runs/"


def test_the_user_chooses_theme_zone_and_pace(admin_client: Client, rows: dict[str, Any]) -> None:
    path = rows["run"].get_absolute_url()
    chosen = {"theme": "dark", "zone": "Asia/Tokyo", "every": "60", "next": "/cron/runs/"}
    assert admin_client.post("/cron/display/", chosen)["Location"] == "/cron/runs/"
    html = admin_client.get("/cron/runs/").text
    assert 'data-theme="dark"' in html
    assert 'data-dc-seconds="60.0"' in html
    assert " JST</time>" in admin_client.get(path).text


def test_an_invalid_display_option_uses_the_page_default(admin_client: Client) -> None:
    wrong = {"theme": "<b>", "zone": "Mars/Olympus", "every": "-1", "next": "https://evil.example/"}
    assert admin_client.post("/cron/display/", wrong)["Location"] == "/cron/"
    html = admin_client.get("/cron/").text
    assert "data-theme" not in html
    assert 'data-dc-seconds="5"' in html


def test_the_environment_is_named_on_each_page(admin_client: Client, settings: Any) -> None:
    settings.DISTCRON = {"ENVIRONMENT": "PROD <1>", "ENVIRONMENT_COLOR": "red"}
    html = admin_client.get("/cron/nodes/").text
    assert 'class="dc-environment dc-environment--red">PROD &lt;1&gt;<' in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", ["/cron/", "/cron/queue/"])
def test_no_link_leads_to_a_page_that_the_user_may_not_open(client: Client, path: str) -> None:
    schedule = make_schedule(
        "close", next_run_at=database_now() - timedelta(hours=1), queue="reports"
    )
    make_schedule("idle", state="paused")
    make_schedule("soon", next_run_at=database_now() + timedelta(minutes=1))
    make_past_run(schedule, "failed", node=make_node("web-1"), scheduled_at=database_now())
    make_past_run(schedule, "running", node=make_node("web-1"))
    make_past_run(schedule, "queued")
    client.force_login(make_user("view_dashboard", username="siti", is_staff=False))
    text = client.get(path).content.decode()
    links = {link.partition("#")[0] for link in re.findall(r'<a[^>]* href="(/cron/[^"]*)"', text)}
    assert links
    assert {link for link in links if client.get(unescape(link)).status_code == 403} == set()
