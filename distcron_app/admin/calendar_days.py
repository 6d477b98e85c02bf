"""The days of a calendar in the admin: one page at a time, starting with the upcoming ones."""

import re
from dataclasses import dataclass
from typing import Any

from django.db.models import Count, QuerySet
from django.http import HttpRequest
from django.utils.functional import classproperty

from distcron_app.admin import base
from distcron_app.clock import utc_now
from distcron_app.models import Calendar, CalendarEntry
from distcron_app.views.routing import query_with
lazy from distcron_app.forms.calendars import EntryForm

# Keep a page well below Django's default limit of 1,000 inputs per form. Each row has six inputs.
PAGE_SIZE = 40
_NUMBER = re.compile(r"[0-9]{1,18}")
_ID_FIELD = re.compile(r"entries-[0-9]+-id")
# Order by the last day, so that a range in progress counts as upcoming.
_ORDER = ("last", "first", "pk")


class EntryInline(base.TabularInline):
    """The excluded days, editable with the permissions of their calendar."""

    model = CalendarEntry
    form = classproperty(lambda cls: EntryForm)
    formset = base.LabelledFormSet
    extra = 3
    fields = ("first", "last", "summary")

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return _has_any(request, "view", "change")

    def has_add_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return _has_any(request, "add" if obj is None else "change")

    has_change_permission = has_delete_permission = has_add_permission


@dataclass(frozen=True, slots=True)
class DayPage:
    """One page of a calendar's entries: its ``offset`` among all ``total`` entries."""

    request: HttpRequest
    calendar: Calendar
    offset: int
    total: int

    @classmethod
    def of(cls, request: HttpRequest, calendar: Calendar) -> DayPage:
        """Return the page at the offset in ``?days=``, or else the page of the upcoming entries."""
        total, requested = calendar.entries.count(), request.GET.get("days", "")
        if total <= PAGE_SIZE:
            return cls(request, calendar, 0, total)
        past = calendar.entries.filter(last__lt=calendar.day_of(utc_now()))
        offset = int(requested) if _NUMBER.fullmatch(requested) else past.count()
        return cls(request, calendar, offset if offset < total else total - PAGE_SIZE, total)

    @property
    def end(self) -> int:
        """Return the offset after the last displayed entry."""
        return min(self.offset + PAGE_SIZE, self.total)

    def earlier_url(self) -> str:
        """Return the URL of the previous page, or ""."""
        return self._url(max(self.offset - PAGE_SIZE, 0)) if self.offset else ""

    def later_url(self) -> str:
        """Return the URL of the next page, or ""."""
        return self._url(self.end) if self.end < self.total else ""

    def year_urls(self) -> list[tuple[str, str]]:
        """Return each year that has entries, with the URL of the page that starts there."""
        years = self.calendar.entries.values_list("last__year").annotate(count=Count("pk"))
        links, offset = [], 0
        for year, count in years.order_by("last__year"):
            links.append((str(year), self._url(offset)))
            offset += count
        return links

    def _url(self, offset: int) -> str:
        return f"?{query_with(self.request.GET, days=offset)}#days"


def entries_of_request(request: HttpRequest, calendar: Calendar) -> QuerySet[CalendarEntry]:
    """Return the entries of the requested page, or the posted entries for a POST.

    A POST is not paged again, because the page may have shifted since the form was shown.
    """
    entries = calendar.entries.order_by(*_ORDER)
    if request.method == "POST":
        posted = (str(value) for name, value in request.POST.items() if _ID_FIELD.fullmatch(name))
        return entries.filter(pk__in=[value for value in posted if _NUMBER.fullmatch(value)])
    page = DayPage.of(request, calendar)
    return entries.filter(pk__in=list(entries.values_list("pk", flat=True)[page.offset : page.end]))


def _has_any(request: HttpRequest, *verbs: str) -> bool:
    return any(request.user.has_perm(f"distcron.{verb}_calendar") for verb in verbs)
