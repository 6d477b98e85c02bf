"""The migrations match the models, and the sample project passes its system checks."""

import io

import pytest
from django.core import checks
from django.core.management import call_command
from django.db.migrations.loader import MigrationLoader

from distcron_app.database.migration import YieldingMigration


@pytest.mark.django_db
def test_no_migration_is_missing():
    out = io.StringIO()
    call_command("makemigrations", "--dry-run", "--no-input", stdout=out)
    assert out.getvalue() == "No changes detected\n"


def test_system_checks_find_no_error():
    # Django 6.1 queries every database unless it is given a list.
    assert [message for message in checks.run_checks(databases=[]) if message.is_serious()] == []


def test_migrations_after_0026_give_way_to_runs():
    blocking = [
        int(name.partition("_")[0])
        for (app, name), each in MigrationLoader(None).disk_migrations.items()
        if app == "distcron" and not (isinstance(each, YieldingMigration) and each.atomic)
    ]
    assert max(blocking) == 26
