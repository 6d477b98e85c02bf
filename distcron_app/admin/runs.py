"""The admin pages of runs and their attempts."""

from collections.abc import Collection, Iterator
from typing import Any, ClassVar

from django.contrib import admin, messages
from django.db import models
from django.http import HttpRequest
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.admin import base, display
from distcron_app.admin.audit_log import AuditHistoryMixin
from distcron_app.admin.read_only import COUNT_LIMIT, DetailsMixin, LargeTableMixin
from distcron_app.models import Attempt, Run
from distcron_app.text.formatting import format_attempt, format_duration, format_logged_errors
from distcron_app.text.language import gettext_lazy
lazy from distcron_app.queries.history import call_search, run_search
lazy from distcron_app.queries.run_explanations import states
lazy from distcron_app.timetable.text import phrases

_TEXTS = ("output", "traceback", "first_logged_error")


class StateFilter(admin.ChoicesFieldListFilter):
    """Filters by state with ``in_states()`` instead of a plain lookup.

    For successful runs, a plain lookup would use the index on the state, and the database would
    then read and sort all of them.
    """

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        if self.used_parameters.keys() == {self.lookup_kwarg}:
            return queryset.in_states(self.used_parameters[self.lookup_kwarg])
        return super().queryset(request, queryset)


class ReasonFilter(admin.ChoicesFieldListFilter):
    """Filters by reason, without the empty choice, which would be an invisible link."""

    excluded: ClassVar[Collection[str]] = ("",)

    def __init__(self, field: Any, *args: Any, **options: Any) -> None:
        super().__init__(field, *args, **options)
        self._labels = {str(label) for value, label in field.flatchoices if value in self.excluded}

    def choices(self, changelist: Any) -> Iterator[Any]:
        found = super().choices(changelist)
        return (choice for choice in found if str(choice["display"]) not in self._labels)

    def queryset(self, request: HttpRequest, queryset: Any) -> Any:
        rows: Any = super().queryset(request, queryset)
        # Add a redundant condition, because SQLite uses the partial index on the reason only if the
        # query repeats the index's condition.
        return rows.exclude(reason="") if self.lookup_val and all(self.lookup_val) else rows


class AttemptReasonFilter(ReasonFilter):
    """Omits the reasons that only apply to runs that never started."""

    excluded = ("", *Run.UNSTARTED_REASONS)


