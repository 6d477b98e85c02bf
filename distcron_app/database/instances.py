"""Save many model instances in a few statements, with the signals that ``save()`` sends.

Receivers get the same arguments as from ``save()``, but all ``pre_save`` signals of a batch come
before its first ``post_save``. These functions must be called in a transaction.
"""

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from django.db import router
from django.db.models import Model, QuerySet
from django.db.models.signals import post_save, pre_save

from distcron_app.database.bulk import batches, insert_instances, update_rows
from distcron_app.database.connection import connection, db_alias


class Update(NamedTuple):
    """An edited ``instance``, the ``stored`` copy of its locked row, and the fields to save."""

    instance: Model
    stored: Model
    fields: frozenset[str]


def is_batch(instances: Sequence[Model]) -> bool:
    """Return whether the instances can be saved as a batch by the functions of this module.

    There must be several, and the router must send their model to distcron's database.
    """
    return len(instances) > 1 and router.db_for_write(type(instances[0])) == db_alias()


def append(instances: Sequence[Model], using: str | None = None) -> None:
    """Save new instances of one model, as a batch if possible. Their ids may remain unset."""
    # Only PostgreSQL returns the ids of a batch. On other databases, save the instances one by one
    # if a post_save receiver would expect an id.
    if (
        using in (None, db_alias())
        and is_batch(instances)
        and (connection.vendor == "postgresql" or not post_save.has_listeners(type(instances[0])))
    ):
        insert(instances)
    else:
        for instance in instances:
            instance.save(force_insert=True, using=using)


def insert(instances: Sequence[Model], *, unique: str = "") -> None:
    """Insert instances of one model.

    PostgreSQL returns their ids. On other databases, the ids are looked up by the field that
    ``unique`` names, if it is given.
    """
    if not instances:
        return
    model = type(instances[0])
    for instance in instances:
        _send(pre_save, instance, None)
    ids = insert_instances(instances)
    if unique and not ids:
        values, found = [getattr(each, unique) for each in instances], dict[Any, int]()
        for batch in batches(values):
            rows = QuerySet[Model](model, using=db_alias()).filter(**{f"{unique}__in": batch})
            found.update(rows.order_by().values_list(unique, "pk"))
        ids = [found[str(value)] for value in values]
    for instance, pk in zip(instances, ids, strict=False):
        instance.pk = pk
    for instance in instances:
        instance._state.adding, instance._state.db = False, db_alias()
    for instance in instances:
        _send(post_save, instance, None, created=True)


def update(updates: Sequence[Update]) -> None:
    """Save edited instances of one model. Columns that change in no row are not written."""
    if not updates:
        return
    for each in updates:
        _send(pre_save, each.instance, each.fields)
    meta = updates[0].instance._meta
    columns = {field.name: field.attname for field in meta.concrete_fields}
    changes = [_changes(each, [columns[name] for name in each.fields]) for each in updates]
    names = sorted(set().union(*changes))
    rows = {
        each.stored.pk: [
            getattr(each.instance if name in changed else each.stored, name) for name in names
        ]
        for each, changed in zip(updates, changes, strict=True)
    }
    update_rows(type(updates[0].instance), names, rows)
    for each in updates:
        _send(post_save, each.instance, each.fields, created=False)


def _changes(update: Update, names: Collection[str]) -> set[str]:
    new, old = vars(update.instance), vars(update.stored)
    # Always count a dict as changed. Comparing would miss a JSON value that was edited in place, or
    # a change from 1 to True.
    return {name for name in names if new[name] != old[name] or isinstance(new[name], dict)}


def _send(signal: Any, instance: Model, fields: frozenset[str] | None, **more: bool) -> None:
    options = {"raw": False, "using": db_alias(), "update_fields": fields}
    signal.send(sender=type(instance), instance=instance, **options, **more)
