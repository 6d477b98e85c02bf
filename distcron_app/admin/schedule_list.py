"""The schedule list, with each schedule's timing, last outcome, next run and action buttons.

A page takes a constant number of queries, and none of them scans all runs.
"""

import dataclasses
import json
from collections.abc import Callable, Sequence
from typing import Any

from django.contrib import admin
from django.contrib.admin.views.main import ORDER_VAR, SEARCH_VAR, ChangeList
from django.core.exceptions import PermissionDenied
from django.db.models import F, OrderBy, QuerySet
from django.http import HttpRequest, HttpResponse
from django.http.response import HttpResponseBase
from django.template.response import TemplateResponse
from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.http import urlencode
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import ngettext, pgettext

from distcron_app.admin import base, display, filters
from distcron_app.admin.audit_log import AuditHistoryMixin
from distcron_app.admin.lookups import OfferedChangeList
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.clock import utc_now
from distcron_app.models import Maintenance, Run, Schedule
from distcron_app.models.schedule_fields import SEARCHED_FIELDS
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.text.formatting import format_duration, format_logged_errors, zone_to_name
from distcron_app.text.language import gettext_lazy
lazy from distcron_app.admin import schedule_actions
lazy from distcron_app.admin.actions import AdminAction
lazy from distcron_app.operations import permissions
lazy from distcron_app.queries.chains import lost_parents
lazy from distcron_app.queries.history import statistics
lazy from distcron_app.queries.scheduling import command_search, schedule_search
lazy from distcron_app.queries.scheduling import schedules as schedule_queries
lazy from distcron_app.transfer import documents
lazy from distcron_app.views import schedule_rows
lazy from distcron_app.views.schedule_rows import ScheduleRow

# The buttons that every row shows. The other actions are in a menu.
_PRIMARY_ACTIONS = ("run", "pause", "resume")
_ICON = '<svg viewBox="0 0 16 16" aria-hidden="true"><path d="{}"/></svg>'

# Aliases, because the annotation of a field would complete its lazy import.
type _History = ScheduleRow
type _Actions = Sequence[type[AdminAction]]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _ScheduleListRow:
    """The run history and actions that the list shows for one schedule."""

    history: _History
    failures: int
    is_failing: bool
    has_lost_parent: bool
    maintenance: Maintenance | None
    actions: _Actions
    may_view_runs: bool
    dashboard_url: str

    @property
    def active_state(self) -> SafeString | None:
        """Render the state of the newest claimed or running run, if there is one."""
        active = self.history.active
        return display.named_state(active, str(active.label)) if active else None

    @property
    def failing_text(self) -> str:
        streak = self.history.failures
        return _("failed %d times in a row") % streak if streak > 1 else _("failed")


