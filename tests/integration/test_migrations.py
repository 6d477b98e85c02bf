"""Databases of every release, and projects that depend on any released name, can migrate."""

import functools

import pytest
from django.apps import apps
from django.contrib.auth.models import Group, Permission
from django.core.management import CommandError, call_command
from django.db import connection
from django.db.migrations import Migration
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from tests.compatibility import RELEASES
from tests.integration.schemas import (
    describe_schema,
    drop_tables,
    migrate,
    rebuild_tables,
    record_only,
    released_apps,
)
from tests.sizes import size

RELEASED_NAMES = sorted({name for release in RELEASES for name in release.migrations})
SQUASH_NAMES = ("0000_squashed_0020", "000_schema_0020")
STEPS = [name for name in RELEASED_NAMES if name not in SQUASH_NAMES]


def recorded():
    applied = MigrationRecorder(connection).applied_migrations()
    return {name for app, name in applied if app == "distcron"}


@functools.cache
def fresh_database():
    """Return the schema and the recorded migrations of a new database.

    The tables are rebuilt, because joining partitions in an earlier test renames constraints.
    """
    drop_tables()
    migrate()
    return describe_schema(), recorded()


class ProjectLoader(MigrationLoader):
    """Adds a project's migration that depends on some of ours."""

    KEY = ("shop", "0001_data")

    def __init__(self, connection, *names, **options):
        self.added = Migration("0001_data", "shop")
        self.added.dependencies = [("distcron", name) for name in names]
        super().__init__(connection, **options)

    def load_disk(self):
        super().load_disk()
        self.disk_migrations[self.KEY] = self.added


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_last_migration_of_a_release_gives_the_columns_that_it_stored(release):
    for label, row in release.rows:
        if label.startswith("distcron."):
            fields = released_apps(release).get_model(label)._meta.concrete_fields
            assert {field.column for field in fields} == set(row), label


@pytest.mark.django_db
@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_released_history_needs_only_the_later_migrations(release):
    # Django also records the names that an applied migration replaces.
    files = MigrationLoader(None).disk_migrations
    applied = [each for name in release.migrations if (each := files.get(("distcron", name)))]
    record_only({*release.migrations, *(name for each in applied for _app, name in each.replaces)})
    executor = MigrationExecutor(connection)
    executor.loader.check_consistent_history(connection)
    assert executor.loader.detect_conflicts() == {}

    graph = executor.loader.graph
    (newest,) = graph.leaf_nodes("distcron")
    everything = graph.forwards_plan(newest)
    later = everything[everything.index(release.last_migration) + 1 :]
    assert [("distcron", each.name) for each, _back in executor.migration_plan([newest])] == later


@pytest.mark.django_db
def test_new_database_records_every_released_name():
    """Otherwise, nodes of the previous release would report unapplied migrations."""
    assert recorded() >= set(RELEASED_NAMES)


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.django_db
def test_first_migration_adds_what_the_models_cannot_declare():
    schema = describe_schema()
    if connection.vendor == "postgresql":
        definitions = schema["distcron_schedule"]["definitions"]
        assert {"fillfactor=50", "autovacuum_vacuum_scale_factor=0.02"} <= set(definitions)
        assert any(each.startswith("distcron_schedule_not_negative") for each in definitions)
    else:
        assert "distcron_run_open_due" in dict(schema["distcron_run"]["constraints"])


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("release", size(RELEASES[:1], full=RELEASES), ids=str)
def test_upgraded_schema_equals_a_new_one(release):
    fresh = fresh_database()
    rebuild_tables(release.last_migration)
    record_only(release.migrations)
    migrate()
    assert (describe_schema(), recorded()) == fresh


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("name", size(["0010"], full=["zero", "0001", "0010", "0018", "0023"]))
def test_migrating_back_and_forth_restores_the_schema(name):
    fresh = fresh_database()
    call_command("migrate", "distcron", name, verbosity=0)
    assert migrate()
    assert (describe_schema(), recorded()) == fresh


@pytest.mark.django_db
@pytest.mark.parametrize("count", size([1, 8, 11, 16], full=[*range(1, 9), *range(11, 17)]))
def test_upgrade_that_stopped_within_a_folded_migration_is_refused(count):
    record_only(STEPS[:count])
    with pytest.raises(CommandError, match=f"stopped after {count:04}.* Install distcron 0.9.0"):
        call_command("migrate", verbosity=0, skip_checks=True)
    assert recorded() == set(STEPS[:count])


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("tables", "count"),
    size(
        [("0011", 17)], full=[("0001", 9), ("0011", 17), ("0018", 19), ("0018", 20), ("0021", 21)]
    ),
)
def test_upgrade_that_stopped_elsewhere_is_completed(tables, count):
    fresh = fresh_database()
    drop_tables()
    call_command("migrate", "distcron", tables, verbosity=0)
    record_only(STEPS[:count])
    migrate()
    assert (describe_schema(), recorded()) == fresh


@pytest.mark.parametrize("name", [*STEPS[:23], *SQUASH_NAMES, "__first__", "__latest__"])
def test_dependency_is_applied_after_the_step_that_it_names(name):
    aliases = {"__first__": STEPS[0], **dict.fromkeys([*SQUASH_NAMES, "__latest__"], STEPS[18])}
    graph = ProjectLoader(None, name).graph
    plan = graph.forwards_plan(ProjectLoader.KEY)
    applied = {*plan, *(each for key in plan for each in graph.nodes[key].replaces)}
    assert ("distcron", aliases.get(name, name)) in applied


@pytest.mark.django_db
@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_applied_dependents_keep_a_released_history_consistent(release):
    record_only(release.migrations)
    MigrationRecorder(connection).record_applied(*ProjectLoader.KEY)
    dependencies = [release.migrations, ["__first__"]]
    if "0020_callable_choices" in release.migrations:
        dependencies.append(["__latest__"])
    for names in dependencies:
        loader = ProjectLoader(connection, *names)
        loader.check_consistent_history(connection)
        assert loader.detect_conflicts() == {}


def test_latest_stays_at_0020():
    graph = ProjectLoader(None, "__latest__").graph
    assert graph.forwards_plan(ProjectLoader.KEY)[-2] == ("distcron", "000_schema_0020")


def test_sqlmigrate_finds_every_name_that_makemigrations_has_written():
    """The command ignores ``replaces``, and fails for every app if a dependency has no file."""
    names = [release.last_migration[1] for release in RELEASES]
    ProjectLoader(None, *names, "0001_initial", *SQUASH_NAMES, replace_migrations=False)


def test_number_selects_one_migration():
    loader = MigrationLoader(None)
    assert loader.get_migration_by_prefix("distcron", "0001").name == "0001_initial"


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("tables", [None, "0010", *size([], full=["0018", "0023"])])
def test_fake_initial_recognizes_the_tables(tables):
    fresh = fresh_database()
    drop_tables()
    call_command("migrate", "distcron", *filter(None, [tables]), verbosity=0)
    record_only([])

    call_command("migrate", fake_initial=True, verbosity=0)
    assert (describe_schema(), recorded()) == fresh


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
