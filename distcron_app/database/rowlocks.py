"""Find or skip the rows that other transactions have locked, instead of waiting for them."""

from collections.abc import Collection, Iterable
from typing import Any

from django.db.models import Model, QuerySet

from distcron_app.database.bulk import batches, inline_ids
from distcron_app.database.connection import atomic, connection


def lock_available[Rows: QuerySet[Any, Any]](rows: Rows) -> Rows:
    """Return ``rows`` for update, without those that another transaction has locked."""
    features = connection.features
    return rows.select_for_update(
        skip_locked=features.has_select_for_update_skip_locked,
        of=("self",) if features.has_select_for_update_of else (),
    )


def locked_keys(rows: QuerySet[Any]) -> set[Any]:
    """Return the primary keys of those ``rows`` that another transaction has locked."""
    if not connection.features.has_select_for_update_skip_locked:
        return set()
    keys = rows.order_by().values_list("pk", flat=True)
    if not (existing := set(keys.all())):
        return set()
    with atomic():
        return existing - set(lock_available(keys))


def first_unlocked(rows: QuerySet[Any], limit: int) -> list[Any]:
    """Return the primary keys of the first ``rows`` that no other transaction has locked.

    Use this to choose a batch. Otherwise the same locked rows could fill every batch. No lock is
    kept.
    """
    keys = rows.values_list("pk", flat=True)
    if not connection.features.has_select_for_update_skip_locked:
        return list(keys[:limit])
    with atomic():
        return list(lock_available(keys)[:limit])


def first_unlocked_of(model: type[Model], ids: Iterable[int], limit: int) -> list[int]:
    """Return up to ``limit`` of the lowest ``ids`` whose rows no other transaction has locked."""
    found: list[int] = []
    for batch in batches(sorted(ids)):
        rows = model._default_manager.filter(pk__in=inline_ids(batch)).order_by("pk")
        found += first_unlocked(rows, limit - len(found))
        if len(found) == limit:
            break
    return found


def skip_locked_sql(*models: type[Model]) -> str:
    """Return the clause that makes a SELECT leave out the locked rows of these models."""
    features = connection.features
    if not (models and features.has_select_for_update_skip_locked):
        return ""
    tables = [model._meta.db_table for model in models if features.has_select_for_update_of]
    return connection.ops.for_update_sql(skip_locked=True, of=tables)


def lock_numbers(model: type[Model], ids: Collection[int]) -> None:
    """Lock the rows with these ids in a table that has no other column, creating missing ones.

    Do nothing on SQLite, which has only one writer at a time.
    """
    if ids and connection.vendor != "sqlite":
        # Insert and lock in one upsert. On MySQL, a separate insert that fails leaves a shared
        # lock, and upgrading that lock can deadlock.
        conflict = "DUPLICATE KEY UPDATE id = id"
        if connection.vendor == "postgresql":
            conflict = "CONFLICT (id) DO UPDATE SET id = EXCLUDED.id"
        table, rows = model._meta.db_table, ",".join(f"({pk:d})" for pk in sorted(ids))
        with connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {table} (id) VALUES {rows} ON {conflict}")  # noqa: S608
