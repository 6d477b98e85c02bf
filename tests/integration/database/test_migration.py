"""A ``YieldingMigration`` beside a transaction that has read the schedule table."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.apps import apps
from django.db import DatabaseError, connection, migrations, models, transaction
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState

from distcron_app.database import migration as yielding
from distcron_app.database.error_kinds import unapplied_migrations
from distcron_app.models import Run
from tests.factories import make_node
from tests.integration.lifecycle.fixtures import started_run
from tests.services import wait_for

pytestmark = pytest.mark.django_db(transaction=True)
servers = pytest.mark.databases("postgresql", "mysql")

ID = ("id", models.BigAutoField(primary_key=True))
COLUMNS = [
    migrations.AddField(model, "trial", models.IntegerField(null=True, db_index=True))
    for model in ("run", "schedule", "node")
]
# Django defers the statement that adds its constraint.
FOREIGN_KEY = [
    migrations.CreateModel(
        "Trial", [ID, ("schedule", models.ForeignKey("distcron.Schedule", models.CASCADE))]
    )
]


def make_migration(operations, base=yielding.YieldingMigration):
    return type("Migration", (base,), {"operations": operations})("9999_trial", "distcron")


def fetch_row(postgresql, mysql, session=connection):
    with session.cursor() as cursor:
        cursor.execute(postgresql if session.vendor == "postgresql" else mysql)
        return cursor.fetchone()


def timeouts():
    idle = "current_setting('idle_in_transaction_session_timeout')"
    return fetch_row(
        f"SELECT current_setting('lock_timeout'), {idle}", "SELECT @@lock_wait_timeout"
    )


def migrate(operations, backwards=False):
    executor = MigrationExecutor(connection)
    step = executor.unapply_migration if backwards else executor.apply_migration
    return step(ProjectState.from_apps(apps), make_migration(operations))


def migrate_in_own_session(operations, backwards):
    with contextlib.closing(connection):
        with connection.cursor() as cursor:
            name = "lock_timeout" if connection.vendor == "postgresql" else "lock_wait_timeout"
            cursor.execute(f"SET SESSION {name} = 77000")
        before = timeouts()
        migrate(operations, backwards)
        assert timeouts() == before


def indexed_tables():
    with connection.cursor() as cursor:
        return [
            name
            for name in ("run", "schedule", "node")
            for each in connection.introspection.get_constraints(
                cursor, f"distcron_{name}"
            ).values()
            if each["columns"] == ["trial"]
        ]


def migrate_beside(statement, operations, capsys, backwards=False):
    with ThreadPoolExecutor(1) as pool, contextlib.closing(connection.copy()) as other:
        other.set_autocommit(False)
        (session,) = fetch_row("SELECT pg_backend_pid()", "SELECT connection_id()", other)
        with other.cursor() as cursor:
            cursor.execute(statement)
        done = pool.submit(migrate_in_own_session, operations, backwards)

        message = wait_for(lambda: capsys.readouterr().err or (done.done() and done.result()))
        assert all(word in message for word in ("9999_trial", "distcron_schedule", f" {session}"))
        run = started_run(make_node(name=f"node-{backwards}"))
        assert Run.objects.get(pk=run.run_id).state == "running"
        assert not done.done()
    done.result()


@servers
@pytest.mark.tier("ci")
def test_runs_start_while_it_waits_in_either_direction(capsys):
    read = "SELECT count(*) FROM distcron_schedule"
    migrate_beside(read, COLUMNS, capsys)
    assert indexed_tables() == ["run", "schedule", "node"]
    migrate_beside(read, COLUMNS, capsys, backwards=True)
    assert indexed_tables() == []


@pytest.mark.databases("postgresql")
@pytest.mark.tier("ci")
def test_deferred_statements_give_way_too(capsys):
    migrate_beside("DELETE FROM distcron_schedule", FOREIGN_KEY, capsys)
    with connection.cursor() as cursor:
        relations = connection.introspection.get_relations(cursor, "distcron_trial")
    migrate(FOREIGN_KEY, backwards=True)
    assert list(relations) == ["schedule_id"]


@servers
def test_other_errors_are_raised_and_the_settings_restored():
    before = timeouts()
    with pytest.raises(DatabaseError, match="absent"):
        migrate([migrations.RunSQL("ALTER TABLE absent ADD trial integer")])
    assert timeouts() == before


@pytest.mark.databases("postgresql")
def test_settings_are_restored_in_an_enclosing_transaction():
    before = timeouts()
    with transaction.atomic():
        migrate([])
        assert timeouts() == before
        transaction.set_rollback(True)


@pytest.mark.tier("ci")
def test_the_next_migration_gets_the_new_state():
    state = migrate(FOREIGN_KEY)
    count = state.apps.get_model("distcron", "Trial").objects.count()
    migrate(FOREIGN_KEY, backwards=True)
    assert count == 0


@pytest.mark.tier("ci")
@pytest.mark.parametrize("backwards", [False, True])
def test_sqlmigrate_shows_the_usual_statements(backwards):
    def collect(migration):
        loader = MigrationExecutor(connection).loader
        (last,), key = loader.graph.leaf_nodes("distcron"), ("distcron", migration.name)
        loader.graph.add_node(key, migration)
        loader.graph.add_dependency(migration, key, last)
        return loader.collect_sql([(migration, backwards)])

    assert collect(make_migration(COLUMNS[1:2])) == collect(
        make_migration(COLUMNS[1:2], migrations.Migration)
    )
    assert indexed_tables() == []


def test_the_newest_migration_is_reported_until_it_is_recorded():
    ((_app, newest),) = MigrationExecutor(connection).loader.graph.leaf_nodes("distcron")
    recorder = MigrationRecorder(connection)
    assert unapplied_migrations() == []
    recorder.record_unapplied("distcron", newest)
    try:
        assert unapplied_migrations() == [newest]
    finally:
        recorder.record_applied("distcron", newest)
