"""The admin pages of runs and their attempts."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any, ClassVar

from django.contrib import admin, messages
from django.db import models
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext as _

from distcron_app.admin import base, display
from distcron_app.admin.audit_log import AuditHistoryMixin
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.admin.read_only import (
    COUNT_LIMIT,
    LargeTableMixin,
    ReadOnlyMixin,
    non_empty_fields,
)
from distcron_app.conf.routes import in_site, page_url
from distcron_app.database.instants import database_now
from distcron_app.formatting import format_attempt, format_duration, format_logged_errors
from distcron_app.jobs.commands.command_names import shown_name
from distcron_app.language import gettext_lazy
from distcron_app.lazy import deferred
from distcron_app.models import Attempt, Run, RunOutput

if TYPE_CHECKING:
    from django.utils.safestring import SafeString

    from distcron_app.lifecycle import audit
    from distcron_app.operations import permissions
    from distcron_app.queries.history import attempts as attempt_queries
    from distcron_app.queries.history import run_search
    from distcron_app.queries.run_explanations import loading, output, states, stopping, tasks
    from distcron_app.timetable.text import phrases

    _RunAdmin = admin.ModelAdmin[Run]
    _AttemptAdmin = admin.ModelAdmin[Attempt]
    _AttemptInline = admin.TabularInline[Attempt, Run]
else:
    phrases = deferred("distcron_app.timetable.text.phrases")
    audit = deferred("distcron_app.lifecycle.audit")
    permissions = deferred("distcron_app.operations.permissions")
    attempt_queries = deferred("distcron_app.queries.history.attempts")
    states = deferred("distcron_app.queries.run_explanations.states")
    tasks = deferred("distcron_app.queries.run_explanations.tasks")
    loading = deferred("distcron_app.queries.run_explanations.loading")
    output = deferred("distcron_app.queries.run_explanations.output")
    stopping = deferred("distcron_app.queries.run_explanations.stopping")
    run_search = deferred("distcron_app.queries.history.run_search")
    _RunAdmin = base.ModelAdmin
    _AttemptAdmin = base.ModelAdmin
    _AttemptInline = base.TabularInline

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


class _ErrorShownMixin:
    @admin.display(description=gettext_lazy("error"))
    def error_shown(self, row: Run | Attempt) -> str:
        return row.shown_error or "–"


class AttemptInline(_ErrorShownMixin, ReadOnlyMixin, _AttemptInline):
    model = Attempt
    extra = 0
    can_delete = False
    show_change_link = True
    verbose_name_plural = gettext_lazy("earlier attempts")
    fields = (
        "number",
        "node",
        "fencing_token",
        "started_at",
        "ended_at",
        "reason",
        "error_shown",
        "late_state",
    )
    readonly_fields = ("error_shown",)

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Attempt]:
        return super().get_queryset(request).select_related("node").defer(*_TEXTS)


class RunAdmin(
    _ErrorShownMixin, DashboardLinksMixin, LargeTableMixin, AuditHistoryMixin, _RunAdmin
):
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
    linked_lookups = ("schedule__id__exact", "state__in")
    # Only enables the search box; get_search_results() does the search.
    search_fields = ("schedule_name__exact",)
    search_help_text = gettext_lazy(
        "Search by error text, schedule, job or run number (#123). "
        "Output is not searched: search for the schedule, then open a run to read its output."
    )
    when_empty = gettext_lazy("No runs yet.")
    ordering = ("-id",)
    inlines = (AttemptInline,)

    class Media:
        css = {"all": ["distcron_app/admin/admin.css"]}

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Run]:
        return super().get_queryset(request).select_related("schedule", "node")

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **options: Any
    ) -> HttpResponse:
        run = context["original"]
        if not run.is_final:
            now = database_now()
            may_audit = request.user.has_perm(audit.VIEW_PERMISSION)
            explanation = loading.read_explanation(run, now, with_audit=may_audit)
            parts = (explanation.why, explanation.warning, explanation.advice)
            context["distcron_explanation"] = " ".join(filter(None, parts))
            context["distcron_stop"] = self._stop_link(request, run, now)
        return super().render_change_form(request, context, *args, **options)

    def _stop_link(self, request: HttpRequest, run: Run, now: datetime) -> dict[str, str] | None:
        """Return the URL and label of the "Cancel run" or "Force stop" button, or None.

        The button leads to the dashboard's confirmation page.
        """
        if not (
            request.user.has_perm(permissions.CANCEL_RUN) and self.dashboard_link(request, run)
        ):
            return None
        with in_site(self.admin_site.name):
            if stopping.may_force_stop(run, now):
                return {"url": page_url("force_stop", run.pk), "label": _("Force stop")}
            return {"url": page_url("cancel_run", run.pk), "label": _("Cancel run")}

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
        return runs, False

    def get_fieldsets(self, request: HttpRequest, obj: Run | None = None) -> Any:
        outcome = ["state_shown", "reason_shown", "error_shown", "result_shown"]
        outcome += ["checkpoint_shown", "details_shown"]
        if request.user.has_perm(permissions.VIEW_OUTPUT):
            outcome += ["output_shown", "traceback_shown"]
        if obj is not None and obj.logged_error_count:
            logged = ["advice_shown"] if output.logged_error_advice(obj) else []
            if request.user.has_perm(permissions.VIEW_OUTPUT):
                logged.insert(0, "first_logged_error_shown")
            outcome[1:1] = logged
        job = ["schedule_shown", "job_shown", "arguments_shown", "delivery", "trigger"]
        if obj is not None and tasks.task_call(obj):
            job = ["call_shown", "result_id_shown", "queue", "task_priority_shown", *job[3:]]
        timing = [
            "scheduled_shown",
            "due_shown",
            "claimed_shown",
            "started_shown",
            "finished_shown",
        ]
        node = ["node", "attempt", "recoveries", "fencing_token", "late_shown"]
        groups = {
            gettext_lazy("Outcome"): outcome,
            gettext_lazy("Job"): [*job, "triggered_by", "backfill"],
            gettext_lazy("Timing"): [*timing, "duration_shown"],
            gettext_lazy("Node"): node,
        }
        return [
            (name, {"fields": non_empty_fields(obj, fields)}) for name, fields in groups.items()
        ]

    def get_inlines(self, request: HttpRequest, obj: Run | None) -> Any:
        has_attempts = obj is not None and Attempt.objects.filter(run=obj).exists()
        return self.inlines if has_attempts else ()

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
        if run.schedule is None:
            text = _("deleted")
            return format_html('{} <span class="distcron-quiet">{}</span>', run.schedule_name, text)
        if run.is_task:
            return format_html("{}", run.schedule_name)  # The admin has no page for a task.
        return display.link(run.schedule, run.schedule_name, site=self.admin_site.name)

    @admin.display(description=gettext_lazy("scheduled"))
    def scheduled_shown(self, run: Run) -> str:
        return _format_time(run, "scheduled_time")

    @admin.display(description=gettext_lazy("due"))
    def due_shown(self, run: Run) -> str:
        return _format_time(run, "due_at")

    @admin.display(description=gettext_lazy("claimed"))
    def claimed_shown(self, run: Run) -> str:
        return _format_time(run, "claimed_at")

    @admin.display(description=gettext_lazy("started"))
    def started_shown(self, run: Run) -> str:
        return _format_time(run, "started_at")

    @admin.display(description=gettext_lazy("finished"))
    def finished_shown(self, run: Run) -> str:
        return _format_time(run, "finished_at")

    @admin.display(description=gettext_lazy("duration"))
    def duration_shown(self, run: Run) -> str:
        # Show no duration for a lost run: its end time is when it was marked lost, not when it
        # stopped.
        return "–" if run.state == Run.State.LOST else format_duration(run.duration_seconds)

    @admin.display(description=gettext_lazy("reason"))
    def reason_shown(self, run: Run) -> str:
        return str(run.get_reason_display()) or "–"

    @admin.display(description=gettext_lazy("reported late"))
    def late_shown(self, run: Run) -> str:
        return _("yes") if run.late else _("no")

    @admin.display(description=gettext_lazy("job"))
    def job_shown(self, run: Run) -> str:
        return shown_name(run.job, run.arguments)

    @admin.display(description=gettext_lazy("arguments"))
    def arguments_shown(self, run: Run) -> str:
        return display.json_block(audit.masked({"arguments": run.arguments}, run.job)["arguments"])

    @admin.display(description=gettext_lazy("Task call"))
    def call_shown(self, run: Run) -> str:
        return display.text_block(str(tasks.task_call(run) or ""))

    @admin.display(description=gettext_lazy("result ID"))
    def result_id_shown(self, run: Run) -> str:
        return task.result_id if (task := tasks.task_call(run)) else "–"

    @admin.display(description=gettext_lazy("priority"))
    def task_priority_shown(self, run: Run) -> str:
        return str(task.priority) if (task := tasks.task_call(run)) else "–"

    @admin.display(description=gettext_lazy("result"))
    def result_shown(self, run: Run) -> str:
        return display.json_block(run.shown_result)

    @admin.display(description=gettext_lazy("checkpoint"))
    def checkpoint_shown(self, run: Run) -> str:
        return display.json_block(attempt_queries.masked_checkpoint(run))

    @admin.display(description=gettext_lazy("details"))
    def details_shown(self, run: Run) -> str:
        return display.json_block(run.details)

    @admin.display(description=gettext_lazy("advice"))
    def advice_shown(self, run: Run) -> str:
        return output.logged_error_advice(run)

    @admin.display(description=gettext_lazy("First logged error"))
    def first_logged_error_shown(self, run: Run) -> str:
        return _output_block(run, "first_logged_error")

    @admin.display(description=gettext_lazy("output"))
    def output_shown(self, run: Run) -> str:
        return _output_block(run, "output")

    @admin.display(description=gettext_lazy("traceback"))
    def traceback_shown(self, run: Run) -> str:
        return _output_block(run, "traceback")


class AttemptAdmin(_ErrorShownMixin, LargeTableMixin, _AttemptAdmin):
    """Read-only earlier attempts of retried and recovered runs."""

    list_display = ("run_shown", "number", "node", "reason_shown", "ended_shown", "error_shown")
    list_display_links = ("number",)
    list_filter = (("reason", AttemptReasonFilter),)
    when_empty = gettext_lazy("No runs have been retried yet.")
    list_select_related = ("run", "node")
    # Use the template without the "History" button, because attempts are not edited.
    change_form_template = "admin/distcron/form_without_history.html"
    ordering = ("-id",)
    fields = (
        "run_shown",
        "number",
        "node",
        "fencing_token",
        "reason_shown",
        "error_shown",
        "started_shown",
        "ended_shown",
        "progress_percent_shown",
        "late_state",
    )

    class Media:
        css = {"all": ["distcron_app/admin/admin.css"]}

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Attempt]:
        return super().get_queryset(request).defer(*_TEXTS)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> Any:
        fields = super().get_fields(request, obj)
        if request.user.has_perm(permissions.VIEW_OUTPUT):
            return [*fields, *non_empty_fields(obj, ["output_shown", "traceback_shown"])]
        return fields

    @admin.display(description=gettext_lazy("output"))
    def output_shown(self, attempt: Attempt) -> str:
        return display.text_block(attempt.output or "")

    @admin.display(description=gettext_lazy("traceback"))
    def traceback_shown(self, attempt: Attempt) -> str:
        return display.text_block(attempt.traceback or "")

    @admin.display(description=gettext_lazy("run"))
    def run_shown(self, attempt: Attempt) -> SafeString:
        return display.link(attempt.run, attempt.run, site=self.admin_site.name)

    @admin.display(description=gettext_lazy("reason"))
    def reason_shown(self, attempt: Attempt) -> str:
        return str(attempt.get_reason_display()) or "–"

    @admin.display(description=gettext_lazy("started"))
    def started_shown(self, attempt: Attempt) -> str:
        return display.instant(attempt.started_at)

    @admin.display(description=gettext_lazy("ended"))
    def ended_shown(self, attempt: Attempt) -> str:
        return display.instant(attempt.ended_at)

    @admin.display(description=gettext_lazy("progress"))
    def progress_percent_shown(self, attempt: Attempt) -> str:
        percent = attempt.progress_percent
        parts = ["" if percent is None else f"{percent:.0f} %", attempt.shown_progress_message]
        return " · ".join(filter(None, parts)) or "–"


def _format_time(run: Run, name: str) -> str:
    return display.instant(getattr(run, name), display.display_zone(run.schedule))


def _output_block(run: Run, name: str) -> str:
    text = RunOutput.objects.filter(pk=run.pk).values_list(name, flat=True).first()
    return display.text_block(text or "")
