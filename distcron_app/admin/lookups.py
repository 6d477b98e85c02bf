"""Limit the admin's lists to the lookups and orderings that their pages offer.

Django accepts any lookup on a model's own fields, so ``?arguments__password__startswith=h`` would
reveal a masked value one character at a time.
"""

from collections.abc import Collection, Iterator
from typing import Any, ClassVar

from django.contrib import admin
from django.contrib.admin.utils import get_fields_from_path
from django.contrib.admin.views.main import ChangeList
from django.contrib.admin.widgets import url_params_from_lookup_dict
from django.core.exceptions import BadRequest
from django.http import HttpRequest

from distcron_app.admin.permissions import AnyAdmin

_MAX_VALUE_LENGTH = 500


class OfferedChangeList(ChangeList):
    """A change list that ignores ``?o=`` for columns outside ``sortable_by``.

    Django only hides the sort links of such columns, and would still sort by them.
    """

    def __init__(self, request: HttpRequest, *args: Any, **kwargs: Any) -> None:
        # Reject very long parameters. Each search word adds conditions to the SQL, and each link on
        # the page repeats the query string.
        if any(len("".join(values)) > _MAX_VALUE_LENGTH for _name, values in request.GET.lists()):
            raise BadRequest(f"A query parameter is longer than {_MAX_VALUE_LENGTH} characters.")
        super().__init__(request, *args, **kwargs)

    def get_ordering_field(self, field_name: Any) -> Any:
        is_offered = self.sortable_by is None or field_name in self.sortable_by
        return super().get_ordering_field(field_name) if is_offered else None


class OfferedLookupsMixin(AnyAdmin):
    """Answers 400 to a lookup that no filter, date hierarchy, link or popup uses."""

    # Extra lookups to allow, because links on other pages use them to filter this list.
    linked_lookups: ClassVar[Collection[str]] = ()

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return OfferedChangeList

    def lookup_allowed(self, lookup: str, value: str, request: Any = None) -> bool:
        offered = {*self.linked_lookups, *self._filter_parameters(lookup, request)}
        # ``?state=paused`` is another spelling of ``?state__exact=paused``.
        is_offered = not offered.isdisjoint((lookup, f"{lookup}__exact"))
        return is_offered or (lookup, value) in self._popup_parameters()

    def _filter_parameters(self, lookup: str, request: HttpRequest) -> Iterator[str | None]:
        """Yield the parameters of the filters that may handle ``lookup``.

        Filters on other fields are not instantiated, because a filter may query for its choices.
        """
        if self.date_hierarchy:
            yield from (f"{self.date_hierarchy}__{part}" for part in ("year", "month", "day"))
        entry: Any
        for entry in self.get_list_filter(request):
            if name := getattr(entry, "parameter_name", None):
                yield name
            elif callable(entry):
                yield from entry(request, {}, self.model, self).expected_parameters()
            else:
                is_pair = isinstance(entry, tuple | list)
                path, create = entry if is_pair else (entry, admin.FieldListFilter.create)
                if lookup.startswith(path):
                    field = get_fields_from_path(self.model, path)[-1]
                    spec = create(field, request, {}, self.model, self, field_path=path)
                    yield from spec.expected_parameters()

    def _popup_parameters(self) -> Iterator[tuple[str, Any]]:
        """Yield the ``limit_choices_to`` of foreign keys, which raw ID widgets put in the URL."""
        for limit in self.opts.related_fkey_lookups:
            yield from url_params_from_lookup_dict(limit() if callable(limit) else limit).items()
