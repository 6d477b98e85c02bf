"""Cache the SQL of the queries that a node polls with.

Building and compiling a queryset takes milliseconds, far longer than running a query that finds
nothing. Use ordinary querysets outside the polling loop.
"""

import contextlib
import functools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from datetime import datetime
from typing import Any, cast

from django.core.exceptions import EmptyResultSet
from django.db import connections
from django.db.models import Expression, F, Field, Model, QuerySet, Value

from distcron_app.database.bulk import InIds, id_list
from distcron_app.database.connection import db_alias, wrapped
from distcron_app.database.instants import NOW_SQL, decode_now
from distcron_app.database.plans import force_index
from distcron_app.database.rowlocks import skip_locked_sql

# The number of argument combinations that are cached for each decorated function.
_CACHE_SIZE = 256
_IDS = "/* ids */"
# A filter for the ``ids`` that are passed to ``Compiled.rows``.
AMONG_IDS = InIds(F("pk"), _IDS)

# The SQL and parameters of one selected expression.
type _Column = tuple[str, tuple[Any, ...]]


class Placeholder(Expression):
    """A named query parameter whose value is passed to ``Compiled.rows``."""

    def __init__(self, name: str, output_field: Field[Any, Any]) -> None:
        super().__init__(output_field=output_field)
        self.name = name

    def as_sql(self, compiler: Any, connection: Any) -> tuple[str, tuple[Any, ...]]:
        return "%s", (self,)


