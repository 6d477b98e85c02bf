"""Lock, insert and update many rows without model instances.

The ORM builds an expression for every value of a bulk write, which takes far longer than the
database needs to store it. These functions must be called in a transaction, because they split a
large batch into several statements.
"""

import itertools
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any

from django.db import connections
from django.db.models import JSONField, Lookup, Model
from django.db.models.expressions import RawSQL

from distcron_app.database.connection import connection, db_alias

Row = Sequence[Any]

# The maximum number of rows in a statement. MariaDB turns an IN list of 1,000 or more values into a
# join, which may scan and lock other rows, and old versions of SQLite allow 999 variables.
MAX_ROWS = 500
# The maximum number of parameters in a statement. PostgreSQL allows 65,535 and SQLite 32,766.
MAX_PARAMETERS = 30_000
# The maximum amount of text in a statement: at most 4 MB once it is encoded and escaped. MariaDB's
# default max_allowed_packet is 16 MB.
MAX_CHARACTERS = 1_000_000


def batches[T](items: Iterable[T], size: Callable[[T], int] = lambda item: 0) -> Iterator[list[T]]:
    """Split items into lists that fit in a statement. ``size`` counts an item's characters."""
    batch: list[T] = []
    total = 0
    for item in items:
        length = size(item)
        if batch and (len(batch) == MAX_ROWS or total + length > MAX_CHARACTERS):
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += length
    if batch:
        yield batch


def id_list(ids: Iterable[int]) -> str:
    """Return integers as literal SQL for an IN clause, which avoids the limit on parameters."""
    return ",".join([f"{pk:d}" for pk in ids])


def inline_ids(ids: Collection[int]) -> RawSQL | tuple[()]:
    """Return the ids as raw SQL for an ``in`` lookup, so the ORM need not convert each one."""
    return RawSQL(id_list(ids), ()) if ids else ()  # noqa: S611 - integers only


class InIds(Lookup):
    """Tests whether a column is in an ``id_list()``.

    PostgreSQL gets an array, so that its statistics count all lengths as one statement.
    """

    prepare_rhs = False

    def as_sql(self, compiler: Any, connection: Any) -> tuple[str, tuple[Any, ...]]:
        column, params = self.process_lhs(compiler, connection)
        test = "= ANY('{%s}'::bigint[])" if connection.vendor == "postgresql" else "IN (%s)"
        return f"{column} {test % self.rhs}", tuple(params)


def lock_rows(
    model: type[Model], columns: Sequence[str], ids: Iterable[int], *, skip_locked: bool = False
) -> list[list[Any]]:
    """Lock rows in primary key order, and return their values.

    Each of ``columns`` is an SQL expression, or a field that is converted as by the ORM.
    """
    database = connections[db_alias()]
    fields = {each.column: each for each in model._meta.concrete_fields}
    selected, steps = list(columns), []
    for index, field in enumerate(map(fields.get, columns)):
        if field is not None:
            selected[index], column = database.ops.quote_name(columns[index]), field.cached_col
            converters = database.ops.get_db_converters(column) + column.get_db_converters(database)
            steps += [(index, convert, column) for convert in converters]
    lock = "FOR UPDATE" if database.features.has_select_for_update else ""
    if skip_locked and database.features.has_select_for_update_skip_locked:
        lock += " SKIP LOCKED"
    select = f"SELECT {', '.join(selected)} FROM {_by_primary_key(model)}"  # noqa: S608
    rows: list[list[Any]] = []
    with database.cursor() as cursor:
        for batch in batches(sorted(ids)):
            cursor.execute(f"{select} WHERE id IN ({id_list(batch)}) ORDER BY id {lock}")
            rows += map(list, cursor.fetchall())
    for row, (index, convert, column) in itertools.product(rows, steps):
        row[index] = convert(row[index], column, database)
    return rows


def insert_rows(model: type[Model], names: Sequence[str], rows: Collection[Row]) -> list[int]:
    """Insert rows in the given order. Other fields get the database's default, not Django's.

    Return the new ids on PostgreSQL, and an empty list on other databases.
    """
    if not rows:
        return []
    insert = f"INSERT INTO {model._meta.db_table} ({', '.join(_columns(model, names))})"
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            values, source, parameters = _unnested(model, names, rows, range(len(rows)))
            returned = _columns(model, [model._meta.pk.name])[0]
            select = f"SELECT {', '.join(values)} FROM {source} ORDER BY given.id"  # noqa: S608
            cursor.execute(f"{insert} {select} RETURNING {returned}", parameters)
            return [pk for (pk,) in cursor.fetchall()]
        # The MySQL drivers send this as multi-row statements of at most 1 MB.
        cursor.executemany(
            f"{insert} VALUES ({', '.join(['%s'] * len(names))})",
            list(zip(*_prepare(model, names, rows), strict=True)),
        )
    return []


def insert_instances(instances: Sequence[Model]) -> list[int]:
    """Insert instances of one model as ``insert_rows`` does, without signals or setting ids."""
    if not instances:
        return []
    meta = instances[0]._meta
    names = [field.attname for field in meta.concrete_fields if field is not meta.auto_field]
    return insert_rows(type(instances[0]), names, list(map(attrgetter(*names), instances)))


