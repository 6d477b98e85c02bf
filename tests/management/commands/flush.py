"""A cheaper ``flush`` for the end of a transactional test.

Django truncates every table and then recreates the content types, permissions and groups.
This command rewrites only the tables that differ from the new test database.
"""

from django.contrib.auth.models import Group, Permission
from django.contrib.contenttypes.models import ContentType
from django.core.management.commands import flush
from django.db import connection, transaction

_initial_rows = {}


def remember_initial_rows():
    """Copy the rows that ``migrate`` has created. A reused database may also have leftovers."""
    models = (ContentType, Permission, Group, Group.permissions.through)
    tables = [connection.ops.quote_name(model._meta.db_table) for model in models]
    with connection.cursor() as cursor:
        _initial_rows.update({table: _read(cursor, table) for table in tables})


class Command(flush.Command):
    def handle(self, **options):
        # Only TransactionTestCase passes this option.
        if "allow_cascade" in options and options["database"] == connection.alias:
            _restore_initial_rows()
        else:
            super().handle(**options)


def _restore_initial_rows():
    with (
        connection.constraint_checks_disabled(),
        transaction.atomic(),
        connection.cursor() as cursor,
    ):
        tables = _tables()
        cursor.execute("SELECT " + ", ".join(f"EXISTS (SELECT 1 FROM {each})" for each in tables))
        for table, has_rows in zip(tables, cursor.fetchone(), strict=True):
            rows = _initial_rows.get(table, [])
            is_unchanged = (_read(cursor, table) == rows) if rows else not has_rows
            if is_unchanged:
                continue
            cursor.execute(f"DELETE FROM {table}")
            if rows:
                values = ", ".join(["%s"] * len(rows[0]))
                cursor.executemany(f"INSERT INTO {table} VALUES ({values})", rows)
    ContentType.objects.clear_cache()


def _tables():
    names = connection.introspection.django_table_names(only_existing=True, include_views=False)
    return [connection.ops.quote_name(name) for name in sorted(names)]


def _read(cursor, table):
    cursor.execute(f"SELECT * FROM {table} ORDER BY 1")
    return list(cursor.fetchall())
