"""Pages name the command if distcron was upgraded without ``migrate``."""

import threading

import pytest
from django.contrib.auth.context_processors import PermWrapper
from django.db import DatabaseError, connection
from django.db.migrations.recorder import MigrationRecorder
from django.template import Context, Template
from django.urls import reverse

from distcron_app.conf.routes import page_url
from distcron_app.database import pending_migration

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
def test_pages_answer_503(admin_client, pending, monkeypatch, settings, is_atomic):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", is_atomic)
    settings.DISTCRON = settings.DISTCRON | {"METRICS_CLIENTS": ["127.0.0.1"]}
    urls = [page_url(name) for name in ("overview", "health", "nodes", "runs", "metrics")]
    urls += [reverse(f"admin:distcron_{name}_changelist") for name in ("schedule", "run", "node")]

    for url in urls:
        response = admin_client.get(url)
        assert (response.status_code, COMMAND in response.text) == (503, True), url


def test_the_tile_does_not_break_the_admin_index(admin_user, pending):
    template = Template("{% load distcron_admin %}{% cron_tile %}")

    assert COMMAND in template.render(Context({"perms": PermWrapper(admin_user)}))


def test_an_error_that_migrate_would_not_fix_is_raised(admin_client, missing_column):
    for url in (page_url("overview"), reverse("admin:distcron_node_changelist")):
        with pytest.raises(DatabaseError):
            admin_client.get(url)
    assert pending_migration.known_migrated.is_set()
