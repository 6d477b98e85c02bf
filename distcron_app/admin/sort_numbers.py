"""Keep bookmarked sort orders valid after a release has removed columns from a list.

Django's ``?o=`` parameter identifies columns by position, so a removal would shift the numbers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, ClassVar

from django.contrib.admin.views.main import ORDER_VAR
from django.db.models import QuerySet
from django.http import HttpRequest

from distcron_app.admin.lookups import OfferedChangeList


class StableSortChangeList(OfferedChangeList):
    """A change list whose ``?o=`` numbers refer to the columns of an earlier release.

    ``default_columns`` are the current columns, and ``numbered_columns`` the earlier ones. The
    numbers are only translated if the list shows the default columns.
    """

    default_columns: ClassVar[tuple[str, ...]]
    numbered_columns: ClassVar[tuple[str, ...]]

    @cached_property
    def _numbered(self) -> list[Any]:
        shown = list(self.list_display)
        start = int(shown[:1] == ["action_checkbox"])
        end = start + len(self.default_columns)
        # If a subclass has changed the columns, do not translate: the numbers refer to its columns.
        if tuple(shown[start:end]) != self.default_columns:
            return shown
        return [*shown[:start], *self.numbered_columns, *shown[end:]]

    def get_ordering(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[Any]:
        shown, self.list_display = self.list_display, self._numbered
        try:
            return super().get_ordering(request, queryset)
        finally:
            self.list_display = shown

    def get_ordering_field(self, field_name: Any) -> Any:
        # By default, Django sorts only by the columns that are shown. Also allow the dropped
        # columns, unless a subclass has set sortable_by.
        if field_name in self.numbered_columns and self.model_admin.sortable_by is None:
            return getattr(getattr(self.model_admin, field_name), "admin_order_field", None)
        return super().get_ordering_field(field_name)

    def get_ordering_field_columns(self) -> dict[int, Any]:
        columns = super().get_ordering_field_columns()
        if ORDER_VAR not in self.params:
            return columns
        positions = _positions(self._numbered, self.list_display)
        return {positions[number]: way for number, way in columns.items() if number in positions}

    def get_query_string(self, new_params: Any = None, remove: Any = None) -> str:
        if new_params and (order := new_params.get(ORDER_VAR)):
            # Django builds each header's sort link from the column's position in the current list.
            # Convert these positions to those in ``numbered_columns``, which ``?o=`` refers to.
            numbers = _positions(self.list_display, self._numbered)
            parts = (part.rpartition("-") for part in order.split("."))
            order = ".".join(f"{sign}{numbers[int(shown)]}" for _none, sign, shown in parts)
            new_params = {**new_params, ORDER_VAR: order}
        return super().get_query_string(new_params, remove)


def _positions(source: Sequence[Any], target: Sequence[Any]) -> Mapping[int, int]:
    return {at: target.index(column) for at, column in enumerate(source) if column in target}