class Compiled[Rows: QuerySet[Any, Any]]:
    """A queryset that is compiled on first use and shared between threads.

    Its parameters are frozen. A changing value must be a ``Placeholder`` or be computed by the
    database, like ``DatabaseNow``.
    """

    def __init__(self, queryset: Rows) -> None:
        self._queryset = queryset

    @property
    def queryset(self) -> Rows:
        """An unevaluated copy of the queryset."""
        return self._queryset.all()

    def exists(self) -> bool:
        batch = _current_batch.get()
        return bool(self._any.rows(1)) if batch is None else batch.exists(self._any)

    def rows(
        self,
        limit: int | None = None,
        *,
        ids: Collection[int] = (),
        unlocked: Sequence[type[Model]] = (),
        **values: Any,
    ) -> list[tuple[Any, ...]]:
        """Execute the query, which must be an unsliced ``values_list``, and return its rows.

        ``values`` fill the placeholders by name, and ``ids`` fill ``AMONG_IDS``. ``unlocked`` locks
        the rows of those models, and leaves out locked ones. They must not be outer-joined.
        """
        if self._statement is None or limit == 0:
            return []
        _compiler, sql, params = self._statement
        connection = connections[self._queryset.db]
        sql = sql.replace(_IDS, id_list(ids or [0]))  # No row has that id.
        if limit is not None:
            sql = f"{sql} {connection.ops.limit_offset_sql(0, limit)}"
        if unlocked:
            sql = f"{sql} {skip_locked_sql(*unlocked)}"
        with connection.cursor() as cursor:
            cursor.execute(sql, _fill(params, values, connection) if values else params)
            return self.convert(cursor.fetchall())

    def convert(self, rows: list[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
        """Convert the driver's values in rows that have this query's columns."""
        assert self._statement is not None  # noqa: S101
        if rows and self._converters:
            rows = self._statement[0].apply_converters(rows, self._converters)
        return list(map(tuple, rows))

    @functools.cached_property
    def _converters(self) -> Any:
        """The cached converters for the selected columns.

        Django would look them up for each result, which takes longer than a one-row query.
        """
        assert self._statement is not None  # noqa: S101
        compiler = self._statement[0]
        return compiler.get_converters([each[0] for each in compiler.select[: compiler.col_count]])

    @property
    def _is_combinable(self) -> bool:
        return self._statement is not None and self._queryset.db == db_alias()

    def _column(self, template: str) -> _Column:
        assert self._statement is not None  # noqa: S101 - see _is_combinable
        _compiler, sql, params = self._statement
        return template.format(sql), params

    @functools.cached_property
    def _any(self) -> Compiled[Any]:
        return Compiled(self._queryset.order_by().values_list(Value(1)))

    @functools.cached_property
    def _statement(self) -> tuple[Any, str, tuple[Any, ...]] | None:
        """(compiler, SQL, parameters), or None if the result is always empty."""
        compiler = self._queryset.query.get_compiler(self._queryset.db)
        try:
            return compiler, *compiler.as_sql()
        except EmptyResultSet:
            return None


class ExistsBatch:
    """Answers the ``Compiled.exists()`` calls of a recurring block in one round trip.

    Each execution of the block is a pass. The queries that both of the last two passes made are
    sent together, at the first ``exists()`` or ``read_clock()``. They are sent again after a write,
    so that the block still sees its own changes.
    """

    def __init__(self) -> None:
        self._answers: dict[Compiled[Any], bool] = {}
        # Dicts serve as ordered sets, so that the combined statement's text stays the same.
        self._asked: dict[Compiled[Any], None] = {}
        self._asked_before: dict[Compiled[Any], None] = {}
        self._regular: list[Compiled[Any]] = []

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        """Batch the ``exists()`` calls inside the ``with`` block, which counts as one pass."""
        before = self._asked_before or self._asked
        self._regular = [query for query in self._asked if query in before]
        self._asked_before, self._asked, self._answers = self._asked, {}, {}
        own = connections[db_alias()]
        with _current_batch.set(self), wrapped([own], self._notice_write, inner=True):
            yield

    def read_clock(self) -> datetime:
        """Run the batched ``exists()`` queries now, and return the database's time.

        Both are read in one statement.
        """
        queries = [query for query in self._regular if query._is_combinable]
        clock = NOW_SQL[connections[db_alias()].vendor].replace("%", "%%")
        now, *answers = _select([(f"({clock})", ()), *(q._column("EXISTS ({})") for q in queries)])
        self._answers = dict(zip(queries, map(bool, answers), strict=True))
        return decode_now(now)

    def exists(self, query: Compiled[Any]) -> bool:
        if not self._answers and query in self._regular:
            self.read_clock()
        answer = self._answers[query] if query in self._answers else bool(query.rows(1))
        self._asked[query] = None
        return answer

    def _notice_write(self, execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        # Treat anything but a SELECT string as a write. ``sql`` is not always a string: signal
        # receivers may pass a driver's own objects, such as psycopg's composed SQL.
        if not (isinstance(sql, str) and sql.startswith("SELECT")):
            self._answers = {}
        return execute(sql, *arguments)


_current_batch: ContextVar[ExistsBatch | None] = ContextVar("exists_batch", default=None)


def have_rows(*queries: Compiled[Any]) -> list[bool]:
    """Return whether each of these one-column queries has a row, in one round trip.

    Unlike EXISTS, this keeps each query's ordering, so the database reads only the start of each
    index.
    """
    combined = [query for query in queries if query._is_combinable]
    columns = [query._column("({} LIMIT 1) IS NOT NULL") for query in combined]
    answers = dict(zip(combined, _select(columns) if columns else (), strict=True))
    return [bool(answers[query] if query in answers else query.rows(1)) for query in queries]


def first_rows(
    slices: Sequence[tuple[Compiled[Any], int]], index: str, **values: Any
) -> list[tuple[Any, ...]]:
    """Return the first rows of several queries in one round trip, as the driver reads them.

    ``slices`` pairs each query with its limit. The queries must have the same columns, and MySQL is
    forced to read them by ``index``. ``values`` fill the placeholders by name.
    """
    parts: list[str] = []
    params: list[Any] = []
    connection = connections[db_alias()]
    for query, limit in slices:
        if query._statement is not None:
            _compiler, sql, own = query._statement
            parts.append(f"SELECT * FROM ({force_index(sql, index)} LIMIT {limit:d}) slice")  # noqa: S608
            params += _fill(own, values, connection)
    with connection.cursor() as cursor:
        cursor.execute(" UNION ALL ".join(parts), params)
        return list(cursor.fetchall())


def _fill(params: Sequence[Any], values: Mapping[str, Any], connection: Any) -> tuple[Any, ...]:
    return tuple(
        each.output_field.get_db_prep_value(values[each.name], connection)
        if isinstance(each, Placeholder)
        else each
        for each in params
    )


def _select(columns: list[_Column]) -> tuple[Any, ...]:
    with connections[db_alias()].cursor() as cursor:
        params = [value for _sql, values in columns for value in values]
        cursor.execute(f"SELECT {', '.join(sql for sql, _values in columns)}", params)
        return tuple(cursor.fetchone())


def compiled[**P, R: QuerySet[Any, Any]](factory: Callable[P, R]) -> Callable[P, Compiled[R]]:
    """Decorate a queryset factory so that it returns a cached ``Compiled``.

    The queryset must depend only on the arguments, which must be hashable.
    """

    @functools.lru_cache(_CACHE_SIZE)
    def cached(*args: P.args, **kwargs: P.kwargs) -> Compiled[R]:
        return Compiled(factory(*args, **kwargs))

    return cast(Callable[P, Compiled[R]], cached)