def update_rows(model: type[Model], names: Sequence[str], rows: Mapping[int, Row]) -> None:
    """Set the named fields of rows that the caller has locked. ``rows`` maps ids to values."""
    if not rows:
        return
    columns, table = _columns(model, names), _by_primary_key(model)
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            values, source, parameters = _unnested(model, names, rows.values(), rows)
            assignments = ", ".join(map("{} = {}".format, columns, values, strict=False))
            update = f"UPDATE {table} SET {assignments} FROM {source}"  # noqa: S608
            cursor.execute(f"{update} WHERE {table}.id = given.id", parameters)
            return
        prepared = list(zip(*_prepare(model, names, rows.values()), rows, strict=True))
        if connection.vendor == "sqlite":
            # SQLite has no network round trips, so repeating one prepared statement is fastest.
            assignments = ", ".join(f"{column} = %s" for column in columns)
            cursor.executemany(f"UPDATE {table} SET {assignments} WHERE id = %s", prepared)  # noqa: S608
            return
        for batch in batches(prepared, _text_length):
            cursor.execute(*_update_statement(table, columns, batch))


def update_instances(instances: Sequence[Model], names: Sequence[str]) -> None:
    """Save the named fields of instances of one model, whose rows the caller has locked.

    The values must not be expressions.
    """
    if instances:
        rows = {each.pk: [getattr(each, name) for name in names] for each in instances}
        update_rows(type(instances[0]), names, rows)


def _by_primary_key(model: type[Model]) -> str:
    # Force the primary key on MySQL. InnoDB locks every row that it reads, so a table scan would
    # wait for unrelated rows.
    hint = " FORCE INDEX (PRIMARY)" if connection.vendor == "mysql" else ""
    return model._meta.db_table + hint


def _fields(model: type[Model], names: Iterable[str]) -> list[Any]:
    return [model._meta.get_field(name) for name in names]


def _columns(model: type[Model], names: Iterable[str]) -> list[str]:
    quote = connection.ops.quote_name
    return [quote(field.column) for field in _fields(model, names)]


def _prepare(model: type[Model], names: Sequence[str], rows: Iterable[Row]) -> Iterator[list[Any]]:
    """Yield each column's database values."""
    return map(_prepare_column, _fields(model, names), zip(*rows, strict=True), strict=False)


def _prepare_column(field: Any, values: Sequence[Any]) -> list[Any]:
    """Convert a column's values for the database. An object that rows share is converted once."""
    # Resolve the connection once, because each use of the proxy is a thread-local lookup.
    database = connections[db_alias()]
    distinct = {id(value): value for value in values}
    prepared = {key: field.get_db_prep_save(each, database) for key, each in distinct.items()}
    return [prepared[id(value)] for value in values]


def _unnested(
    model: type[Model], names: Sequence[str], rows: Iterable[Row], ids: Iterable[int]
) -> tuple[list[str], str, list[Any]]:
    """Build the PostgreSQL fragments that pass rows as an unnested table named ``given``.

    Return the SQL for each column's value, the SQL for the table, and their parameters. A column is
    sent as one array, or as a single value if all rows share it.
    """
    values, shared = [], []
    arrays: dict[str, tuple[str, Any]] = {"id": ("bigint", f"{{{id_list(ids)}}}")}
    for field, given in zip(_fields(model, names), zip(*rows, strict=True), strict=True):
        is_json = isinstance(field, JSONField)
        column = _json_texts(field, given) if is_json else _prepare_column(field, given)
        # Cast to the type without its length. A cast to varchar(n) would silently truncate text
        # that the column should reject.
        kind = field.db_type(connection).partition("(")[0]
        if column.count(column[0]) == len(column):
            values.append(f"%s::{kind}")
            shared.append(column[0])
        else:
            values.append(f"given.c{len(arrays)}")
            arrays[f"c{len(arrays)}"] = kind, _array_literal(column) if is_json else column
    casts = ", ".join(f"%s::{kind}[]" for kind, _array in arrays.values())
    source = f"unnest({casts}) AS given({', '.join(arrays)})"
    return values, source, [*shared, *(array for _kind, array in arrays.values())]


def _json_texts(field: Any, values: Iterable[Any]) -> list[str | None]:
    return [
        None if value is None else json.dumps(field.get_prep_value(value), cls=field.encoder)
        for value in values
    ]


def _array_literal(texts: Iterable[str | None]) -> str:
    """Return a PostgreSQL array literal. The driver would be slow to escape JSON's quotes."""
    items = (
        "NULL" if text is None else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
        for text in texts
    )
    return "{" + ",".join(items) + "}"


def _text_length(row: Row) -> int:
    return sum([len(value) for value in row if isinstance(value, str)])


def _update_statement(
    table: str, columns: Sequence[str], rows: Sequence[Row]
) -> tuple[str, list[Any]]:
    """Return one UPDATE and its parameters, for rows that end with their id."""
    *value_lists, ids = zip(*rows, strict=True)
    assignments: list[str] = []
    parameters: list[Any] = []
    for column, values in zip(columns, value_lists, strict=True):
        groups: dict[Any, list[int]] = {}
        for pk, value in zip(ids, values, strict=True):
            groups.setdefault(value, []).append(pk)
        cases = " ".join(
            f"WHEN id IN ({id_list(group)}) THEN %s" for group in list(groups.values())[:-1]
        )
        assignments.append(f"{column} = CASE {cases} ELSE %s END" if cases else f"{column} = %s")
        parameters += groups.keys()
    sql = f"UPDATE {table} SET {', '.join(assignments)} WHERE id IN ({id_list(ids)})"  # noqa: S608
    return sql, parameters