class RunAdmin(DetailsMixin, LargeTableMixin, AuditHistoryMixin, base.ModelAdmin):
    """Read-only runs. Viewing their output requires a separate permission."""

    warns_of_standstill = True
    dashboard_list = "runs"
    dashboard_detail = "run"
    list_display = (
        "number_shown",
        "state_shown",
        "schedule_shown",
        "trigger",
        "scheduled_shown",
        "duration_shown",
        "node_shown",
        "reason_shown",
    )
    list_display_links = ("number_shown", "state_shown")
    list_filter = (("state", StateFilter), "trigger", ("reason", ReasonFilter))
    # Allow the lookups with which the schedule list links to a schedule's failures.
    linked_lookups = ("schedule__id__exact", "state__in", "finished_at__gte")
    # Only enables the search box; get_search_results() does the search.
    search_fields = ("schedule_name__exact",)
    search_help_text = gettext_lazy(
        "Search by error text, schedule, job, task argument or run number (#123). "
        "Output is not searched: search for the schedule, then open a run to read its output."
    )
    when_empty = gettext_lazy("No runs yet.")
    ordering = ("-id",)
    fields = ("schedule_shown", "details_shown")

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Run]:
        return super().get_queryset(request).select_related("schedule", "node")

    def get_search_results(
        self, request: HttpRequest, queryset: models.QuerySet[Run], search_term: str
    ) -> tuple[models.QuerySet[Run], bool]:
        term = search_term.strip()
        if not term:
            return queryset, False
        runs, is_cut = run_search.RunSearch(text=term).narrow(queryset, COUNT_LIMIT)
        if is_cut:
            message = _(
                "Only the newest %s runs were searched. Use the dashboard to search older runs."
            )
            messages.warning(request, message % phrases.group_digits(run_search.MAX_SEARCHED_RUNS))
        if (run_id := run_search.searched_id(term)) and runs.filter(pk=run_id).exists():
            messages.info(request, _("Run %s matched by its ID.") % run_id)
        return runs, False

    @admin.display(description=gettext_lazy("run"))
    def number_shown(self, run: Run) -> str:
        return f"#{run.pk}"

    @admin.display(description=gettext_lazy("node"))
    def node_shown(self, run: Run) -> str:
        return states.node_name_among(run, getattr(run, "listed_with", ())) or "–"

    @admin.display(description=gettext_lazy("state"))
    def state_shown(self, run: Run) -> SafeString:
        notes = filter(None, (format_attempt(run), format_logged_errors(run.logged_error_count)))
        return display.state(run) + format_html_join("", "<div>{}</div>", zip(notes))

    @admin.display(description=gettext_lazy("schedule"))
    def schedule_shown(self, run: Run) -> SafeString:
        call = zip(filter(None, [call_search.brief_call(run)]))
        return self._schedule(run) + format_html_join("", "<div><code>{}</code></div>", call)

    def _schedule(self, run: Run) -> SafeString:
        if run.schedule is None:
            text = _("deleted")
            return format_html('{} <span class="distcron-quiet">{}</span>', run.schedule_name, text)
        if not run.workload.allows("edit"):
            return format_html("{}", run.schedule_name)  # The admin has no page for a task.
        return display.link(run.schedule, run.schedule_name, site=self.admin_site.name)

    @admin.display(description=gettext_lazy("scheduled"))
    def scheduled_shown(self, run: Run) -> str:
        return display.instant(run.scheduled_time, display.display_zone(run.schedule))

    @admin.display(description=gettext_lazy("duration"))
    def duration_shown(self, run: Run) -> str:
        # Show no duration for a lost run: its end time is when it was marked lost, not when it
        # stopped.
        return "–" if run.state == Run.State.LOST else format_duration(run.duration_seconds)

    @admin.display(description=gettext_lazy("reason"))
    def reason_shown(self, run: Run) -> str:
        return str(run.get_reason_display()) or "–"

    @admin.display(description=gettext_lazy("details"))
    def details_shown(self, run: Run) -> str:
        return display.json_block(run.details)


class AttemptAdmin(DetailsMixin, LargeTableMixin, base.ModelAdmin):
    """Read-only earlier attempts of retried and recovered runs."""

    list_display = ("run_shown", "number", "node", "reason_shown", "ended_shown", "error_shown")
    list_display_links = ("number",)
    list_filter = (("reason", AttemptReasonFilter),)
    when_empty = gettext_lazy("No runs have been retried yet.")
    list_select_related = ("run", "node")
    # Use the template without the "History" button, because attempts are not edited.
    change_form_template = "admin/distcron/form_without_history.html"
    ordering = ("-id",)
    fields = ("run_shown", "fencing_token")

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Attempt]:
        return super().get_queryset(request).defer(*_TEXTS)

    @admin.display(description=gettext_lazy("run"))
    def run_shown(self, attempt: Attempt) -> SafeString:
        return display.link(attempt.run, attempt.run, site=self.admin_site.name)

    @admin.display(description=gettext_lazy("reason"))
    def reason_shown(self, attempt: Attempt) -> str:
        return str(attempt.get_reason_display()) or "–"

    @admin.display(description=gettext_lazy("ended"))
    def ended_shown(self, attempt: Attempt) -> str:
        return display.instant(attempt.ended_at)

    @admin.display(description=gettext_lazy("error"))
    def error_shown(self, attempt: Attempt) -> str:
        return attempt.shown_error or "–"
