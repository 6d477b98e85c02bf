"""The effect of deleting distcron's rows on the project's rows that refer to them.

Each relation's ``on_delete`` applies, as in ``QuerySet.delete()``. Django refuses a whole deletion
if one row is protected. These functions report on each row without loading objects, so that the
unprotected rows can still be deleted. They make no query if the project has no relation to the
model.
"""

import collections
import dataclasses
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any, Literal

from django.db import connections, models, router
from django.db.models.deletion import Collector
from django.db.models.signals import post_delete, pre_delete

from distcron_app.database.bulk import batches
from distcron_app.database.connection import db_alias

Model = type[models.Model]
# A model and a primary key.
type Row = tuple[Model, Any]
type _Effect = Literal["delete", "update", "protect", "restrict"]

_EFFECTS: dict[object, _Effect] = {
    models.CASCADE: "delete",
    models.PROTECT: "protect",
    models.RESTRICT: "restrict",
    models.SET_NULL: "update",
    models.SET_DEFAULT: "update",
    # A DO_NOTHING key protects a row if its database constraint would refuse the deletion.
    # _keys_to() leaves out the other DO_NOTHING keys.
    models.DO_NOTHING: "protect",
    models.DB_CASCADE: "delete",
    models.DB_SET_NULL: "update",
    models.DB_SET_DEFAULT: "update",
}
_is_check_deferred = ContextVar("distcron_is_check_deferred", default=False)
_ignores_receivers = ContextVar("distcron_ignores_receivers", default=False)
# Query the catalogs directly, because Django's introspection leaves out a key to a table in
# another schema, as a tenant's table has.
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


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Related:
    """The project's rows that would be deleted with a row, and those that forbid its deletion."""

    deleted: frozenset[Row]
    protecting: frozenset[Row]


def has_relations(model: Model) -> bool:
    """Return whether the project can refer to a row of this model, or to one deleted with it."""
    return any(_keys_to(model, router.db_for_write(model))) or bool(_generic_relations(model))


def related_rows(model: Model, ids: Collection[Any]) -> dict[Any, Related]:
    """Map each of ``ids`` that the project's rows refer to, to the effect of deleting it."""
    if not ids or not has_relations(model):
        return {}
    using = router.db_for_write(model)
    found: dict[Any, dict[_Effect, set[Row]]] = {}
    # Each item is a model and its rows that would be deleted. Each row maps to the members of
    # ``ids`` whose deletion would cascade to it.
    pending = [(model, {pk: {pk} for pk in ids})]
    while pending:
        parent, origins = pending.pop()
        cascades: dict[Model, dict[Any, set[Any]]] = {}
        for (child, pk), parent_pk, effect in _references(parent, origins, using):
            for origin in origins[parent_pk]:
                rows = found.setdefault(origin, collections.defaultdict(set))[effect]
                if effect == "delete" and (child, pk) not in rows:
                    cascades.setdefault(child, {}).setdefault(pk, set()).add(origin)
                rows.add((child, pk))
        pending += cascades.items()
    return {
        origin: Related(
            deleted=frozenset(row for row in rows["delete"] if not _is_own(row[0])),
            protecting=frozenset(rows["protect"] | (rows["restrict"] - rows["delete"])),
        )
        for origin, rows in found.items()
    }


def protected_ids(model: Model, ids: Collection[Any]) -> set[Any]:
    """Return the members of ``ids`` whose deletion the project's foreign keys forbid."""
    return {pk for pk, related in related_rows(model, ids).items() if related.protecting}


def unprotected(rows: models.QuerySet[Any]) -> models.QuerySet[Any]:
    """Exclude from ``rows`` those whose deletion the project's foreign keys forbid."""
    if not has_relations(rows.model):
        return rows
    return rows.exclude(pk__in=protected_ids(rows.model, list(rows.values_list("pk", flat=True))))


def referenced_ids(model: Model) -> Iterator[models.QuerySet[Any]]:
    """Yield subqueries that together select the ids of the rows that the project refers to."""
    using = router.db_for_write(model)
    for key in _keys_to(model, using):
        rows = key.model._base_manager.using(using).order_by()
        if _is_own(key.model):
            for ids in referenced_ids(key.model):
                yield rows.filter(pk__in=ids).values(f"{key.name}__pk")
        else:
            yield rows.values(f"{key.name}__pk")


def called_by_project() -> AbstractContextManager[object]:
    """Note whether the project's code called distcron inside its own transaction.

    Enter this block before distcron opens a transaction. A deferred constraint is checked when the
    caller's transaction ends. Until then, the caller can still remove the rows that refer to a
    deleted row with ``DO_NOTHING``, so those rows do not protect it.
    """
    connection = connections[db_alias()]
    is_deferred = connection.in_atomic_block and connection.features.can_defer_constraint_checks
    return _is_check_deferred.set(is_deferred)


