"""Partial indexes that work on every database."""

from typing import Any, cast

from django.db import models


def partial_index(name: str, fields: list[str], condition: models.Q) -> models.Index:
    """Return an index of the rows that meet ``condition``. On MySQL it covers all rows."""
    return models.Index(fields=fields, name=name, condition=condition)


class UniqueIndex(models.Index):
    """A unique index, which covers all rows if the database has no partial indexes.

    Django omits a conditional UniqueConstraint on such a database. The condition may only exclude
    rows with a NULL column, which never conflict.
    """

    def create_sql(self, *args: Any, **options: Any) -> Any:
        statement = super().create_sql(*args, **options)
        statement.template = statement.template.replace("CREATE INDEX", "CREATE UNIQUE INDEX", 1)
        return statement


class OneValueIndex(models.Index):
    """A partial index whose condition lists one value for its first field.

    Query it with ``OnlyValue``. MySQL has no partial indexes, so it needs the first column in the
    index. On PostgreSQL the column is left out: the planner drops a comparison that the condition
    implies, and without a comparison on the first column it could not search by the others.
    """

    postgresql_lookup = "startswith"

    def create_sql(self, model: Any, schema_editor: Any, *args: Any, **options: Any) -> Any:
        fields, condition = self.fields, self.condition
        if schema_editor.connection.vendor == "postgresql":
            (_lookup, (value,)), *others = cast(Any, condition).children
            has_value = (f"{fields[0]}__{self.postgresql_lookup}", value)
            fields, condition = fields[1:], models.Q(has_value, *others)
        index = models.Index(fields=fields, name=self.name, condition=condition)
        return index.create_sql(model, schema_editor, *args, **options)


class NarrowValueIndex(OneValueIndex):
    """A second index for the same value, with further conditions. Query it with ``NarrowValue``.

    On PostgreSQL its condition has another pattern, so that a query matches only one of the two.
    """

    postgresql_lookup = "endswith"
