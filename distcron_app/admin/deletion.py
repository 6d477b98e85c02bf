"""An extension of Django's delete confirmation page, used for calendars and tokens."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.http import HttpRequest

from distcron_app.lazy import deferred
from distcron_app.models.relations import related_rows

if TYPE_CHECKING:
    from distcron_app.queries.scheduling import related_rows as descriptions

    _AnyAdmin = admin.ModelAdmin[Any]
else:
    descriptions = deferred("distcron_app.queries.scheduling.related_rows")
    _AnyAdmin = object


class ProtectionMixin(_AnyAdmin):
    """Lists the project's rows that block a deletion through a ``DO_NOTHING`` foreign key.

    Django's confirmation page ignores such keys, but the database's constraint would refuse the
    deletion.
    """

    def get_deleted_objects(self, objs: Any, request: HttpRequest) -> Any:
        *found, protected = super().get_deleted_objects(objs, request)
        related = related_rows(self.model, [each.pk for each in objs]).values()
        rows = {row for each in related for row in each.protecting}
        return *found, protected or descriptions.describe_rows(rows)
