"""The audit log in the admin: its list, and each object's history page."""

from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.contrib.admin.utils import unquote
from django.contrib.admin.views.main import PAGE_VAR, ChangeList
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.admin import base, display
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.admin.permissions import AnyAdmin
from distcron_app.admin.read_only import CappedPaginator, LargeTableMixin
from distcron_app.models import AuditEntry
from distcron_app.models.audit import model_of
lazy from distcron_app.lifecycle import audit
lazy from distcron_app.queries.scheduling import changes as change_queries


class AuditHistoryMixin(AnyAdmin):
    """Builds the history page from the audit log, with reasons and changed fields.

    Unlike Django's log, it includes changes made by the scheduler, code and the CLI.
    """

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        if not request.user.has_perm(audit.VIEW_PERMISSION):
            raise PermissionDenied
        entries = AuditEntry.objects.filter(
            object_type=self.opts.model_name, object_id=unquote(object_id)
        )
        paginator = CappedPaginator(entries, self.list_per_page)
        page = paginator.get_page(request.GET.get(PAGE_VAR))
        context = {
            "action_list": page,
            "page_range": paginator.get_elided_page_range(page.number),
            "pagination_required": paginator.num_pages > 1,
            "changes": [
                (entry, display.instant(entry.at), _render_changes(entry))
                for entry in _with_changes(page)
            ],
            **(extra_context or {}),
        }
        response = super().history_view(request, object_id, context)
        if isinstance(response, TemplateResponse) and response.context_data is not None:
            # Replace Django's title, "Change history", which some languages translate as an
            # imperative.
            text = _("History of %s")
            response.context_data["title"] = text % response.context_data["object"]
        return response


class AuditEntryAdmin(DashboardLinksMixin, LargeTableMixin, base.ModelAdmin):
    """The read-only audit log."""

    dashboard_list = "audit"
    list_display = ("at_shown", "actor", "via", "verb", "object_shown", "reason", "difference")
    list_display_links = ("at_shown",)
    list_filter = ("verb", "via")
    change_form_template = "admin/distcron/form_without_history.html"
    search_fields = ("actor", "object_label", "reason")
    search_help_text = gettext_lazy("Actor, object or reason")
    when_empty = gettext_lazy("No audit entries yet.")
    fields = (
        "at_shown",
        "actor",
        "user",
        "via",
        "verb",
        "type_shown",
        "object_shown",
        "reason",
        "differences_shown",
    )

    def get_changelist_instance(self, request: HttpRequest) -> ChangeList:
        changelist = super().get_changelist_instance(request)
        _with_changes(changelist.result_list)
        return changelist

    @admin.display(description=gettext_lazy("time"))
    def at_shown(self, entry: AuditEntry) -> str:
        return display.instant(entry.at)

    @admin.display(description=gettext_lazy("object type"))
    def type_shown(self, entry: AuditEntry) -> str:
        model = model_of(entry.object_type)
        return entry.object_type if model is None else str(model._meta.verbose_name)

    @admin.display(description=gettext_lazy("object"))
    def object_shown(self, entry: AuditEntry) -> str:
        model = model_of(entry.object_type)
        may_exist = bool(entry.object_id) and entry.verb != "delete"
        if model is None or not may_exist:
            return entry.shown_label
        row = model(pk=model._meta.pk.to_python(entry.object_id))
        return display.link(row, entry.shown_label, site=self.admin_site.name)

    @admin.display(description=gettext_lazy("changes"))
    def difference(self, entry: AuditEntry) -> str:
        if entry.verb in ("add", "delete"):
            return "–"
        return _render_changes(entry)

    @admin.display(description=gettext_lazy("changes"))
    def differences_shown(self, entry: AuditEntry) -> str:
        return _render_changes(entry)


def _with_changes(entries: Iterable[Any]) -> Iterable[Any]:
    """Set ``changes`` on each entry of a page, using one set of queries for all entries."""
    changes = change_queries.read_changes(entries)
    for entry in entries:
        entry.changes = changes[entry.pk]
    return entries


def _render_changes(entry: AuditEntry) -> str:
    """Render the changed fields and recorded details as a definition list, or else a dash."""
    changes = getattr(entry, "changes", None) or change_queries.read_changes([entry])[entry.pk]
    differences = changes.differences(timezone.get_current_timezone(), entry.fields_type)
    rows = [
        (field, before and format_html("<del>{}</del> → ", _marked(before)), _marked(after) or "–")
        for field, before, after in differences
    ]
    items = format_html_join("", "<dt>{}</dt><dd>{}<ins>{}</ins></dd>", rows)
    return format_html('<dl class="distcron-differences">{}</dl>', items) if rows else "–"


def _marked(text: str) -> str:
    return format_html("<code>{}</code>", text) if text.startswith(("{", "[")) else text