class ScheduleChangeList(OfferedChangeList):
    """A change list that attaches recent runs and available actions to each of its schedules.

    The data is loaded for the whole page at once.
    """

    model_admin: ScheduleListAdmin

    def searched_tag(self) -> dict[str, str] | None:
        """If the search text is a tag, return its name and a query string that filters by it."""
        name = filters.TagFilter.parameter_name
        is_offered = filters.TagFilter in self.list_filter and name not in self.params
        tag = schedule_search.searched_tag(self.query, self.root_queryset) if is_offered else ""
        if not tag:
            return None
        return {"name": tag, "query": self.get_query_string({SEARCH_VAR: None, name: tag})}

    def get_ordering(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[Any]:
        ordering = super().get_ordering(request, queryset)
        if not self.query.strip() or self.params.get(ORDER_VAR):
            return ordering
        return [schedule_search.relevance(self.query), *ordering]

    def get_results(self, request: HttpRequest) -> None:
        super().get_results(request)
        schedules: list[Any] = list(self.result_list)
        ids = [schedule.pk for schedule in schedules]
        failures = statistics.recent_failures(ids)
        failing = set(Schedule.objects.filter(pk__in=ids).failing().values_list("pk", flat=True))
        histories = schedule_rows.read_rows(schedules, self.root_queryset)
        lost = lost_parents.lost_parents_of(schedules)
        maintenance = Maintenance.objects.on().first()
        with_buttons = [] if self.is_popup else schedules
        offered = schedule_actions.offered_actions(self.model_admin, request, with_buttons)
        for schedule, history in zip(schedules, histories, strict=True):
            schedule.row = _ScheduleListRow(
                history=history,
                failures=failures.get(schedule.pk, 0),
                is_failing=schedule.pk in failing,
                has_lost_parent=schedule.pk in lost,
                maintenance=maintenance,
                actions=offered.get(schedule.pk, ()),
                dashboard_url=""
                if self.is_popup
                else self.model_admin.dashboard_link(request, schedule),
                may_view_runs=request.user.has_perm("distcron.view_run"),
            )

    def get_ordering_field(self, field_name: Any) -> Any:
        if field_name == "runs_listed":
            # Most failures first.
            return statistics.by_recent_failures().desc()
        return super().get_ordering_field(field_name)


class _NullsLast(OrderBy):
    """Sorts NULL last in both directions, on every database."""

    def __init__(self, column: str) -> None:
        super().__init__(F(column), nulls_last=True)

    def reverse_ordering(self) -> _NullsLast:
        self.descending = not self.descending
        return self


def _confirming(name: str, description: Any, verb: str) -> Callable[..., HttpResponseBase]:
    """Return a list action that opens the confirmation page of the action ``name``."""

    @admin.action(description=description, permissions=[verb])
    def action(model_admin: Any, request: HttpRequest, chosen: QuerySet[Schedule]) -> Any:
        ids = list(chosen.order_by("name", "pk").values_list("pk", flat=True))
        return schedule_actions.confirm(model_admin, request, name, ids)

    action.__name__ = f"{name}_selected"
    return action


class ScheduleListAdmin(DashboardLinksMixin, AuditHistoryMixin, base.ModelAdmin):
    """The base of ``ScheduleAdmin`` that defines the list's columns, filters and actions."""

    warns_of_standstill = True
    dashboard_list = "schedules"
    dashboard_detail = "schedule"
    list_display: Any = ("name_listed", "last_run_listed", "next_run_listed", "actions_listed")
    list_display_links = ("name_listed",)
    list_filter = (
        "state",
        filters.HealthFilter,
        filters.PausedFilter,
        filters.TagFilter,
        filters.OwnerFilter,
        ("job", filters.JobFilter),
        ("timezone", filters.DistinctValuesFilter),
        ("queue", filters.DistinctValuesFilter),
        filters.LastNodeFilter,
        ("lock_level", filters.DistinctValuesFilter),
        filters.OriginFilter,
        "kind",
        "calendar",
    )
    main_filter_count = 2
    search_fields = SEARCHED_FIELDS
    search_help_text = gettext_lazy("Name, key, job, tags, owner or notes")
    when_empty = gettext_lazy("No schedules yet.")
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER
    list_per_page = 50
    list_select_related = ("calendar",)
    actions = (
        "run_selected",
        "pause_selected",
        "resume_selected",
        "backfill_selected",
        "duplicate_selected",
        "zone_selected",
        "export_selected",
        "delete_selected",
    )

    def get_changelist(self, request: HttpRequest, **options: Any) -> type[ChangeList]:
        return ScheduleChangeList

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Schedule], search_term: str
    ) -> tuple[QuerySet[Schedule], bool]:
        if tuple(self.get_search_fields(request)) == SEARCHED_FIELDS:
            return queryset.filter(schedule_search.search_condition(search_term)), False
        # A subclass has set its own search fields, so use Django's search.
        found, may_repeat = super().get_search_results(request, queryset, search_term)
        if search_term.strip():
            found |= queryset.filter(command_search.mentions_command(search_term))
        return found, may_repeat

    # --- columns ---

    @admin.display(description=gettext_lazy("name"), ordering="name")
    def name_listed(self, schedule: Schedule) -> SafeString:
        words = schedule.in_words()
        zone = zone_to_name(schedule, words)
        return format_html(
            '<strong>{name}</strong> <span class="distcron-quiet distcron-timing">'
            '<span title="{words}">{words}</span>{zone}</span>',
            name=schedule.name,
            words=words,
            zone=zone and format_html(" <span>· {}</span>", zone),
        )

    @admin.display(description=gettext_lazy("Last run"), ordering=_NullsLast("last_run_id"))
    def last_run_listed(self, schedule: Any) -> str:
        row, run = schedule.row, schedule.row.history.last
        if not run:
            return _("never")
        state = display.state(run)
        if row.history.is_last_dropped:
            state = display.named_state("dropped", pgettext("state", "runs dropped"))
        if row.may_view_runs:
            state = display.link(run, state, site=self.admin_site.name)
        if row.is_failing and row.history.failures > 1:
            markup = '<span class="distcron-bad" title="{}">\N{MULTIPLICATION SIGN}{}</span>'
            streak = self._failures_link(
                schedule, format_html(markup, row.failing_text, row.history.failures)
            )
            state = format_html("{} {}", state, streak)
        if row.active_state and run.state not in Run.ACTIVE_STATES:
            detail = row.active_state
        elif row.is_failing and run.state not in Run.BROKEN_STATES:
            detail = display.named_state(Run.State.FAILED, pgettext("state", "failing"))
        else:
            detail = display.relative(run.finished_at or run.due_at, display.display_zone(schedule))
        if logged := format_logged_errors(run.logged_error_count):
            detail = format_html("{}<div>{}</div>", detail, logged)
        return format_html("{} <div>{}</div>", state, detail)

    @admin.display(description=gettext_lazy("next run"), ordering=_NullsLast("next_run_at"))
    def next_run_listed(self, schedule: Schedule) -> str:
        """Render the next run, or the state that prevents one."""
        if not schedule.runs_here:
            return _with_note(_elsewhere(), schedule.environment_note())
        if (row := getattr(schedule, "row", None)) and row.has_lost_parent:
            return display.lost_parent()
        at = schedule_queries.next_effective_run(schedule)
        is_elsewhere = schedule.timezone != timezone.get_current_timezone_name()
        time = display.instant(at, display.display_zone(schedule), has_zone=is_elsewhere)
        if at and row and row.maintenance and row.maintenance.holds(at):
            time = _("Held by maintenance mode.")
        if schedule.state == Schedule.State.ACTIVE:
            return time
        reason = translate_reason(schedule.state_reason)
        is_obvious = reason == str(Schedule.EXHAUSTED_REASON)
        state = _with_note(display.state(schedule), "" if is_obvious else reason)
        return format_html("{} <div>{}</div>", state, time) if at else state

    # --- columns that a subclass can add ---

    @admin.display(description=gettext_lazy("state"), ordering="state")
    def state_listed(self, schedule: Any) -> SafeString:
        row = schedule.row
        content = (
            display.state(schedule),
            None if schedule.runs_here else _elsewhere(),
            row.active_state,
            display.named_state(Run.State.FAILED, row.failing_text) if row.is_failing else None,
        )
        return format_html_join(SafeString("<br>"), "{}", zip(filter(None, content)))

    # "failures" is only a placeholder that makes the column sortable.
    # ScheduleChangeList.get_ordering_field() supplies the real ordering.
    @admin.display(description=gettext_lazy("recent runs"), ordering="failures")
    def runs_listed(self, schedule: Any) -> str:
        median = schedule.row.history.median_seconds
        content = [
            schedule.row.history.chart,
            self._failures(schedule),
            "" if median is None else _("median %s") % format_duration(median),
        ]
        if url := schedule.row.dashboard_url:
            content.append(format_html('<a href="{}">{}</a>', url, _("Dashboard")))
        lines = ((each,) for each in content if each)
        return format_html_join("", '<div class="distcron-quiet">{}</div>', lines) or "–"

    def _failures(self, schedule: Any) -> str:
        count: int = schedule.row.failures
        if not count:
            return ""
        text: str = ngettext("%d failed in 24 h", "%d failed in 24 h", count) % count
        since = (utc_now() - statistics.RECENT_PERIOD).isoformat(timespec="seconds")
        return self._failures_link(schedule, text, finished_at__gte=since)

    def _failures_link(self, schedule: Any, text: str, **lookups: str) -> str:
        if not schedule.row.may_view_runs:
            return text
        lookups |= {"schedule__id__exact": schedule.pk, "state__in": "failed,lost"}
        query = urlencode(lookups)
        return display.list_link(Run, query, text, site=self.admin_site.name)

    # --- buttons ---

    @admin.display(description=gettext_lazy("actions"))
    def actions_listed(self, schedule: Any) -> str:
        primary = [action for action in schedule.row.actions if action.name in _PRIMARY_ACTIONS]
        others = [action for action in schedule.row.actions if action.name not in _PRIMARY_ACTIONS]
        menu = SafeString("")
        if others:
            menu = format_html(
                '<details class="distcron-more"><summary aria-label="{}">⋯</summary>{}</details>',
                _("More actions for %s") % schedule.name,
                self._buttons(schedule, others),
            )
        content = self._buttons(schedule, primary)
        return format_html('<div class="distcron-row-actions">{}{}</div>', content, menu)

    def _buttons(self, schedule: Schedule, available: Sequence[type[AdminAction]]) -> SafeString:
        """Render a row's action buttons.

        Their ``form`` attribute points to a separate form below the list, because the rows are
        already inside the change list's form, and forms cannot be nested.
        """
        buttons = []
        for each in available:
            url, label = each.url(self.admin_site.name), capfirst(str(each.action.label))
            content = format_html(_ICON, each.icon) if each.icon else label
            buttons.append((url, schedule.pk, label, label, schedule.name, content))
        return format_html_join(
            "",
            '<button class="distcron-row-action" form="distcron-row-actions" formaction="{}" '
            'name="ids" value="{}" title="{}…" aria-label="{}: {}">{}</button>',
            buttons,
        )

    # --- actions on a selection ---

    def has_run_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return request.user.has_perm(permissions.RUN_SCHEDULE)

    def has_pause_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return request.user.has_perm(permissions.PAUSE_SCHEDULE)

    def has_backfill_permission(self, request: HttpRequest, obj: Schedule | None = None) -> bool:
        return request.user.has_perm(permissions.BACKFILL_SCHEDULE)

    run_selected = _confirming("run", gettext_lazy("Run now…"), "run")
    pause_selected = _confirming("pause", gettext_lazy("Pause…"), "pause")
    resume_selected = _confirming("resume", gettext_lazy("Resume…"), "pause")
    backfill_selected = _confirming("backfill", gettext_lazy("Backfill…"), "backfill")
    duplicate_selected = _confirming("duplicate", gettext_lazy("Duplicate…"), "add")
    zone_selected = _confirming("zone", gettext_lazy("Change time zone…"), "change")
    delete_selected = _confirming("delete", gettext_lazy("Delete…"), "delete")

    @admin.action(description=gettext_lazy("Export"), permissions=["view"])
    def export_selected(self, request: HttpRequest, chosen: QuerySet[Schedule]) -> HttpResponse:
        """Return a file for ``schedulerctl import``, with secrets masked."""
        schedules = list(chosen.select_related("calendar"))
        # Refuse the whole export if the user may not view one of the schedules. A file that
        # silently lacked some could be mistaken for a complete one.
        if not all(self.has_view_or_change_permission(request, each) for each in schedules):
            raise PermissionDenied
        in_code = [each for each in schedules if each.is_in_code]
        schedules = [each for each in schedules if not each.is_in_code]
        data = request.POST or request.GET
        if in_code and "partial" not in data:
            context = {
                **base.page_context(self, request, _("Export")),
                "in_code": in_code,
                "others": len(schedules),
                "selection": list(data.lists()),
                "list_url": display.admin_url(Schedule, "changelist", site=self.admin_site.name),
            }
            return TemplateResponse(request, "admin/distcron/schedule/export.html", context)
        document = {
            "version": documents.VERSION,
            **documents.export_document(
                schedules, with_secrets=False, visible=self.get_queryset(request)
            ),
        }
        try:
            text, kind = documents.to_yaml(document), "yaml"
        except ImportError:
            text, kind = json.dumps(document, ensure_ascii=False, indent=2), "json"
        name = f'attachment; filename="schedules.{kind}"'
        return HttpResponse(
            text, content_type=f"application/{kind}", headers={"Content-Disposition": name}
        )


def _elsewhere() -> SafeString:
    return display.named_state("elsewhere", pgettext("state", "other environment"))


def _with_note(state: SafeString, note: str) -> SafeString:
    if not note:
        return state
    return format_html(
        '{0} <div class="distcron-quiet distcron-reason" title="{1}">{1}</div>', state, note
    )
