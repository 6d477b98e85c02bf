"""Inspect what the database does with a foreign key when the referenced row is deleted."""

from __future__ import annotations

from django.db import connections

# Query the catalogs directly, because Django's introspection reports a constraint's ON DELETE
# action only from version 6.1.
_REFUSING_SQL = {
    "postgresql": """
        SELECT 1 FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = conkey[1]
        WHERE contype = 'f' AND confdeltype IN ('a', 'r')
          AND conrelid = to_regclass(%s) AND attname = %s
    """,
    "mysql": """
        SELECT 1 FROM information_schema.referential_constraints r
        JOIN information_schema.key_column_usage k USING (constraint_schema, constraint_name)
        WHERE r.delete_rule IN ('NO ACTION', 'RESTRICT') AND k.table_schema = DATABASE()
          AND r.constraint_schema = DATABASE() AND k.table_name = %s AND k.column_name = %s
    """,
    "sqlite": """
        SELECT 1 FROM pragma_foreign_key_list(%s)
        WHERE on_delete IN ('NO ACTION', 'RESTRICT') AND "from" = %s
    """,
}


def refuses_deletion(using: str, table: str, column: str) -> bool:
    """Return whether a constraint forbids deleting the rows that the column refers to."""
    connection = connections[using]
    name = connection.ops.quote_name(table) if connection.vendor == "postgresql" else table
    with connection.cursor() as cursor:
        cursor.execute(_REFUSING_SQL[connection.vendor], [name, column])
        return cursor.fetchone() is not None
