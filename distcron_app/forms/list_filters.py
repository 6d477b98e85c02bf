"""The layout of a list's filters: the main ones, the collapsed ones and the active ones."""

import dataclasses
import re
from datetime import tzinfo
from typing import Any, ClassVar
from urllib.parse import urlencode

from django import forms
from django.utils import timezone

from distcron_app.forms.fields import ZonedDateTimeField

_TIME_SEPARATOR = re.compile(r"T(?=\d\d:)")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ActiveFilter:
    """A filter that is set, as a list page shows it.

    ``removal`` is the link that clears the filter: the list's other parameters, starting with "?".
    """

    label: str
    value: str
    removal: str


class ListFilters(forms.Form):
    """The base form of a list page's filters, which ``_filters.html`` renders."""

    # The fields that order or paginate a list without narrowing it.
    VIEW_FIELDS = ("sort", "page", "limit", "before", "after", "top")
    # The fields that are always visible. The others are folded away.
    MAIN_FIELDS: ClassVar[tuple[str, ...]] = ("q", "state")
    # The fields that only links and scripts use. A page shows them only while they are set.
    LINKED_FIELDS: ClassVar[tuple[str, ...]] = ()

    def __init__(self, *args: Any, zone: tzinfo | None = None, **options: Any) -> None:
        """Read dates and times in ``zone``, by default the project's."""
        super().__init__(*args, **options)
        for field in self.fields.values():
            if isinstance(field, ZonedDateTimeField):
                field.set_zone(zone or timezone.get_default_timezone())

    def main_fields(self) -> list[forms.BoundField]:
        """Return the fields that are always visible."""
        return [self[name] for name in self.MAIN_FIELDS]

    def folded_fields(self) -> list[forms.BoundField]:
        """Return the fields under "More filters"."""
        unused = [name for name in self.LINKED_FIELDS if not self.data.get(name)]
        others = (*self.MAIN_FIELDS, *self.VIEW_FIELDS, *unused)
        return [field for field in self if field.name not in others]

    @property
    def is_unfolded(self) -> bool:
        """Return whether "More filters" must be expanded, because a field there has an error."""
        return any(field.errors for field in self.folded_fields())

    @property
    def is_narrowed(self) -> bool:
        """Return whether any filter is set."""
        return any(name not in self.VIEW_FIELDS for name, _value in self._parameters())

    def active(self) -> list[ActiveFilter]:
        """Return an ``ActiveFilter`` for each filter value that is set.

        Its removal link keeps the sort order and leads to the first page.
        """
        kept = [
            (name, value)
            for name, value in self._parameters()
            if name == "sort" or name not in self.VIEW_FIELDS
        ]
        active = []
        for name, value in kept:
            if name != "sort":
                label, text = self._chip(name, value)
                others = urlencode([each for each in kept if each != (name, value)])
                active.append(ActiveFilter(label=label, value=text, removal=f"?{others}"))
        return active

    def _chip(self, name: str, value: str) -> tuple[str, str]:
        """Return the label and the displayed value of the active filter ``name``."""
        field = self.fields[name]
        if isinstance(field.widget, forms.DateTimeInput):
            value = _TIME_SEPARATOR.sub(" ", value)
        return str(self[name].label), str(dict(getattr(field, "choices", ())).get(value, value))

    def _parameters(self) -> list[tuple[str, str]]:
        """Return ``(field name, value)`` for each non-blank submitted value, valid or not."""
        found: list[tuple[str, str]] = []
        for field in self:
            values: Any = field.data if isinstance(field.data, list) else [field.data]
            found += [(field.name, value) for value in values if value and value.strip()]
        return list(dict.fromkeys(found))
