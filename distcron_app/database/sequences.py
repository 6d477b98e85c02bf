"""Advance the sequence of a table's ids."""

from __future__ import annotations

from django.db import connections
from django.db.models import Max, Model


def skip_ids(model: type[Model], highest: int, using: str) -> None:
    """Make new rows get ids above ``highest``. On MySQL, this ends an open transaction."""
    connection, table = connections[using], model._meta.db_table
    stored = model._base_manager.using(using).aggregate(id=Max("pk"))["id"] or 0
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            sql = "SELECT setval(s, GREATEST(nextval(s), %s)) FROM pg_get_serial_sequence(%s, %s) s"
            cursor.execute(sql, [max(highest, stored), table, "id"])
        elif highest <= stored:
            return  # MySQL and SQLite already continue after the highest stored id.
        elif connection.vendor == "mysql":
            cursor.execute(f"ALTER TABLE {table} AUTO_INCREMENT = {highest + 1:d}")
        else:
            update = "UPDATE sqlite_sequence SET seq = max(seq, %s) WHERE name = %s"
            cursor.execute(update, [highest, table])
            if not cursor.rowcount:
                insert = "INSERT INTO sqlite_sequence (seq, name) VALUES (%s, %s)"
                cursor.execute(insert, [highest, table])