def ignoring_receivers() -> AbstractContextManager[object]:
    """In this block, treat a row that a ``DO_NOTHING`` key refers to as protected.

    Normally such a key is ignored if the model has a ``pre_delete`` or ``post_delete`` receiver,
    because that receiver might remove the reference.
    """
    return _ignores_receivers.set(True)


def _may_be_cleaned_up(model: Model) -> bool:
    """Return whether the project may itself remove its ``DO_NOTHING`` references to the model.

    It can do so in a receiver of a delete signal, or before its own transaction commits.
    """
    # Schedule is the only distcron model whose deletion sends signals. The other models are pruned
    # without them, so a receiver would never be called.
    sends_signals = model._meta.label == "distcron.Schedule" or not _is_own(model)
    is_watched = pre_delete.has_listeners(model) or post_delete.has_listeners(model)
    return _is_check_deferred.get() or (
        sends_signals and is_watched and not _ignores_receivers.get()
    )


def _is_own(model: Model) -> bool:
    return model._meta.app_label == "distcron"


def _keys_to(model: Model, using: str) -> Iterator[Any]:
    """Yield the project's foreign keys to the model, and distcron's cascades that lead to one.

    These include the keys to its proxies, parent links, and both sides of many-to-many tables.
    """
    for relation in model._meta.get_fields(include_hidden=True):
        if not isinstance(relation, models.ForeignObjectRel):
            continue
        if not (relation.one_to_many or relation.one_to_one):
            continue
        key: Any = relation.field
        table = key.model._meta.db_table
        if _is_own(key.model):
            is_relevant = relation.on_delete is models.CASCADE and any(_keys_to(key.model, using))
        elif relation.on_delete is models.DO_NOTHING:
            # A DO_NOTHING key matters only if the database would refuse the deletion. The key may
            # have no constraint, or a constraint with its own ON DELETE action.
            is_relevant = (
                bool(key.column)
                and not _may_be_cleaned_up(model)
                and _refuses_deletion(using, table, key.column)
            )
        else:
            # Ignore the key if its table is not in this database. The table may be in another
            # database, or in the schemas of tenants.
            is_relevant = router.allow_migrate_model(using, key.model) or (
                table in connections[using].introspection.table_names(include_views=True)
            )
        if is_relevant:
            yield key


def _references(
    model: Model, ids: Collection[Any], using: str
) -> Iterator[tuple[Row, Any, _Effect]]:
    """Yield each row that refers to one of ``ids``, with that id and the effect of its deletion."""
    for key in _keys_to(model, using):
        rows, target = key.model._base_manager.using(using).order_by(), f"{key.name}__pk"
        effect = _declared_effect(key.remote_field.on_delete)
        for batch in batches(ids):
            for pk, parent_pk in rows.filter(**{f"{target}__in": batch}).values_list("pk", target):
                yield (key.model, pk), parent_pk, effect or _tried_effect(key, rows.filter(pk=pk))
    for generic in _generic_relations(model):
        for batch in batches(ids):
            rows = generic.bulk_related_objects([model(pk=pk) for pk in batch], using)
            for pk, object_id in rows.values_list("pk", generic.object_id_field_name):
                yield (rows.model, pk), model._meta.pk.to_python(object_id), "delete"


def _generic_relations(model: Model) -> list[Any]:
    return [each for each in model._meta.private_fields if hasattr(each, "bulk_related_objects")]


def _declared_effect(on_delete: Any) -> _Effect | None:
    is_set = hasattr(on_delete, "deconstruct") and on_delete.deconstruct()[0].endswith("models.SET")
    return "update" if is_set else _EFFECTS.get(on_delete)


def _tried_effect(key: Any, rows: models.QuerySet[Any]) -> _Effect:
    """Call a custom ``on_delete`` handler with a throwaway collector, and return its effect."""
    collector = Collector(rows.db)
    try:
        key.remote_field.on_delete(collector, key, rows, rows.db)
    except models.ProtectedError, models.RestrictedError:
        return "protect"
    if collector.data or collector.fast_deletes:
        return "delete"
    return "restrict" if collector.restricted_objects else "update"


def _refuses_deletion(using: str, table: str, column: str) -> bool:
    """Return whether a constraint forbids deleting the rows that the column refers to."""
    connection = connections[using]
    name = connection.ops.quote_name(table) if connection.vendor == "postgresql" else table
    with connection.cursor() as cursor:
        cursor.execute(_REFUSING_SQL[connection.vendor], [name, column])
        return cursor.fetchone() is not None
