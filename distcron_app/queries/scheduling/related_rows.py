"""Describe the project's objects that a deletion would remove, or that protect against it."""

from collections.abc import Iterable, Mapping

from django.contrib.auth import get_permission_codename
from django.core.exceptions import ValidationError
from django.db import models, router
from django.utils.text import Truncator, capfirst
from django.utils.translation import gettext as _

from distcron_app.database.bulk import batches
from distcron_app.models import Schedule
from distcron_app.models.relations import Model, Row, ignoring_receivers, related_rows
from distcron_app.timetable.text.phrases import group_digits

_MAX_NAMED = 10  # The number of objects that are named for each model.
_MAX_NAME_LENGTH = 60


class Protected(models.ProtectedError, models.RestrictedError, ValidationError):
    """The error for a deletion that related objects prevent.

    Callers can catch it as a ValidationError, or as the ProtectedError or RestrictedError that
    ``Model.delete()`` raises.
    """

    def __init__(self, message: str, objects: set[models.Model]) -> None:
        ValidationError.__init__(self, {"key": ValidationError(message, code="protected")})
        self.protected_objects = self.restricted_objects = objects
        self.args = (message, objects)


def protecting_objects(row: models.Model) -> set[models.Model]:
    """Return the objects that protect ``row`` from being deleted."""
    with ignoring_receivers():
        related = related_rows(type(row), [row.pk]).get(row.pk)
    return set(load(related.protecting if related else ()).values())


def deleted_with(schedule_ids: Iterable[int]) -> set[Row]:
    """Return the project's rows that deleting these schedules would delete too.

    Schedules that are protected or defined in code are ignored, because they cannot be deleted.
    """
    return {row for rows in deleted_with_each(schedule_ids).values() for row in rows}


def deleted_with_each(schedule_ids: Iterable[int]) -> dict[int, frozenset[Row]]:
    """Return the rows of ``deleted_with()`` by schedule id."""
    found = related_rows(Schedule, list(schedule_ids))
    rows = Schedule.objects.filter(pk__in=found).only("job", "defined_in", "left_code_at")
    return {
        schedule.pk: found[schedule.pk].deleted
        for schedule in rows
        if not (schedule.place_in_code or found[schedule.pk].protecting)
    }


def protections(rows: Iterable[models.Model]) -> dict[int, str]:
    """Return a message for each object that cannot be deleted, by id. All must be of one model."""
    by_id = {row.pk: row for row in rows}
    if not by_id:
        return {}
    found = related_rows(type(next(iter(by_id.values()))), by_id)
    names = _names(related.protecting for related in found.values())
    message = _("“%(name)s” cannot be deleted, because other objects refer to it. %(objects)s.")
    return {
        pk: message
        % {
            "name": getattr(by_id[pk], "key", by_id[pk]),
            "objects": "; ".join(_describe(related.protecting, names)),
        }
        for pk, related in found.items()
        if related.protecting
    }


def delete_permissions(rows: Iterable[Row]) -> list[str]:
    """Return the names of the permissions that a user needs to delete these rows.

    Each has the form "app_label.codename". Models without a delete permission add none.
    """
    return sorted(filter(None, map(_delete_permission, {model for model, _pk in rows})))


def _delete_permission(model: Model) -> str | None:
    """Return the permission to delete rows of the model. A many-to-many table has none."""
    meta = model._meta
    codename = get_permission_codename("delete", meta)
    exists = "delete" in meta.default_permissions or codename in dict(meta.permissions)
    return f"{meta.app_label}.{codename}" if exists and not meta.auto_created else None


def describe_rows(rows: Iterable[Row]) -> list[str]:
    """Return a line for each model, with the number of its rows and the names of the first few."""
    rows = list(rows)
    return _describe(rows, _names([rows]))


def _names(groups: Iterable[Iterable[Row]]) -> dict[Row, str]:
    """Return the display names of the first few rows of each model, in each group of rows."""
    first = {
        (model, pk)
        for rows in groups
        for model, ids in _by_model(rows).items()
        if not model._meta.auto_created
        for pk in ids[:_MAX_NAMED]
    }
    return {row: Truncator(str(each)).chars(_MAX_NAME_LENGTH) for row, each in load(first).items()}


def _describe(rows: Iterable[Row], known: Mapping[Row, str]) -> list[str]:
    lines = []
    for model, ids in _by_model(rows).items():
        line = f"{capfirst(model._meta.verbose_name_plural)} ({group_digits(len(ids))})"
        if not model._meta.auto_created:
            names = [known[model, pk] for pk in ids[:_MAX_NAMED] if (model, pk) in known]
            line += f": {', '.join([*names, '…'] if len(ids) > len(names) else names)}"
        lines.append(line)
    return lines


def load(rows: Iterable[Row]) -> dict[Row, models.Model]:
    """Return the model instance for each (model, primary key) pair."""
    found: dict[Row, models.Model] = {}
    for model, ids in _by_model(rows).items():
        objects = model._base_manager.using(router.db_for_write(Schedule)).order_by("pk")
        for batch in batches(ids):
            found |= {(model, each.pk): each for each in objects.filter(pk__in=batch)}
    return found


def _by_model(rows: Iterable[Row]) -> dict[Model, list[object]]:
    grouped: dict[Model, list[object]] = {}
    for model, pk in sorted(rows, key=lambda row: (row[0]._meta.label, row[1])):
        grouped.setdefault(model, []).append(pk)
    return grouped
