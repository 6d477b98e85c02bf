"""A new database gets the schema of an upgraded one, and labels need no migration."""

import functools

import pytest
from django.apps import apps
from django.contrib.auth.models import Group, Permission
from django.core.management import call_command
from django.db import connection
from django.db.migrations import Migration
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from tests.compatibility import RELEASES
from tests.integration.schemas import describe_schema, drop_tables, migrate, rebuild_tables
from tests.sizes import size

SQUASHED, RELEASED_NAME = "000_schema_0020", "0000_squashed_0020"


def recorded():
    applied = MigrationRecorder(connection).applied_migrations()
    return {(app, name) for app, name in applied if app == "distcron"}


@functools.cache
def fresh_database():
    """Return the schema and the recorded migrations of a new database.

    The tables are rebuilt, because joining partitions in an earlier test renames constraints.
    """
    drop_tables()
    assert migrate()[0] == SQUASHED
    return describe_schema(), recorded()


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_fresh_upgraded_and_half_upgraded_schemas_are_identical():
    fresh, fresh_records = fresh_database()
    assert {release.last_migration for release in RELEASES} < fresh_records

    # The first release (every release at full size), and an interrupted upgrade.
    released = sorted(each.last_migration for each in RELEASES)
    stops = sorted({*size(released[:1], full=released), ("distcron", "0015_imported_from")})
    rebuild_tables(stops[0])
    for _app, name in stops[1:]:
        call_command("migrate", "distcron", name, verbosity=0)
    assert SQUASHED not in migrate()

    upgraded = describe_schema()
    assert list(upgraded) == list(fresh)
    for table in fresh:
        assert upgraded[table] == fresh[table], table
    assert recorded() == fresh_records

    # Back to the middle from the squashed state, and forwards again.
    call_command("migrate", "distcron", "0015", verbosity=0)
    assert SQUASHED not in migrate()
    assert describe_schema() == fresh


def test_both_paths_end_in_the_same_models():
    squashed = MigrationLoader(None).project_state(("distcron", SQUASHED))
    steps = MigrationLoader(None, replace_migrations=False)
    last = steps.get_migration("distcron", SQUASHED).replaces[-1]
    for key, model in steps.project_state(last).models.items():
        if key[0] == "distcron":
            other = squashed.models[key]
            assert _declaration(other) == _declaration(model), key


def _declaration(model):
    fields = [(name, field.deconstruct()[1:]) for name, field in model.fields.items()]
    return fields, {name: value for name, value in model.options.items() if value != []}


def test_number_selects_one_migration():
    loader = MigrationLoader(None)
    assert loader.get_migration_by_prefix("distcron", "0001").name == "0001_initial"


class ProjectLoader(MigrationLoader):
    """Adds a project's migration that depends on one of ours."""

    def __init__(self, connection, dependency):
        self.added = Migration("0001_data", "shop")
        self.added.dependencies = [("distcron", dependency)]
        super().__init__(connection)

    def load_disk(self):
        super().load_disk()
        self.disk_migrations["shop", "0001_data"] = self.added


@pytest.mark.parametrize("name", ["__first__", "__latest__", "0001_initial", RELEASED_NAME])
def test_dependencies_get_the_squashed_tables(name):
    plan = ProjectLoader(None, name).graph.forwards_plan(("shop", "0001_data"))
    assert ("distcron", SQUASHED) in plan


@pytest.mark.django_db
@pytest.mark.parametrize("name", ["__first__", "0001_initial", RELEASED_NAME])
@pytest.mark.parametrize("last", ["0001", "0010", "0018", "0020", "0023"])
def test_history_with_a_projects_migration_is_consistent(name, last):
    records = MigrationRecorder(connection).migration_qs
    kept = {"0000"} if name == RELEASED_NAME else set()  # also after migrating backwards
    kept |= {f"{number:04}" for number in range(1, int(last) + 1)}
    for record in records.filter(app="distcron"):
        if record.name[:4] not in kept:
            record.delete()
    records.create(app="shop", name="0001_data")

    loader = ProjectLoader(connection, name)
    loader.check_consistent_history(connection)
    assert loader.detect_conflicts() == {}


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_database_with_an_applied_dependent_of_latest_upgrades_in_any_order():
    current, _records = fresh_database()
    rebuild_tables(("distcron", "0023_last_success"))
    for app, name in (("distcron", RELEASED_NAME), ("shop", "0001_data")):
        MigrationRecorder(connection).record_applied(app, name)

    for step in (["auth"], ["distcron", "0025"], [], ["distcron", "0023"], []):
        loader = ProjectLoader(connection, "__latest__")
        loader.check_consistent_history(connection)
        assert loader.detect_conflicts() == {}
        call_command("migrate", *step, verbosity=0)
    ProjectLoader(connection, "__latest__").check_consistent_history(connection)
    assert (describe_schema(), migrate()) == (current, [])


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("name", size([RELEASED_NAME], full=[RELEASED_NAME, "0023", "0025"]))
def test_partial_migrate_is_completed_by_the_next(name):
    current, _records = fresh_database()
    drop_tables()
    call_command("migrate", "distcron", name, verbosity=0)
    assert "distcron_schedule" in describe_schema()
    assert migrate()
    assert describe_schema() == current


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("tables", [None, RELEASED_NAME, *size([], full=["0023"])])
def test_fake_initial_recognizes_the_tables(tables):
    current, records = fresh_database()
    drop_tables()
    call_command("migrate", "distcron", *filter(None, [tables]), verbosity=0)
    MigrationRecorder(connection).migration_qs.filter(app="distcron").delete()

    call_command("migrate", fake_initial=True, verbosity=0)
    assert (describe_schema(), recorded()) == (current, records)


@pytest.mark.django_db
def test_groups_are_created_by_the_migrate_after_an_interrupted_one():
    Group.objects.all().delete()
    call_command("migrate", verbosity=0)
    assert not Group.objects.exists()

    # Django sends no post_migrate after an error, so the permissions are missing too.
    Permission.objects.all().delete()
    call_command("migrate", verbosity=0)
    assert Group.objects.get(name="Cron viewer").permissions.count() == 8


def test_choices_are_callables():
    declared = [
        field.deconstruct()[3]["choices"]
        for model in apps.get_app_config("distcron").get_models()
        for field in model._meta.fields
        if field.choices
    ]
    assert declared and all(map(callable, declared))
