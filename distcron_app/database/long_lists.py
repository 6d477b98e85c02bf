"""An ``in`` lookup that accepts a list of any length.

Django sends one parameter for each value. PostgreSQL allows 65,535 with ``server_side_binding``,
and SQLite 32,766 by default. The MySQL drivers put the values into the SQL themselves.
"""

import json
from collections.abc import Iterable
from typing import Any

from django.db.models import Model
from django.db.models.fields.related_lookups import RelatedIn
from django.db.models.lookups import In

from distcron_app.database.bulk import MAX_ROWS, id_list


class LongIn(In):
    """Sends a list of over ``MAX_ROWS`` values as literal integers, or as one parameter."""

    def process_rhs(self, compiler: Any, connection: Any) -> Any:
        sql, values = super().process_rhs(compiler, connection)
        if len(values) <= MAX_ROWS or not self.rhs_is_direct_value():
            return sql, values
        if all(type(value) is int for value in values):
            return f"({id_list(values)})", ()  # type: ignore[arg-type]
        if connection.vendor == "postgresql":
            # Cast to the type without its length, because varchar(n) would truncate the values.
            kind = self.lhs.output_field.db_type(connection).partition("(")[0]
            return f"(SELECT unnest(%s::{kind}[]))", (list(values),)
        if connection.vendor == "sqlite":
            return "(SELECT value FROM json_each(%s))", (json.dumps(values),)
        return sql, values


class LongRelatedIn(LongIn, RelatedIn):
    """``LongIn`` for foreign keys."""


def allow_long_lists(models: Iterable[type[Model]]) -> None:
    """Register the lookups on the models' own fields. Other apps' fields are not affected."""
    lookups: dict[Any, Any] = {In: LongIn, RelatedIn: LongRelatedIn}
    for model in models:
        for field in model._meta.concrete_fields:
            if lookup := lookups.get(field.get_lookup("in")):
                field.register_lookup(lookup)
