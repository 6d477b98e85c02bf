"""The admin for holiday calendars, including imports."""

from typing import Any

from django.contrib import admin
from django.contrib.admin.options import IS_POPUP_VAR
from django.db import models
from django.db.models.functions import Coalesce
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.utils.functional import classproperty
from django.utils.html import format_html
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.admin import base, display
from distcron_app.admin.audit_log import AuditHistoryMixin
from distcron_app.admin.base import ProtectionMixin
from distcron_app.admin.calendar_days import DayPage, EntryInline, entries_of_request
from distcron_app.admin.editing import EditingMixin, save_key
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.admin.permissions import permission_test, visible_rows
from distcron_app.clock import utc_now
from distcron_app.database.connection import on_commit
from distcron_app.models import Calendar, CalendarEntry, Schedule
lazy from distcron_app.forms import calendars as calendar_forms
lazy from distcron_app.forms.calendars import CalendarForm
lazy from distcron_app.lifecycle import audit
lazy from distcron_app.locks import wakeup
lazy from distcron_app.timetable.events import Event

_MAX_AUDITED = 50  # An audit entry lists at most this many removed days, and as many added days.
_MAX_LISTED = 200
# The inputs of the import preview itself. It passes all other posted values on.
_PREVIEW_INPUTS = ("csrfmiddlewaretoken", "pending", "events", "replace", "_import")


class CalendarAdmin(
    EditingMixin, ProtectionMixin, DashboardLinksMixin, AuditHistoryMixin, base.ModelAdmin
):
    """Add, edit and import holiday calendars.

    Each change is audited, and recomputes the next runs of the schedules that use the calendar.
    """

    form = classproperty(lambda cls: CalendarForm)
    list_display = (
        "name",
        "timezone",
        "weekdays_listed",
        "days_listed",
        "end_listed",
        "used_listed",
    )
    search_fields = ("name",)
    when_empty = gettext_lazy(
        "No holiday calendars yet. Add one to keep schedules from running on certain days."
    )
    inlines = (EntryInline,)
    readonly_fields = ("used_shown",)
    show_full_result_count = False

    class Media:
        css = {"all": ["distcron_app/admin/calendar.css"]}

    # --- display ---

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Calendar]:
        entries = CalendarEntry.objects.filter(calendar=models.OuterRef("pk")).order_by()
        length = models.ExpressionWrapper(
            models.F("last") - models.F("first"), output_field=models.DurationField()
        )
        rows = entries.values("calendar").annotate(
            count=models.Count("pk"), length=models.Sum(length)
        )
        schedules = Schedule.objects.filter(calendar=models.OuterRef("pk")).order_by()
        used = schedules.values("calendar").annotate(count=models.Count("pk"))
        return Calendar.objects.annotate(
            entry_count=Coalesce(models.Subquery(rows.values("count")), 0),
            last_day=models.Subquery(entries.order_by("-last").values("last")[:1]),
            entry_length=models.Subquery(rows.values("length")),
            schedule_count=Coalesce(models.Subquery(used.values("count")), 0),
        )

    def get_fieldsets(self, request: HttpRequest, obj: Calendar | None = None) -> Any:
        fieldsets: list[Any] = [(None, {"fields": [*calendar_forms.COLUMNS]})]
        if obj is not None:
            fieldsets[0][1]["fields"].append("used_shown")
        if permission_test(self, request, "add" if obj is None else "change")(obj):
            description = _("Fill in one source and save. You then select the days to import.")
            classes = ["collapse"] if getattr(obj, "entry_count", 0) else []
            options = {
                "fields": calendar_forms.IMPORT_FIELDS,
                "description": description,
                "classes": classes,
            }
            fieldsets.append((gettext_lazy("Import"), options))
        return fieldsets

    def get_formset_kwargs(
        self, request: HttpRequest, obj: Calendar, inline: Any, prefix: str
    ) -> dict[str, Any]:
        options = super().get_formset_kwargs(request, obj, inline, prefix)
        if obj.pk and isinstance(inline, EntryInline):
            options["queryset"] = entries_of_request(request, obj)
        return options

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **options: Any
    ) -> HttpResponse:
        form = context["adminform"].form
        if pending := getattr(form, "pending", None):
            context["pending"] = pending.dump()
            has_errors = any(
                not each.formset.is_valid() for each in context["inline_admin_formsets"]
            )
            if not (has_errors or form.errors or form.is_stale):
                return self._preview(request, form)
        context["has_upload"] = bool(request.FILES)
        if calendar := context["original"]:
            # Pass the visible schedules to used_shown(), which does not receive the request.
            calendar.visible_schedules = visible_rows(self.admin_site, request, Schedule)
            context["day_page"] = DayPage.of(request, calendar)
            context["expiry_warning"] = calendar.expiry_warning(utc_now())
        return super().render_change_form(request, context, *args, **options)

    @admin.display(description=gettext_lazy("last day"), ordering="last_day")
    def end_listed(self, calendar: Any) -> str:
        if not calendar.is_expiring(calendar.last_day, utc_now()):
            return str(calendar.last_day or "–")
        text = '{} <span class="distcron-bad">⚠ {}</span>'
        return format_html(text, calendar.last_day, _("needs more dates"))

    @admin.display(description=gettext_lazy("excluded weekdays"))
    def weekdays_listed(self, calendar: Calendar) -> str:
        return calendar.get_weekdays_display() or "–"

    @admin.display(description=gettext_lazy("excluded days"))
    def days_listed(self, calendar: Any) -> int:
        length = calendar.entry_length
        return int(calendar.entry_count + (length.days if length else 0))

    @admin.display(description=gettext_lazy("used by"))
    def used_listed(self, calendar: Any) -> str:
        count = calendar.schedule_count
        if not count:
            return "–"
        text = ngettext("%(count)d schedule", "%(count)d schedules", count) % {"count": count}
        query = f"calendar__id__exact={calendar.pk}"
        return display.list_link(Schedule, query, text, site=self.admin_site.name)

    @admin.display(description=gettext_lazy("used by"))
    def used_shown(self, calendar: Calendar) -> str:
        visible: Any = getattr(calendar, "visible_schedules", Schedule.objects.all())
        schedules = visible.filter(calendar=calendar)[:_MAX_LISTED]
        links = [(display.link(each, each, site=self.admin_site.name),) for each in schedules]
        return display.bare_list("{}", links)

    # --- import ---

    def _preview(self, request: HttpRequest, form: Any) -> HttpResponse:
        """Show the days to import, in a page that posts the form again with the selection."""
        calendar, pending = form.instance, form.pending
        today, left_out = calendar.day_of(utc_now()), _PREVIEW_INPUTS + calendar_forms.IMPORT_FIELDS
        context = {
            **base.page_context(self, request, _("Import preview")),
            "is_popup": IS_POPUP_VAR in request.POST,
            "form": form,
            "posted": [each for each in request.POST.lists() if each[0] not in left_out],
            "sections": pending.sections(today),
            "replaceable": calendar.pk and calendar.entries.count(),
        }
        if pending.last_day < today:
            message = _("All of these days are in the past. The last one is %s.")
            context["warning"] = message % pending.last_day
        return TemplateResponse(request, "admin/distcron/calendar/import.html", context)

    # --- add, change, delete ---

    def save_model(self, request: HttpRequest, obj: Calendar, form: Any, change: bool) -> None:
        form.before = calendar_forms.snapshot(obj)
        # Skip the save if no field changed, because saving a calendar recomputes the next runs of
        # its schedules.
        if not change or set(calendar_forms.COLUMNS).intersection(form.changed_data):
            obj.save()

    def save_related(self, request: HttpRequest, form: Any, formsets: Any, change: bool) -> None:
        """Save the entered and the imported days, and audit the change."""
        calendar: Calendar = form.instance
        super().save_related(request, form, formsets, change)
        if events := getattr(form, "events", None):
            self.message_user(request, _store(calendar, events, replace="replace" in form.data))
        before, after = _differences(form.before, calendar_forms.snapshot(calendar))
        if after or not change:
            _audit(
                request,
                "change" if change else "add",
                calendar,
                before=before if change else None,
                after=after,
                idempotency_key=save_key(request),
            )
        on_commit(wakeup.wake_nodes)

    def construct_change_message(
        self, request: HttpRequest, form: Any, formsets: Any, add: bool = False
    ) -> list[dict[str, Any]]:
        """Return no message, because the audit entry has the details."""
        return []

    def log_deletions(self, request: HttpRequest, queryset: Any) -> Any:
        for calendar in queryset:
            before, _after = _differences(calendar_forms.snapshot(calendar), {})
            _audit(request, "delete", calendar, before=before)


