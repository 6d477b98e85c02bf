"""A statement that the database rejects is neither an outage nor a missing migration."""

import contextlib
import logging
import sqlite3

import pytest
from django.core.management import CommandError
from django.db import Error, connection
from django.db.migrations.recorder import MigrationRecorder

from distcron_app.checks.doctor.database import check_database
from distcron_app.database.error_kinds import describe_failure, log_failure
from distcron_app.management.cli.exits import Exit, errors_as_exits
from distcron_app.models import Schedule
from distcron_app.operations.tokens import create_token
from tests.services import free_port

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def error_of(sql, **settings):
    """Return the real error of a statement, from a connection outside the test's transaction."""
    with contextlib.closing(connection.copy()) as other, pytest.raises(Error) as raised:
        other.settings_dict.update(settings)
        other.cursor().execute(sql)
    return raised.value


def failing(table, error=None):
    """Make the queries that mention ``table`` fail like a call of an unknown function."""
    error = error or error_of("SELECT no_such_function(1)")

    def wrapper(execute, sql, params, many, context):
        if connection.ops.quote_name(table) in sql:
            raise error
        return execute(sql, params, many, context)

    return connection.execute_wrapper(wrapper)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT no_such_function(1)",
        "SELECT 1 FROM no_such_table",
        "SELECT no_such_column FROM distcron_run",
        "SELECT id FROM distcron_run WHERE COUNT(*) > 1",
        "SELEKT",
    ],
)
def test_commands_report_a_sql_error(sql):
    with (
        failing("distcron_schedule", error_of(sql)),
        pytest.raises(CommandError, match=r"^SQL error: ") as raised,
        errors_as_exits(),
    ):
        Schedule.objects.count()
    assert raised.value.returncode == 1


def test_migrate_is_recommended_only_for_a_missing_table_or_column():
    missing, other = error_of("SELECT 1 FROM distcron_new"), error_of("SELECT no_such_function(1)")
    MigrationRecorder(connection).migration_qs.filter(app="distcron").delete()
    assert describe_failure(missing).endswith("Run: python manage.py migrate")
    assert describe_failure(other).startswith("SQL error: ")


def test_background_threads_log_outages_and_sql_errors_differently(caplog):
    refused = error_of("SELECT 1", PORT=free_port(), NAME="no/such/database")
    for error in (refused, error_of("SELEKT")):
        log_failure(logging.getLogger(__name__), "database_away", error)
    assert [(record.levelname, record.message.split()[0]) for record in caplog.records] == [
        ("WARNING", "database_away"),
        ("ERROR", "database_error"),
    ]


def test_doctor_runs_the_queries_of_a_node():
    with failing("concurrency_key"):
        _facts, (finding,) = check_database()
    assert (finding.code, finding.level, finding.is_outage) == (
        "database.queries",
        "problem",
        False,
    )
    assert "no_such_function" in finding.text


@pytest.mark.parametrize("path", ["/cron/schedules/", "/cron/api/schedules", "/cron/metrics"])
def test_views_report_it_as_a_server_error(admin_client, admin_user, settings, caplog, path):
    _token, secret = create_token(admin_user, name="test", actor="test", via="cli")
    settings.DISTCRON = settings.DISTCRON | {"METRICS_TOKEN": secret}
    admin_client.raise_request_exception = False
    with failing("distcron_schedule"):
        response = admin_client.get(path, headers={"Authorization": f"Bearer {secret}"})
    assert response.status_code == 500
    assert "no_such_function" in caplog.text


def test_the_readiness_probe_names_it(client):
    with failing("django_migrations"):
        response = client.get("/cron/ready")
    assert (response.status_code, response.json()["database"]) == (503, "query failed")


@pytest.mark.databases("postgresql")
def test_a_timeout_is_reported_as_busy(admin_client):
    error = error_of("SET statement_timeout = 1; SELECT pg_sleep(30)")
    assert describe_failure(error).startswith("Database busy: ")
    with failing("distcron_schedule", error):
        response = admin_client.get("/cron/schedules/")
    assert response.status_code == 503
    assert "The database is busy" in response.text and "SQLite" not in response.text


@pytest.mark.databases("sqlite")
def test_a_locked_sqlite_file_is_reported_with_the_way_out(admin_client, admin_user, tmp_path):
    _token, secret = create_token(admin_user, name="test", actor="test", via="cli")
    admin_client.defaults["HTTP_AUTHORIZATION"] = f"Bearer {secret}"
    path = tmp_path / "locked.sqlite3"
    with contextlib.closing(sqlite3.connect(path)) as hung_job:
        hung_job.execute("BEGIN IMMEDIATE")
        error = error_of("BEGIN IMMEDIATE", NAME=path, OPTIONS={"timeout": 0})
    with failing("distcron_run", error):
        responses = [admin_client.get(url) for url in ("/cron/runs/", "/cron/api/runs")]
    assert [response.status_code for response in responses] == [503, 503]
    with pytest.raises(Exit) as command, errors_as_exits():
        raise error
    for text in (str(command.value), *(response.text for response in responses)):
        assert "restart the node" in text
    # A node logs this for short conflicts too.
    assert describe_failure(error) == "Database busy: database is locked"
