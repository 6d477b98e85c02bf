"""Expressions and settings that steer the query planners without changing a result."""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from django.core.exceptions import EmptyResultSet
from django.db import connections
from django.db.models import BooleanField, CharField, ExpressionWrapper, Func, Q, QuerySet, Subquery
from django.db.models.lookups import Exact, In, StartsWith

from distcron_app.database.connection import atomic, connection

# The first table of a subquery, and its alias.
_TABLE = re.compile(r" FROM `\w+`( `?[A-Z]+\d+`?)?")


def force_index(sql: str, index: str) -> str:
    """Make MySQL and MariaDB read the first table by this index. Other SQL is not changed."""
    return _TABLE.sub(rf"\g<0> FORCE INDEX ({index})", sql, count=1)


def read_ids(ids: QuerySet[Any, Any], index: str) -> list[int]:
    """Read a queryset of ids. MySQL and MariaDB must use the index."""
    return [pk for (pk,) in read_rows(ids, index)]


def count_rows(rows: QuerySet[Any, Any], index: str) -> int:
    """Count the rows of a queryset, which may be sliced. MySQL and MariaDB must use the index."""
    return sum(count for (count,) in read_rows(rows, index, "SELECT COUNT(*) FROM ({}) counted"))


def read_rows(rows: QuerySet[Any, Any], index: str, template: str = "{}") -> list[Any]:
    """Read a queryset of integer columns. MySQL and MariaDB must use the index."""
    try:
        sql, params = rows.query.get_compiler(rows.db).as_sql()
    except EmptyResultSet:
        return []
    with connections[rows.db].cursor() as cursor:
        cursor.execute(template.format(force_index(sql, index)), params)
        return list(cursor.fetchall())


class ByIndex(Subquery):
    """A subquery of plain columns for which MySQL and MariaDB must use the index, if one is named.

    Order the queryset by all the columns of the index. Otherwise MySQL sorts the rows, even if the
    leading columns are compared with the outer row.
    """

    def __init__(self, queryset: QuerySet[Any, Any], index: str = "") -> None:
        super().__init__(queryset)
        self._index = index

    def as_mysql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        sql, params = self.as_sql(compiler, connection)
        return force_index(sql, self._index) if self._index else sql, params


class Derived(ByIndex):
    """Wraps a sliced or combined queryset in a derived table, which MySQL needs for ``in``."""

    template = "(SELECT * FROM (%(subquery)s) derived)"


class UnionOfSlices(Func):
    """The union of sliced querysets, for an ``in`` lookup. SQLite's ``union()`` refuses slices."""

    template = "(SELECT * FROM (SELECT * FROM %(expressions)s slice) derived)"
    arg_joiner = " slice UNION ALL SELECT * FROM "

    def __init__(self, slices: Iterable[QuerySet[Any, Any]], index: str) -> None:
        super().__init__(*(ByIndex(each, index) for each in slices))


class SortedExact(Exact):
    """An equality that makes PostgreSQL keep its column in ORDER BY.

    The planner drops a column from the ordering if a plain ``=`` fixes its value, so this lookup
    uses ``= ANY(ARRAY[...])``. With the column kept, only an index on that column can provide the
    order, which steers the planner to that index.
    """

    def as_postgresql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, column_params = self.process_lhs(compiler, connection)
        value, params = self.process_rhs(compiler, connection)
        kind = "text" if isinstance(self.lhs.output_field, CharField) else "bigint"
        return f"{column} = ANY(ARRAY[{value}]::{kind}[])", (*column_params, *params)


class IndexCondition(In):
    """An ``in`` lookup that matches a partial index. List the constants in the index's order.

    SQLite uses a partial index only if the query has the same literals, so the constants are
    inlined. The condition is also marked as likely: SQLite has no statistics by default, and would
    otherwise prefer any full index on the column.
    """

    def as_sqlite(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, params = self.process_lhs(compiler, connection)
        values = ", ".join(f"'{value}'" for value in self.rhs)
        return f"likely({column} IN ({values}))", params


class OnlyValue(IndexCondition):
    """A lookup that makes PostgreSQL use a ``OneValueIndex``, a partial index for one value.

    The condition is written with LIKE, so that no other partial index matches it. After a quiet
    period, PostgreSQL estimates all the partial indexes of unfinished runs to be empty, and would
    pick any of them.
    """

    def as_postgresql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, params = self.process_lhs(compiler, connection)
        return f"{column}::text LIKE '{self.rhs[0]}%%'", params


class NarrowValue(IndexCondition):
    """Like ``OnlyValue``, for a ``NarrowValueIndex``."""

    def as_postgresql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, params = self.process_lhs(compiler, connection)
        return f"{column}::text LIKE '%%{self.rhs[0]}'", params


class IndexPrefix(StartsWith):
    """A ``startswith`` lookup that matches a partial index, for which SQLite needs the literal."""

    def as_sqlite(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        column, params = self.process_lhs(compiler, connection)
        return f"{column} LIKE '{self.rhs}%%' ESCAPE '\\'", params


class Opaque(Func):
    """A value that PostgreSQL's planner cannot see, so that it assumes an average one.

    If a value is newer than the statistics, the planner expects it in a single row, and may read
    and sort all of its rows by any index on that column.
    """

    template = "%(expressions)s"

    def as_postgresql(self, compiler: Any, connection: Any, **options: Any) -> tuple[str, Any]:
        return self.as_sql(compiler, connection, template="(SELECT %(expressions)s)", **options)


class Unindexed(Func):
    """A column for which SQLite must not use an index, either to search or to sort.

    Without statistics, SQLite prefers any index that starts with this column, even if a range on
    another index has far fewer rows.
    """

    template = "%(expressions)s"

    def as_sqlite(self, compiler: Any, connection: Any, **options: Any) -> tuple[str, Any]:
        return self.as_sql(compiler, connection, template="+%(expressions)s", **options)


def rarely(comparison: Q, using: str) -> Q:
    """Tell SQLite that few rows match a range condition; by default it expects many."""
    if connections[using].vendor != "sqlite":
        return comparison
    return Q(_Unlikely(comparison, output_field=BooleanField()))


class _Unlikely(ExpressionWrapper):  # type: ignore[type-arg]
    """Marks a condition as unlikely for SQLite's planner.

    This is not a ``Func``, because Django would compare its result with true, and SQLite could
    then use no index.
    """

    def as_sqlite(self, compiler: Any, connection: Any, **options: Any) -> tuple[str, Any]:
        sql, params = self.as_sql(compiler, connection)
        return f"likelihood({sql}, 0.000001)", params


@contextmanager
def without_jit() -> Iterator[None]:
    """On PostgreSQL, run the block in a transaction with JIT compilation off.

    With many correlated subqueries, compiling can take seconds while executing takes milliseconds.
    On other databases, do nothing.
    """
    if connection.vendor != "postgresql":
        yield
        return
    with atomic(savepoint=False):
        with connection.cursor() as cursor:
            cursor.execute("SET LOCAL jit = off")
        yield