def _store(calendar: Calendar, events: list[Event], *, replace: bool) -> str:
    """Store imported events, and return the message for the user."""
    count = calendar.replace_entries(events) if replace else calendar.add_entries(events)
    text = ngettext(
        "%(count)d day or range imported.", "%(count)d days or ranges imported.", count
    ) % {"count": count}
    if replace and (kept := calendar.entries.count() - count) > 0:
        text += " " + _("Kept, because other objects refer to them: %d.") % kept
    elif count != len(events):
        text += " " + _("Already in the calendar: %d.") % (len(events) - count)
    return text


def _differences(
    before: dict[str, Any], after: dict[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the changed values as (before, after).

    Under "entries", ``before`` has the removed calendar entries and ``after`` the added ones.
    """
    names = [name for name in calendar_forms.COLUMNS if before.get(name) != after.get(name)]
    old = {name: before[name] for name in names if name in before}
    new = {name: after[name] for name in names if name in after}
    old_entries, new_entries = before["entries"], after.get("entries", [])
    removed, added = _missing(old_entries, new_entries), _missing(new_entries, old_entries)
    if removed or added:
        old["entries"], new["entries"] = _shortened(removed), _shortened(added)
    return old, new


def _missing(texts: list[str], among: list[str]) -> list[str]:
    known = set(among)
    return [text for text in texts if text not in known]


def _shortened(texts: list[str]) -> list[str]:
    more = len(texts) - _MAX_AUDITED
    return texts if more <= 0 else [*texts[:_MAX_AUDITED], f"… (+{more})"]


def _audit(request: HttpRequest, verb: str, calendar: Calendar, **values: Any) -> None:
    audit.record(verb=verb, target=calendar, **base.authorship(request), **values)
