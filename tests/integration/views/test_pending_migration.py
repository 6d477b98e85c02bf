"""Pages name the command if distcron was upgraded without ``migrate``."""

import threading

import pytest
from django.contrib.auth.context_processors import PermWrapper
from django.core.management import call_command
from django.db import DatabaseError, connection
from django.db.migrations.recorder import MigrationRecorder
from django.template import Context, Template
from django.urls import reverse

from distcron_app.conf.routes import page_url
from distcron_app.database import pending_migration
from distcron_app.queries.monitoring.badges import signature
from tests.factories import make_schedule, make_user
from tests.integration.api_client import client_for

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.tier("ci")]

COMMAND = "python manage.py migrate"


@pytest.fixture
def missing_column(monkeypatch):
    monkeypatch.setattr(pending_migration, "known_migrated", threading.Event())
    rename = "ALTER TABLE distcron_node RENAME COLUMN {} TO {}"
    with connection.cursor() as cursor:
        cursor.execute(rename.format("retired_at", "hidden"))
    yield
    with connection.cursor() as cursor:
        cursor.execute(rename.format("hidden", "retired_at"))


@pytest.fixture
def pending(missing_column):
    applied = MigrationRecorder.Migration.objects.filter(app="distcron")
    newest = max(applied, key=lambda row: row.name)
    newest.delete()
    yield
    newest.save()


@pytest.mark.parametrize("is_atomic", [False, True])
@pytest.mark.every_database
def test_pages_answer_503(admin_client, pending, monkeypatch, settings, is_atomic):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", is_atomic)
    settings.DISTCRON = settings.DISTCRON | {"METRICS_CLIENTS": ["127.0.0.1"]}
    urls = [page_url(name) for name in ("overview", "health", "nodes", "runs", "metrics")]
    urls += [reverse(f"admin:distcron_{name}_changelist") for name in ("schedule", "run", "node")]

    for url in urls:
        response = admin_client.get(url)
        assert (response.status_code, COMMAND in response.text) == (503, True), url


@pytest.mark.parametrize("extension", ["csv", "json"])
def test_an_export_answers_503_before_it_streams(admin_client, pending, extension):
    rename = "ALTER TABLE distcron_run RENAME COLUMN {} TO {}"
    with connection.cursor() as cursor:
        cursor.execute(rename.format("triggered_by", "hidden"))
        try:
            response = admin_client.get(f"/cron/runs/export.{extension}")
        finally:
            cursor.execute(rename.format("hidden", "triggered_by"))

    assert (response.status_code, COMMAND in response.text) == (503, True)


def test_the_badge_and_the_api_name_the_command(client, pending):
    schedule = make_schedule()
    badge = client.get(f"/cron/badge/{schedule.key}.svg", {"sign": signature("badge", schedule)})
    answer = client_for(make_user("view_node"))("GET nodes", status=500)

    assert (badge.status_code, COMMAND in badge.text) == (503, True)
    assert (answer["code"], COMMAND in answer["error"]) == ("database_error", True)


def test_anonymous_users_are_still_asked_to_log_in(client, pending):
    urls = (page_url("overview"), reverse("admin:distcron_node_changelist"), "/cron/api/nodes")

    assert [client.get(url).status_code for url in urls] == [302, 302, 401]


def test_the_check_adds_no_query_to_a_projects_tests(monkeypatch, django_assert_num_queries):
    monkeypatch.setattr(pending_migration, "known_migrated", threading.Event())
    call_command("migrate", verbosity=0)

    with django_assert_num_queries(0):
        assert not pending_migration.is_pending()


def test_the_tile_does_not_break_the_admin_index(admin_user, pending):
    template = Template("{% load distcron_admin %}{% cron_tile %}")

    assert COMMAND in template.render(Context({"perms": PermWrapper(admin_user)}))


def test_an_error_that_migrate_would_not_fix_is_raised(admin_client, missing_column):
    for url in (page_url("overview"), reverse("admin:distcron_node_changelist")):
        with pytest.raises(DatabaseError):
            admin_client.get(url)
    assert pending_migration.known_migrated.is_set()
