"""Expressions that steer the query planners without changing a result."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from django.db import connections
from django.db.models import BooleanField, ExpressionWrapper, Func, Q, QuerySet, Subquery
from django.db.models.lookups import Exact, In

# The first table of a subquery, and its alias.
_TABLE = re.compile(r" FROM `\w+`( `?[A-Z]+\d+`?)?")


def force_index(sql: str, index: str) -> str:
    """Make MySQL and MariaDB read the first table by this index. Other SQL is not changed."""
    return _TABLE.sub(rf"\g<0> FORCE INDEX ({index})", sql, count=1)


class ByIndex(Subquery):
    """A subquery of plain columns for which MySQL and MariaDB must use the index, if one is named.

    Order it by all the columns of the index. MySQL sorts otherwise, even if the leading ones are
    compared with the outer row.
    """

    def __init__(self, queryset: QuerySet[Any, Any], index: str = "") -> None:
        super().__init__(queryset)
        self._index = index

    def as_mysql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        sql, params = self.as_sql(compiler, connection)
        return force_index(sql, self._index) if self._index else sql, params


class Derived(ByIndex):
    """A slice or union for an ``in`` lookup. MySQL needs both as a derived table."""

    template = "(SELECT * FROM (%(subquery)s) derived)"


class UnionOfSlices(Func):
    """Several slices for an ``in`` lookup. On SQLite, ``union()`` refuses slices."""

    template = "(SELECT * FROM (SELECT * FROM %(expressions)s slice) derived)"
    arg_joiner = " slice UNION ALL SELECT * FROM "

    def __init__(self, slices: Iterable[QuerySet[Any, Any]], index: str) -> None:
        super().__init__(*(ByIndex(each, index) for each in slices))


class SortedExact(Exact):
    """An equality whose column PostgreSQL keeps in ORDER BY, so only its indexes give the order."""

    def as_postgresql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, column_params = self.process_lhs(compiler, connection)
        value, params = self.process_rhs(compiler, connection)
        return f"{column} = ANY(ARRAY[{value}]::bigint[])", (*column_params, *params)


class IndexCondition(In):
    """The condition of a partial index, given as a column and constants in the index's order.

    SQLite matches it only with literals. It has no statistics by default, so it would also prefer
    any full index on the column.
    """

    def as_sqlite(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, params = self.process_lhs(compiler, connection)
        values = ", ".join(f"'{value}'" for value in self.rhs)
        return f"likely({column} IN ({values}))", params


class OnlyValue(IndexCondition):
    """The condition of a ``OneValueIndex``, in a form that suits no other partial index.

    After a quiet period, PostgreSQL takes all indexes of open runs to be empty, and picks any.
    """

    def as_postgresql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, params = self.process_lhs(compiler, connection)
        return f"{column}::text LIKE '{self.rhs[0]}%%'", params


class Unindexed(Func):
    """A column by which SQLite must not search or sort.

    Without statistics, it prefers any index that starts with the column to a much smaller range.
    """

    template = "%(expressions)s"

    def as_sqlite(self, compiler: Any, connection: Any, **options: Any) -> tuple[str, Any]:
        return self.as_sql(compiler, connection, template="+%(expressions)s", **options)


def rarely(comparison: Q, using: str) -> Q:
    """Tell SQLite that few rows are in a range. It would expect much of the table to be."""
    if connections[using].vendor != "sqlite":
        return comparison
    return Q(_Unlikely(comparison, output_field=BooleanField()))


class _Unlikely(ExpressionWrapper):  # type: ignore[type-arg]
    """Not a ``Func``, which Django 6.1 compares with true, so that no index applies."""

    def as_sqlite(self, compiler: Any, connection: Any, **options: Any) -> tuple[str, Any]:
        sql, params = self.as_sql(compiler, connection)
        return f"likelihood({sql}, 0.000001)", params
