"""Rebuild the app's tables at a given migration, and describe them."""

import functools

from django.core.management import call_command
from django.core.management.color import no_style
from django.db import connection, transaction
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

# What Django's introspection leaves out: conditions, expressions and storage parameters.
DEFINITIONS = {
    "postgresql": """
        SELECT indexdef FROM pg_indexes WHERE tablename = %(table)s
        UNION SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint
            WHERE conrelid = %(table)s::regclass
        UNION SELECT unnest(reloptions) FROM pg_class WHERE relname = %(table)s
    """,
    "mysql": """
        SELECT concat(column_name, ' ', column_type, ' ', extra) FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = %(table)s
    """,
    "sqlite": "SELECT sql FROM sqlite_master WHERE tbl_name = %(table)s AND sql LIKE '%%INDEX%%'",
}


def table_names():
    return [name for name in connection.introspection.table_names() if name.startswith("distcron_")]


def drop_tables():
    with connection.constraint_checks_disabled(), connection.schema_editor() as editor:
        for table in table_names():
            editor.execute(editor.sql_delete_table % {"table": editor.quote_name(table)})
    MigrationRecorder(connection).migration_qs.filter(app="distcron").delete()


def rebuild_tables(last_migration):
    """Create the tables as they are after this migration."""
    drop_tables()
    MigrationExecutor(connection).migrate([last_migration])


def record_only(names):
    """Replace the app's migration history, without changing a table."""
    recorder = MigrationRecorder(connection)
    recorder.migration_qs.filter(app="distcron").delete()
    recorder.migration_qs.bulk_create(
        recorder.Migration(app="distcron", name=name) for name in names
    )


def migrate():
    """Apply the missing migrations, and return their names."""
    executor = MigrationExecutor(connection)
    plan = executor.migration_plan(executor.loader.graph.leaf_nodes())
    if plan:
        call_command("migrate", verbosity=0)
    return [migration.name for migration, _backwards in plan]


@functools.cache
def released_apps(release):
    """Return the models as the released code knows them."""
    return MigrationLoader(None).project_state(release.last_migration).apps


def insert_released_rows(release):
    """Insert the stored values with plain SQL, so that no current code converts them."""
    quote = connection.ops.quote_name
    with (
        connection.constraint_checks_disabled(),
        transaction.atomic(),
        connection.cursor() as cursor,
    ):
        for label, row in release.rows:
            table = quote(released_apps(release).get_model(label)._meta.db_table)
            columns, values = ", ".join(map(quote, row)), ", ".join(["%s"] * len(row))
            cursor.execute(f"INSERT INTO {table} ({columns}) VALUES ({values})", list(row.values()))
        reset_sequences({released_apps(release).get_model(label) for label in release.labels})


def reset_sequences(models):
    """Make new ids follow the stored ones. On PostgreSQL, an explicit id advances no sequence."""
    with connection.cursor() as cursor:
        for statement in connection.ops.sequence_reset_sql(no_style(), models):
            cursor.execute(statement)


def describe_schema():
    """Return the columns, indexes and constraints of each table."""
    introspection, schema = connection.introspection, {}
    with connection.cursor() as cursor:
        for table in table_names():
            columns = introspection.get_table_description(cursor, table)
            constraints = introspection.get_constraints(cursor, table)
            cursor.execute(DEFINITIONS[connection.vendor], {"table": table})
            schema[table] = {
                # SQLite reorders the columns whenever it rebuilds a table.
                "columns": {column.name: tuple(column) for column in columns},
                "constraints": sorted(
                    # Introspection numbers the unnamed ones in their order of appearance.
                    ("" if name.startswith(("__unnamed", "fk_")) else name, _normalized(details))
                    for name, details in constraints.items()
                ),
                "definitions": sorted(row[0] for row in cursor.fetchall()),
            }
    return schema


def _normalized(details):
    return repr(sorted(details.items()))
