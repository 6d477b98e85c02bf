"""The base views of pages whose filters have date pickers or take a schedule's name.

A submitted form is redirected to a canonical URL, in which ``since`` and ``until`` replace the
pickers' fields and the schedule's id replaces its name. Bookmarks, exports, bulk actions and the
API therefore share one query string, which survives a rename.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar
from urllib.parse import parse_qsl, urlencode

from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect
from django.utils.html import format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.forms.fields import DateTimePicker
from distcron_app.forms.filters import OneScheduleFilters, PagedFilters
from distcron_app.jobs import registry
from distcron_app.jobs.commands.command_names import allowed_commands
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Schedule
from distcron_app.queries.scheduling import schedule_names
from distcron_app.queries.scheduling.schedule_names import looks_like_id, with_id
from distcron_app.queries.scheduling.schedule_search import search_schedules
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import Page
from distcron_app.views.routing import query_with

_MAX_CANDIDATES = 10
_MAX_NAME_LENGTH = 200
# Suggest at most this many schedules. More options would be larger than the rest of the page.
_MAX_SCHEDULES = 1000
_CACHE_SECONDS = 60
_ROWS_PER_PAGE = 50


class FilteredPage(Page):
    # The query parameter that receives the schedule's id when the user enters a name.
    schedule_parameter: ClassVar[str] = "schedule"

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponseBase:
        if not self.is_poll and (changes := self._picked_times() | self._named_schedule()):
            response = HttpResponseRedirect("?")
            # Set the header directly, because HttpResponseRedirect() rejects the very long URL that
            # a long search produces.
            response["Location"] = f"?{self._query_with(**changes)}"
            return response
        return super().get(request, **kwargs)

    def filter_context(self, form: OneScheduleFilters) -> dict[str, Any]:
        """Return the template context with autocomplete suggestions for the filter fields.

        Also show the selected schedule's name in the form, instead of its id. If the entered text
        does not identify one schedule, report that and offer the schedules that match.
        """
        if self.is_poll:
            return {}
        if form.has_error("schedule"):
            text = form["schedule"].data.replace("\0", "")[:_MAX_NAME_LENGTH]
            del form.errors["schedule"]
            message = _("“%s” does not identify one schedule. Check the name, or enter a key.")
            form.add_error("schedule", message % text)
            return suggestions(self) | {"candidates": self._candidates(text)}
        if pk := form.selected_id():
            form.show_schedule(schedule_names.unambiguous_name(self._visible_name(pk), pk))
        return suggestions(self)

    def _picked_times(self) -> dict[str, str]:
        query = self.request.GET
        changes: dict[str, str] = {}
        for name in ("since", "until"):
            day, at = f"{name}_date", f"{name}_time"
            # Combine the date and time inputs into one parameter. If only the time is filled in,
            # leave them as they are, so that the form reports the missing date.
            if day in query and (query[day] or not query.get(at)):
                value = DateTimePicker().value_from_datadict(query, None, name)
                changes |= {name: value, day: "", at: ""}
        return changes

    def _named_schedule(self) -> dict[str, str]:
        pk = schedule_names.id_of_name(self.request.GET.get("schedule", "").strip())
        return self._selecting(pk) if pk else {}

    def _selecting(self, schedule_id: int) -> dict[str, str]:
        return {"schedule": "", self.schedule_parameter: str(schedule_id)}

    def _query_with(self, **changes: str) -> str:
        """Return the query string with these changes, without blank values to keep it short."""
        return urlencode(parse_qsl(query_with(self.request.GET, **changes)))

    def _candidates(self, text: str) -> list[tuple[str, str, str]]:
        """Return the name, key and filter URL of each schedule found by a search for ``text``."""
        if not self.request.user.has_perm("distcron.view_schedule"):
            return []
        rows = search_schedules(text).values_list("name", "key", "pk")[:_MAX_CANDIDATES]
        return [
            (name, key, f"?{self._query_with(**self._selecting(pk))}") for name, key, pk in rows
        ]

    def _visible_name(self, schedule_id: int) -> str:
        may = self.request.user.has_perm
        if may("distcron.view_schedule") and (name := schedule_names.current_name(schedule_id)):
            return name
        return schedule_names.name_in_history(schedule_id) if may("distcron.view_run") else ""


def _read_schedules() -> SafeString:
    schedules = Schedule.objects.of(SCHEDULES).order_by("name", "pk")
    rows = schedules.values_list("pk", "key", "name")[:_MAX_SCHEDULES]
    uses = Counter(text for _pk, key, name in rows for text in {key.lower(), name.lower()})
    # Repeat the name in the label, because Firefox shows and searches only the label.
    options = (
        (with_id(name, pk) if uses[name.lower()] > 1 or looks_like_id(name) else name, name, key)
        for pk, key, name in rows
    )
    return format_html_join("", '<option value="{}" label="{} · {}"></option>', options)


_schedules = QueryCache(_read_schedules, _CACHE_SECONDS)


def _options(values: Iterable[str]) -> SafeString:
    return format_html_join("", '<option value="{}"></option>', ((value,) for value in values))


def suggestions(page: Page) -> dict[str, Any]:
    """Return the autocomplete options of schedules, jobs and nodes for ``_suggestions.html``.

    The schedules are cached, and queried again after a minute or after a change.
    """
    can_view = page.request.user.has_perm("distcron.view_schedule")
    members = page.membership
    return {
        "suggested": {
            "schedules": _schedules.get(changed=members.changed).value if can_view else "",
            "jobs": _options([*(job.name for job in registry.all_jobs()), *allowed_commands()]),
            "nodes": _options(sorted({node.name for node in (*members.alive, *members.sleeping)})),
        }
    }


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
        return {
            "form": form,
            "rows": self.annotate_rows(page),
            "older": page[-1].pk if len(fetched) > len(page) else None,
            "is_first": not before,
            "query": query_with(self.request.GET, before=(), fragment=()),
        }
