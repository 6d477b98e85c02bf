"""The failures page."""

from datetime import timedelta
from typing import Any

from distcron_app.forms.failures import FailureListFilters
from distcron_app.queries.history import failures
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import DEFAULT_POLL_SECONDS, Page

# One cache of failure groups for each selectable period, keyed by its length in days.
_groups = {
    days: QueryCache(failures.job_groups, DEFAULT_POLL_SECONDS * 0.75)
    for days in failures.PERIOD_DAYS
}


class FailuresPage(Page):
    """Failed and lost runs grouped by job and error, newest first.

    If the query selects one of these groups, its runs are grouped by schedule instead.
    """

    permission = "view_run"
    section = "failures"
    template = "distcron_app/failures.html"
    poll_seconds = 2 * DEFAULT_POLL_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        form = FailureListFilters(self.request.GET)
        if not form.is_valid():
            return {"form": form, "groups": None, "status": 400}
        days, before, error = form.cleaned_data["days"], form.cleaned_data["before"], form.error()
        since = self.membership.now - timedelta(days=days)
        silences = failures.job_silences()
        context: dict[str, Any] = {"form": form, "days": days, "error": error}
        if error:
            groups = failures.schedule_groups(error, since, before=before)
        elif before:
            groups = failures.job_groups(since, before=before)
        else:
            cached = _groups[days].get(since, changed=self.membership.changed)
            groups, listed = cached.value, {group.error for group in cached.value}
            context["read_at"] = self.read_at(cached)
            # List the silences whose error is not on this page, so that the user can still end
            # them.
            context["other_silences"] = [silences[key] for key in silences if key not in listed]
        return context | {
            "groups": failures.with_silences(groups, silences),
            "older": failures.next_cursor(groups),
            "is_first": not before,
            "query": f"{error.query}&days={days}" if error else f"days={days}",
        }
