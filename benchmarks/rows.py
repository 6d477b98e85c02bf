"""Fill tables with set-based SQL that works on every database. Django must be set up."""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.db import connection
from django.db.models import QuerySet

_EARLIER = {
    "postgresql": "{at} - ({seconds}) * interval '1 second'",
    "mysql": "{at} - INTERVAL ({seconds}) SECOND",
    # Keeps the fraction as it was written.
    "sqlite": "datetime(substr({at}, 1, 19), -({seconds}) || ' seconds') || substr({at}, 20)",
}
_DIGITS = " UNION ALL ".join(f"SELECT {digit} AS d" for digit in range(10))


def earlier(at: str, seconds: str) -> str:
    """Return the SQL for a time that is a whole number of seconds before ``at``."""
    return _EARLIER[connection.vendor].format(at=at, seconds=seconds)


def copy_rows(rows: QuerySet[Any], numbers: range, values: Mapping[str, str]) -> None:
    """Insert a copy of each row for each number, the highest number first.

    ``values`` has the SQL of the columns that differ, in which ``r`` is the row and ``n`` is the
    number.
    """
    meta, quote = rows.model._meta, connection.ops.quote_name
    names = [field.column for field in meta.concrete_fields if not field.primary_key]
    columns = {name: f"r.{quote(name)}" for name in names} | dict(values)
    places = range(len(str(len(numbers) - 1)))
    number = " + ".join(f"{10**place} * d{place}.d" for place in places)
    digits = " CROSS JOIN ".join(f"({_DIGITS}) d{place}" for place in places)
    ids = ", ".join(_literal(pk) for pk in rows.values_list("pk", flat=True))
    execute(
        f"INSERT INTO {meta.db_table} ({', '.join(map(quote, columns))}) "
        f"SELECT {', '.join(columns.values())} "
        f"FROM (SELECT {numbers.start} + {number} AS n FROM {digits}) numbers "
        f"CROSS JOIN {meta.db_table} r "
        f"WHERE r.id IN ({ids}) AND n < {numbers.stop} ORDER BY n DESC, r.id"
    )


def _literal(pk: int | UUID) -> str:
    return str(pk) if isinstance(pk, int) else f"'{pk}'"


def analyze() -> None:
    """Update the statistics, as the servers do on their own. SQLite does not, so it gets none."""
    tables = [name for name in connection.introspection.table_names() if "distcron" in name]
    if connection.vendor == "postgresql":
        execute(f"VACUUM ANALYZE {', '.join(tables)}")
    elif connection.vendor == "mysql":
        execute(f"ANALYZE TABLE {', '.join(tables)}")


def execute(sql: str) -> None:
    """Run a statement without parameters."""
    with connection.cursor() as cursor:
        cursor.execute(sql)
