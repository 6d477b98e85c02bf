"""Mixins for read-only admin pages that stay fast with millions of rows."""

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from django.contrib import admin
from django.contrib.admin.views.main import ChangeList
from django.core.paginator import Page, Paginator
from django.db import models
from django.http import HttpRequest, HttpResponse

from distcron_app.admin.lookups import OfferedChangeList
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.admin.permissions import AnyAdmin
from distcron_app.conf.routes import in_site
lazy from distcron_app.views import admin_details

if TYPE_CHECKING:
    _Paginator = Paginator[Any]
else:
    _Paginator = Paginator

# Lists count at most this many rows, because counting a million takes longer than loading the page.
COUNT_LIMIT = 10_000


class CappedPaginator(_Paginator):
    """Paginates only the first COUNT_LIMIT rows, so that a list never counts a whole table.

    It fetches their ids once and loads the page by id. A filter that few rows match may need a full
    table scan, which then happens once instead of for both the count and the page.
    """

    @cached_property
    def ids(self) -> Sequence[Any]:
        """Return the primary keys of the first COUNT_LIMIT rows."""
        return list(self._rows.values_list("pk", flat=True)[:COUNT_LIMIT])

    @cached_property
    def count(self) -> int:
        return len(self.ids)

    def page(self, number: Any) -> Page[Any]:
        number = self.validate_number(number)
        first = (number - 1) * self.per_page
        rows = self._rows.filter(pk__in=self.ids[first : first + self.per_page])
        return Page(rows, number, self)

    @property
    def is_capped(self) -> bool:
        """Return whether there may be more rows than were counted."""
        return self.count >= COUNT_LIMIT

    @property
    def _rows(self) -> models.QuerySet[Any]:
        return cast("models.QuerySet[Any]", self.object_list)


class CappedChangeList(OfferedChangeList):
    """A change list that always loads its rows through ``CappedPaginator``.

    Django bypasses the paginator if there is only one page, which would repeat the filter's scan.
    """

    def get_results(self, request: HttpRequest) -> None:
        super().get_results(request)
        if not self.multi_page:
            self.result_list = self.paginator.get_page(1).object_list
        for row in self.result_list:
            # Give each row the list of all rows on its page. The node column uses it to add a
            # node's id if another listed node had the same name at the same time.
            row.listed_with = self.result_list


class ReadOnlyMixin(AnyAdmin):
    """Forbids adding, changing and deleting, and hides empty fields."""

    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER

    def get_fields(self, request: HttpRequest, obj: Any = None) -> Any:
        columns = () if obj is None else obj._meta.concrete_fields
        values = {column.name: getattr(obj, column.attname) for column in columns}
        empty = {name for name, each in values.items() if each in (None, "", {}, [])}
        fields = super().get_fields(request, obj)
        return [each for each in fields if str(each).removesuffix("_shown") not in empty]

    def has_add_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False


class DetailsMixin(DashboardLinksMixin):
    """Shows the dashboard's details of an object above the admin's own ``fields``."""

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **options: Any
    ) -> HttpResponse:
        row = context["original"]
        with in_site(self.admin_site.name):
            has_links = bool(self.dashboard_link(request, row))
            context["distcron_details"] = admin_details.render(request, row, has_links=has_links)
        return super().render_change_form(request, context, *args, **options)


class LargeTableMixin(ReadOnlyMixin):
    """A read-only list for a table with millions of rows."""

    paginator = CappedPaginator
    list_per_page = 50
    # Disable sorting, because any order but the default would sort the whole table.
    sortable_by = ()

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return CappedChangeList
