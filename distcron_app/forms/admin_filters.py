"""Collapse an admin list's secondary filters, and describe the active filters."""

import copy
from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any

from django.apps import apps
from django.contrib.admin.templatetags.admin_list import admin_list_filter
from django.contrib.admin.views.main import SEARCH_VAR
from django.core.exceptions import FieldDoesNotExist
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy

from distcron_app.forms.list_filters import ActiveFilter
from distcron_app.text.language import gettext as _


class _MoreFilters:
    """A stand-in list filter that renders the collapsed filters under "More filters".

    Because it acts as a filter, any admin theme's template places it among the others.
    """

    title = gettext_lazy("More filters")
    template = "admin/distcron/more_filters.html"

    def __init__(self, changelist: Any, specs: Sequence[Any]) -> None:
        self._changelist, self._specs = changelist, specs
        self.used_parameters: dict[str, Any] = {}

    def choices(self, changelist: Any) -> list[Any]:
        return []

    def expected_parameters(self) -> list[str]:
        return [name for spec in self._specs for name in spec.expected_parameters()]

    def rendered(self) -> Iterator[SafeString]:
        render: Any = admin_list_filter
        # Jazzmin's filter template works only with Jazzmin's own template tag.
        if apps.is_installed("jazzmin"):
            render = import_module("jazzmin.templatetags.jazzmin").jazzmin_list_filter
        return (render(self._changelist, spec) for spec in self._specs)


def with_folded_filters(changelist: Any) -> Any:
    """Return a copy of the change list that collapses all but the main and the active filters."""
    count = getattr(changelist.model_admin, "main_filter_count", 1)
    folded = [spec for spec in changelist.filter_specs[count:] if not _set_names(changelist, spec)]
    if len(folded) < 2:
        return changelist
    shown = copy.copy(changelist)
    shown.filter_specs = [spec for spec in changelist.filter_specs if spec not in folded]
    shown.filter_specs.append(_MoreFilters(changelist, folded))
    return shown


def active_filters(changelist: Any) -> list[ActiveFilter]:
    """Return the search and each active filter, including lookups that only links can set."""
    given = changelist.get_filters_params()
    found = [(_("Search"), changelist.query, [SEARCH_VAR])] if changelist.query else []
    for spec in changelist.filter_specs:
        if names := _set_names(changelist, spec):
            values = [value for name in names for value in given.pop(name, ())]
            # Skip the first choice, "All", which some filters select for an unknown value.
            choices = list(spec.choices(changelist))[1:]
            labels = [str(each["display"]) for each in choices if each.get("selected")]
            is_named = len(labels) == len(values) and not getattr(spec, "shows_values", False)
            found.append((spec.title, ", ".join(labels if is_named else values), names))
    found += [(*_describe(changelist, name, values), [name]) for name, values in given.items()]
    return [
        ActiveFilter(
            label=str(label), value=value, removal=changelist.get_query_string(dict.fromkeys(names))
        )
        for label, value, names in found
        if value
    ]


def _set_names(changelist: Any, spec: Any) -> list[str]:
    return [name for name in spec.expected_parameters() if name in changelist.params]


def _describe(changelist: Any, lookup: str, values: Sequence[str]) -> tuple[str, str]:
    """Return a display label and value for a URL lookup that no list filter handles."""
    try:
        field = changelist.opts.get_field(lookup.partition("__")[0])
    except FieldDoesNotExist:
        return lookup, ", ".join(values)
    if lookup == "schedule__id__exact" and len(values) == 1:
        # Take the name from a listed run instead of the schedule. This reveals no schedule that the
        # list does not show, and works after the schedule is deleted.
        run = next(iter(changelist.result_list), None)
        if name := getattr(run, "schedule_name", ""):
            return field.verbose_name, name
    if lookup.endswith("__in"):
        values = ",".join(values).split(",")
    labels = dict(getattr(field, "flatchoices", ()))
    text = ", ".join(str(labels.get(value, value)) for value in values)
    return getattr(field, "verbose_name", lookup), f"#{text}" if field.is_relation else text
