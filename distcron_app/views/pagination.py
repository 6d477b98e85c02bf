"""The base view of append-only lists."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from distcron_app.forms.filters import PagedFilters
from distcron_app.views.filtered import FilteredPage

_ROWS_PER_PAGE = 50


class PagedList(FilteredPage):
    """A filtered list with keyset pagination by id, newest first."""

    def filters(self) -> PagedFilters:
        """Return the bound filter form."""
        raise NotImplementedError

    def annotate_rows(self, rows: Sequence[Any]) -> list[Any]:
        """Return one page of rows with the extra values that the template needs."""
        raise NotImplementedError

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        form = self.filters()
        if not form.is_valid():
            return {"form": form, "rows": None, "status": 400}
        rows = form.matching()
        if before := form.cleaned_data["before"]:
            rows = rows.filter(pk__lt=before)
        fetched = list(rows[: _ROWS_PER_PAGE + 1])
        page = fetched[:_ROWS_PER_PAGE]
        query = self.request.GET.copy()
        for name in ("before", "fragment"):
            query.pop(name, None)
        return {
            "form": form,
            "rows": self.annotate_rows(page),
            "older": page[-1].pk if len(fetched) > len(page) else None,
            "is_first": not before,
            "query": query.urlencode(),
        }
