"""The admin pages for adding and changing a schedule."""

import functools
import re
from http import HTTPStatus
from typing import Any, cast

from django.contrib import admin, messages
from django.contrib.admin.utils import flatten_fieldsets
from django.core.exceptions import PermissionDenied
from django.db import models
from django.http import HttpRequest, HttpResponse
from django.http.response import HttpResponseBase, HttpResponseRedirect
from django.urls import URLPattern, path
from django.utils.functional import classproperty
from django.utils.html import format_html, format_html_join
from django.utils.http import urlencode
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.views.decorators.http import require_GET, require_POST
lazy from django.contrib.auth.models import AbstractUser

from distcron_app.admin import base, display
from distcron_app.admin.chains import (
    LinkFormSet,
    LinkInline,
    check_incoming,
    incoming_links,
    inline_rights,
    link_request,
    renamed_parent_warning,
    started_by_text,
)
from distcron_app.admin.editing import EditingMixin, save_key
from distcron_app.admin.permissions import permission_test
from distcron_app.admin.schedule_list import ScheduleListAdmin
from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.jobs.commands.command_names import shown_name
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import DEFINED_FIELDS, AuditEntry, Run, Schedule
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.text.language import gettext_lazy
lazy from distcron_app.admin import fieldsets, preview, retry_preview, schedule_actions
lazy from distcron_app.forms import base as row_forms
lazy from distcron_app.forms import chains as picker
lazy from distcron_app.forms import overrides, timing, values
lazy from distcron_app.forms import schedule as schedule_forms
lazy from distcron_app.forms.repeat import layout as layouts
lazy from distcron_app.forms.schedule import ScheduleForm
lazy from distcron_app.lifecycle import audit
lazy from distcron_app.operations import actor as actors
lazy from distcron_app.operations import batches, edits, links, permissions, saving
lazy from distcron_app.queries.chains import lost_parents, parents
lazy from distcron_app.queries.history import runs as run_queries
lazy from distcron_app.queries.run_explanations import upcoming
lazy from distcron_app.queries.scheduling import duplicates
lazy from distcron_app.queries.scheduling import schedules as schedule_queries
lazy from distcron_app.timetable.text import warnings as timetable_warnings
lazy from distcron_app.transfer.from_code import deploy_problems
lazy from distcron_app.views.actions import results
lazy from distcron_app.views.actions import schedules as selection

_PREVIEW_COUNT = 3

# Matches a formset's TOTAL_FORMS input. The optional number is what Django appends to a default
# prefix that is already taken.
_FORMSET_TOTAL = re.compile(r"(?P<prefix>.*?)(-\d+)?-TOTAL_FORMS")


class ScheduleAdmin(EditingMixin, ScheduleListAdmin):
    """Add, edit, run, pause and resume schedules.

    The form writes only editable fields, with a version check, and never the scheduler's fields.
    For a schedule defined in code, only the arguments and notes are editable.
    """

    form = classproperty(lambda cls: ScheduleForm)
    prepopulated_fields = {"key": ("name",)}
    inlines = (LinkInline,)
    readonly_fields = (
        "state_shown",
        "state_note",
        "defined_shown",
        "upcoming_shown",
        "last_run_shown",
        "started_by_shown",
        "arguments_shown",
        "rule_shown",
    )
    save_as = True

    # --- display ---

    def get_queryset(self, request: HttpRequest) -> models.QuerySet[Schedule]:
        # Annotate the permission for the display methods, which do not receive the request.
        may_view_runs = models.Value(request.user.has_perm("distcron.view_run"))
        schedules = Schedule.objects.of(SCHEDULES).with_last_run()
        return schedules.annotate(may_view_runs=may_view_runs)

    def get_fieldsets(self, request: HttpRequest, obj: Schedule | None = None) -> Any:
        if obj is None:
            return fieldsets.editable(None)
        rest = fieldsets.editable if self._may_edit(request, obj) else fieldsets.readable
        if self._may_override(request, obj):
            rest = fieldsets.overridable
        status = ["state_shown", "last_run_shown"]
        # The editable form already lists the next runs in its preview.
        if rest is not fieldsets.editable:
            status.insert(1, "upcoming_shown")
        if incoming_links(obj, self.get_queryset(request)).exists():
            status.append("started_by_shown")
        if obj.state != Schedule.State.ACTIVE:
            status.insert(1, "state_note")
        if obj.defined_in:
            status.insert(0, "defined_shown")
        # On small screens, the "dc-status" class moves the status section below the timing section.
        classes = ["dc-status"] if obj.state == Schedule.State.ACTIVE else []
        return [(_("Status"), {"fields": status, "classes": classes}), *rest(obj)]

    def get_readonly_fields(self, request: HttpRequest, obj: Schedule | None = None) -> Any:
        shown = super().get_readonly_fields(request, obj)
        if obj is None or not self._may_override(request, obj):
            return shown
        fields = flatten_fieldsets(self.get_fieldsets(request, obj))
        editable = overrides.OverrideForm.base_fields
        return [*shown, *(name for name in fields if name not in editable)]

    def get_prepopulated_fields(self, request: HttpRequest, obj: Schedule | None = None) -> Any:
        if self._may_override(request, obj):
            return {}
        found = super().get_prepopulated_fields(request, obj)
        inputs = self._inputs(request, obj)
        return {name: sources for name, sources in found.items() if {name, *sources} <= inputs}

    def get_inline_instances(self, request: HttpRequest, obj: Schedule | None = None) -> list[Any]:
        if obj is not None and not self._may_edit(request, obj) and not obj.links.exists():
            return []
        return list(super().get_inline_instances(request, obj))

    def get_formsets_with_inlines(self, request: HttpRequest, obj: Schedule | None = None) -> Any:
        """Skip the inline formsets that are missing from a POST, so that their rows are kept."""
        found = list(super().get_formsets_with_inlines(request, obj))
        if request.method != "POST":
            yield from found
            return
        matches = filter(None, map(_FORMSET_TOTAL.fullmatch, request.POST))
        posted = {match["prefix"] for match in matches}
        # A subclass can give a formset any prefix in get_formset_kwargs(). If the POST has a prefix
        # that is no formset's default, there is no way to tell which formsets it contains, so skip
        # none.
        has_custom = bool(posted - {formset.get_default_prefix() for formset, _inline in found})
        for formset, inline in found:
            if has_custom or formset.get_default_prefix() in posted:
                yield formset, inline

    def get_form(
        self,
        request: HttpRequest,
        obj: Schedule | None = None,
        change: bool = False,
        **options: Any,
    ) -> type[ScheduleForm]:
        if self._may_override(request, obj):
            options["form"] = overrides.OverrideForm
        source = self._copied(request)
        if obj is None and source is not None and self._may_edit(request, source):
            # "Save as new" posts the original's page, which may have fewer inputs than the add
            # form. Exclude the fields that it could not post.
            unposted = self._inputs(request, None) - self._inputs(request, source)
            if own := unposted & schedule_forms.ScheduleForm.base_fields.keys() - {"name", "key"}:
                usual = super().get_form(request, obj, change, **options)._meta.exclude
                options["exclude"] = [*(usual or ()), *own]
        form = cast("type[ScheduleForm]", super().get_form(request, obj, change, **options))
        # Setting class attributes is safe, because Django builds a new class for each request.
        form.source = source
        form.user = cast("AbstractUser", request.user)
        form.visible_schedules = self.get_queryset(request)
        form.visible_parents = self._visible_parents(request)
        form.check_links = staticmethod(functools.partial(check_incoming, self, request))
        form.is_preview = _is_preview(request)
        # Find the fields that the page shows. Django normally passes the fieldsets' fields to the
        # form, which has them in _meta.fields. A caller that passes fields=None gets all of the
        # form's fields.
        names = form.base_fields if options.get("fields", ()) is None else form._meta.fields or ()
        if picker.RUNS_AFTER in names and not any(inline_rights(self, request, obj)):
            form._meta.exclude = [*(form._meta.exclude or ()), picker.RUNS_AFTER]
        form.page_layout = layouts.Layout(frozenset(names).difference(form._meta.exclude or ()))
        if "calendar" in form.base_fields:
            # Hide the view and delete buttons next to the calendar select, because there is room
            # for only two of Django's four related-object buttons.
            calendar: Any = form.base_fields["calendar"].widget
            calendar.can_delete_related = calendar.can_view_related = False
        return form

    def _visible_parents(self, request: HttpRequest) -> models.QuerySet[Schedule]:
        """Return the schedules that the "Runs after" field may offer or name as parents.

        A user who may add schedules but not view them gets none.
        """
        schedules = self.get_queryset(request)
        return schedules if self.has_view_or_change_permission(request) else schedules.none()

    def _copied(self, request: HttpRequest) -> Schedule | None:
        """Return the schedule that "Save as new" is copying, or None.

        Also return None if the user may not view that schedule.
        """
        if "_saveasnew" not in request.POST or request.resolver_match is None:
            return None
        found = super().get_object(request, request.resolver_match.kwargs.get("object_id", ""))
        return found if self.has_view_or_change_permission(request, found) else None

    def _inputs(self, request: HttpRequest, obj: Schedule | None) -> set[str]:
        fixed = {*self.get_readonly_fields(request, obj), *(self.get_exclude(request, obj) or ())}
        return set(flatten_fieldsets(self.get_fieldsets(request, obj))) - fixed

    @admin.display(description=gettext_lazy("state"))
    def state_shown(self, schedule: Schedule) -> SafeString:
        is_lost = lost_parents.lost_parents_of([schedule] if schedule.pk else [])
        return display.lost_parent() if is_lost else display.state(schedule)

    @admin.display(description=gettext_lazy("schedule"))
    def rule_shown(self, schedule: Schedule) -> SafeString:
        stored = f"{schedule.cron} · {schedule.timezone}" if schedule.cron else schedule.timezone
        return format_html(
            '{}<br><span class="distcron-quiet">{}</span>', schedule.in_words(), stored
        )

    @admin.display(description=gettext_lazy("Last run"))
    def last_run_shown(self, schedule: Any) -> str:
        newest = run_queries.newest_runs([schedule.pk]).get(schedule.pk)
        run = Run.objects.filter(pk=run_queries.last_outcome_id(newest)).first() if newest else None
        if run is None:
            return _("never")
        moment = display.instant(run.finished_at or run.due_at, display.display_zone(schedule))
        state = display.state(run)
        if schedule.may_view_runs:
            state = display.link(run, state, site=self.admin_site.name)
        return format_html("{} {}", state, moment)

    @admin.display(description=gettext_lazy("reason"))
    def state_note(self, schedule: Schedule) -> str:
        if schedule.state == Schedule.State.ACTIVE:
            return "–"
        by = _("by %s") % schedule.state_by if schedule.state_by else ""
        at = display.instant(schedule.state_at) if schedule.state_at else ""
        until = ""
        if schedule.paused_until:
            until = format_html(
                _("until {}"),
                display.instant(schedule.paused_until, display.display_zone(schedule)),
            )
        parts = filter(None, (translate_reason(schedule.state_reason), by, at, until))
        return format_html_join(" · ", "{}", zip(parts))

    @admin.display(description=gettext_lazy("defined in code"))
    def defined_shown(self, schedule: Schedule) -> SafeString:
        location = format_html("<code>{}</code>", schedule.defined_in)
        if schedule.left_code_at is not None:
            left_at = display.instant(schedule.left_code_at, display.display_zone(schedule))
            text = _(
                "{}, removed on {}. Restoring the definition puts it in control again, "
                "unless you edit the schedule here."
            )
            return format_html(text, location, left_at)
        text = _("{}. Only the arguments and notes can be changed here.")
        advice = _(
            "To change the time, edit the code and deploy it. "
            "Or duplicate the schedule, edit and resume the copy, and pause the original."
        )
        kept = _("A changed value overrides the code, even after a deploy, until you reset it.")
        return format_html("{} {}<br>{}", format_html(text, location), kept, advice)

    @admin.display(description=gettext_lazy("next runs"))
    def upcoming_shown(self, schedule: Schedule) -> str:
        # Reload, because after a validation error the instance holds the submitted values.
        stored = Schedule.objects.filter(pk=schedule.pk).first() or schedule
        try:
            times = stored.upcoming(_PREVIEW_COUNT)
        except TimetableError as error:
            return str(error)
        if note := stored.environment_note():
            return note
        if not stored.has_timetable:
            return schedule.in_words()
        if not times:
            return _("None while the schedule is not active.")
        location = display.display_zone(stored)
        rows = (
            (display.instant(each.scheduled_at, location), display.skipped(each.excluded))
            for each in upcoming.upcoming_runs(stored, times)
        )
        return display.bare_list("{} {}", rows)

    @admin.display(description=gettext_lazy("triggered by"))
    def started_by_shown(self, schedule: Schedule) -> str:
        visible = getattr(schedule, "visible_schedules", Schedule.objects.all())
        return started_by_text(incoming_links(schedule, visible), self.admin_site.name)

    @admin.display(description=gettext_lazy("job"))
    def job_shown(self, schedule: Schedule) -> str:
        return shown_name(schedule.job, schedule.arguments)

    @admin.display(description=gettext_lazy("arguments"))
    def arguments_shown(self, schedule: Schedule) -> str:
        return display.json_block(
            audit.masked({"arguments": schedule.arguments}, schedule.job)["arguments"]
        )

    # --- add, change, delete ---

    def get_changelist_form(self, request: HttpRequest, **options: Any) -> Any:
        return super().get_changelist_form(request, **{"form": row_forms.ScheduleRowForm} | options)

    def changeform_view(
        self,
        request: HttpRequest,
        object_id: str | None = None,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        tasks = Schedule.objects.in_use(TASKS).filter(pk__in=batches.parse_ids(object_id or ""))
        if tasks.exists() and self.has_view_or_change_permission(request):
            # The pages of runs and audit entries link here, and Django would report a deletion.
            self.message_user(request, TASKS.refusal, messages.WARNING)
            return self._redirect(Schedule, "changelist")
        # Reject a form that was opened before the schedule became defined in code, because saving
        # it would overwrite the definition. Such a form is recognized by its "job" input, which the
        # form of a schedule defined in code does not have.
        if request.method == "POST" and object_id is not None and "job" in request.POST:
            schedule = super().get_object(request, object_id)
            if schedule is not None and schedule.is_in_code:
                return self._reject_edit(request, schedule)
        results.warn_about_options(request)
        return super().changeform_view(request, object_id, form_url, extra_context)

    def response_repeated(self, request: HttpRequest, entry: AuditEntry) -> HttpResponse:
        response = super().response_repeated(request, entry)
        added = Schedule(pk=entry.object_id) if entry.verb == "add" else None
        url = "" if "_continue" in request.POST else self.return_url(request, added=added)
        return HttpResponseRedirect(url) if url else response

    def _reject_edit(self, request: HttpRequest, schedule: Schedule) -> HttpResponse:
        """Explain that the schedule is defined in code, if the user may change schedules."""
        if not self.has_change_permission(request, schedule):
            raise PermissionDenied
        text = _("{} is defined in code ({}), so nothing was saved. Change it there, or pause it.")
        messages.error(request, format_html(text, schedule, schedule.defined_in))
        return self._redirect(schedule, "change")

    def _redirect(self, target: Schedule | type[Schedule], view: str) -> HttpResponse:
        return HttpResponseRedirect(display.admin_url(target, view, site=self.admin_site.name))

    def delete_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Redirect to the delete action, which asks for a reason."""
        page = display.admin_url(Schedule, "act", "delete", site=self.admin_site.name)
        return HttpResponseRedirect(f"{page}?{urlencode({'ids': object_id})}")

    def save_model(self, request: HttpRequest, obj: Schedule, form: Any, change: bool) -> None:
        self._warn_about_cron(request, obj, form)
        author = _author(request)
        if not change and "_paused" in request.POST:
            obj.state, obj.state_reason = Schedule.State.PAUSED, _("New. Resume it to begin.")
            obj.state_by, obj.state_at = author.name, database_now()
        jobs = [obj.job, form.before["job"]] if change else [obj.job]
        permissions.require(author.user, permissions.job_permissions(jobs))
        if not change or form.before["key"] != obj.key:
            permissions.require(author.user, permissions.key_permissions().get(obj.key, ()))
        write = saving.prepare_write(
            obj,
            form.before if change else None,
            author,
            exclude=DEFINED_FIELDS - form.fields.keys(),
            idempotency_key=save_key(request),
            skip_unchanged=not _may_reactivate(obj),
        )
        saving.save_with_audit([write])
        if warning := schedule_queries.no_run_warning(obj, is_new=not change):
            self.message_user(request, warning, messages.WARNING)
        for each in duplicates.find_duplicates([obj], self._visible_parents(request)):
            self.message_user(request, str(each), messages.WARNING)

    def _warn_about_cron(self, request: HttpRequest, obj: Schedule, form: Any) -> None:
        is_retimed = not {"kind", "interval_seconds", "timezone"}.isdisjoint(form.changed_data)
        if is_retimed and (warning := schedule_queries.interval_warning(obj)):
            self.message_user(request, warning, messages.WARNING)
        if obj.kind != Schedule.Kind.CRON:
            return
        warnings = (
            timetable_warnings.cron_warnings(form.cleaned_data["cron"])
            if "cron" in form.changed_data
            else []
        )
        if command := form.data.get(timing.CRONTAB_COMMAND):
            message = _("The command after the cron expression was not saved: %s")
            warnings.append(message % command[:200])
        for warning in warnings:
            self.message_user(request, warning, messages.WARNING)

    def save_formset(self, request: HttpRequest, form: Any, formset: Any, change: bool) -> None:
        if isinstance(formset, LinkFormSet) and not formset.saves_itself:
            # Save nothing yet, but let the formset list its changed objects for Django's change
            # message.
            formset.save(commit=False)
            self._save_links(request, form, formset, change)
            formset.load_ids()
        else:
            super().save_formset(request, form, formset, change)

    def save_related(self, request: HttpRequest, form: Any, formsets: Any, change: bool) -> None:
        form.audited_links, form.has_saved_links = edits.links_text(form.instance), False
        super().save_related(request, form, formsets, change)
        if form.has_saved_links:
            _audit_own_links(request, form)
        else:
            self._save_links(request, form, None, change)

    def _save_links(
        self, request: HttpRequest, form: Any, formset: LinkFormSet | None, change: bool
    ) -> None:
        """Save the chain links from the "Runs after" field and from the inline as one change."""
        schedule, edit = form.instance, getattr(form, "link_edit", None)
        is_renamed = change and form.before["key"] != schedule.key
        if is_renamed and (warning := renamed_parent_warning(schedule)):
            self.message_user(request, warning, messages.WARNING)
        _audit_own_links(request, form)
        wanted = link_request(schedule.key, edit, formset, is_new_key=is_renamed or not change)
        plan = links.change_links(wanted, _author(request))
        form.has_saved_links = True
        if plan.changed:
            form.audited_links = edits.links_text(schedule)
        # The form has validated the links, but the save can still be refused. If an after() in code
        # names the schedule's new key, that link is added too, and it may conflict with the entered
        # ones.
        if plan.refused:
            text = _("The links were not saved, because they conflict with others. Check them.")
            self.message_user(request, text, messages.ERROR)
            return
        for each in links.describe_changes(plan):
            if each.is_last and not plan.schedules[each.link.follower].has_timetable:
                text = _("“%s” has no parent left, and now runs only manually.")
                self.message_user(request, text % each.link.follower, messages.WARNING)

    def response_add(
        self, request: HttpRequest, obj: Schedule, post_url_continue: str | None = None
    ) -> HttpResponse:
        self._run_once(request, obj)
        response = super().response_add(request, obj, post_url_continue)
        opens_copy = "_saveasnew" in request.POST and self.save_as_continue
        if opens_copy and self.return_url(request) and "Location" in response:
            # Redirect to the copy with a new ?next=. Django would keep the old value, which leads
            # back to the original.
            response["Location"] = self.url_of_new(request, obj) or response["Location"]
        return response

    def response_change(self, request: HttpRequest, obj: Schedule) -> HttpResponse:
        self._run_once(request, obj)
        return super().response_change(request, obj)

    def _run_once(self, request: HttpRequest, schedule: Schedule) -> None:
        if "_runonce" in request.POST and permission_test(self, request, "run")(schedule):
            schedule_actions.run_saved(request, schedule, save_key(request), self.admin_site.name)

    # --- actions ---

    def get_urls(self) -> list[URLPattern]:
        view = self.admin_site.admin_view(self.act_view)
        shown = self.admin_site.admin_view(require_POST(self.preview_view))
        export = self.admin_site.admin_view(require_GET(self.export_view))
        return [
            path("act/<str:verb>/", view, name="distcron_schedule_act"),
            path("export/", export, name="distcron_schedule_export"),
            path("preview/", shown, name="distcron_schedule_preview"),
            *super().get_urls(),
        ]

    def act_view(self, request: HttpRequest, verb: str) -> HttpResponseBase:
        """Show the confirmation page of an action, and perform the action on POST."""
        return schedule_actions.confirm(self, request, verb)

    def export_view(self, request: HttpRequest) -> HttpResponse:
        """Export the schedules that were selected in the dashboard."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        selected = selection.selected_schedules(request.GET).order_by().values("pk")
        return self.export_selected(request, self.get_queryset(request).filter(pk__in=selected))

    def preview_view(self, request: HttpRequest) -> HttpResponse:
        """Render the preview fragments for the posted form. Nothing is saved.

        ``?schedule=`` identifies the schedule that is being edited.
        """
        schedule = None
        if "schedule" in request.GET:
            # An unknown id gives None. The preview is then that of a new schedule, and requires the
            # add permission.
            schedule = super().get_object(request, request.GET["schedule"])
        if not self._may_edit(request, schedule):
            raise PermissionDenied
        if preview.is_rate_limited(cast("AbstractUser", request.user).pk):
            return HttpResponse(
                preview.render_rate_limited(request), status=HTTPStatus.TOO_MANY_REQUESTS
            )
        layout = _layout_of(self.get_form(request, schedule, change=schedule is not None))
        visible = self._visible_parents(request)
        return HttpResponse(preview.render_fragments(request, schedule, layout, visible))

    def render_change_form(
        self, request: HttpRequest, context: Any, *args: Any, **options: Any
    ) -> HttpResponse:
        schedule = context.get("original")
        context["distcron_tools"] = []
        context.setdefault("show_save_and_add_another", False)
        if schedule is not None:
            context["distcron_tools"] = schedule_actions.object_tools(self, request, schedule)
            # started_by_shown() reads this, because it does not receive the request.
            schedule.visible_schedules = self.get_queryset(request)
            parents.load_parents([schedule], schedule.visible_schedules)
            if schedule.is_in_code:
                context["show_delete"] = False
        if schedule is not None and request.method == "GET":
            context["distcron_problems"] = deploy_problems.problems_of(schedule)
        form = context["adminform"]
        layout, excluded = _layout_of(form.form), form.form._meta.exclude or ()
        shown = fieldsets.displayable(form.fieldsets, excluded, form.readonly_fields, self)
        once = {*form.form.fields, *DEFINED_FIELDS, picker.RUNS_AFTER}
        shown = fieldsets.without_repeats(shown, once)
        form.fieldsets = fieldsets.fold(fieldsets.timing_before_job(shown), form.form)
        form.readonly_fields = [*form.readonly_fields, "arguments_shown"]
        context["distcron_has_advanced"] = fieldsets.has_advanced(form.fieldsets)
        context["distcron_is_open"] = fieldsets.is_advanced_open(form.fieldsets)
        if layout.inputs:
            context["distcron_hidden"] = fieldsets.hidden_kind(form.form, layout)
        if self._may_edit(request, schedule):
            context["distcron_preview"] = self._preview_context(request, schedule, layout)
            context["distcron_summary"] = fieldsets.summary(schedule)
            retry_preview.add_sentence(form.form, form.fieldsets, layout)
        context["distcron_may_run"] = permission_test(self, request, "run")(schedule)
        response = super().render_change_form(request, context, *args, **options)
        rendered = getattr(response, "context_data", None)
        if rendered is not None and self._may_override(request, schedule):
            # Hide "Save as new", because the override form lacks most fields. The Duplicate action
            # makes a full copy.
            rendered["save_as"] = False
        return response

    def _preview_context(
        self, request: HttpRequest, schedule: Schedule | None, layout: layouts.Layout
    ) -> dict[str, Any]:
        url = display.admin_url(Schedule, "preview", site=self.admin_site.name)
        if schedule is not None:
            url = f"{url}?schedule={schedule.pk}"
        if request.method == "POST":
            stored = None if schedule is None else Schedule.objects.filter(pk=schedule.pk).first()
            html: str | None = preview.render(
                request, stored, layout, self._visible_parents(request)
            )
        else:
            html = preview.render_stored(request, schedule, layout) if schedule else None
        return {"url": url, "html": html}

    def _may_edit(self, request: HttpRequest, obj: Schedule | None) -> bool:
        """Return whether the user may add ``obj`` (if None) or edit it with the full form.

        A schedule defined in code never gets the full form; see ``_may_override()``.
        """
        if obj is None:
            return self.has_add_permission(request)
        return self.has_change_permission(request, obj) and not obj.is_in_code

    def _may_override(self, request: HttpRequest, obj: Schedule | None) -> bool:
        is_in_code = obj is not None and obj.is_in_code
        return is_in_code and self.has_change_permission(request, obj)


def _audit_own_links(request: HttpRequest, form: Any) -> None:
    """Audit the links that a subclass has saved with its own inline or ``save_formset()``.

    Such a save writes no audit entry. It is detected by comparing the stored links with
    ``form.audited_links``, which has the links as of the last audit.
    """
    links = edits.links_text(form.instance)
    if links != getattr(form, "audited_links", links):
        before, after = {"links": form.audited_links}, {"links": links}
        _author(request).record("change", form.instance, before=before, after=after)
    form.audited_links = links


def _layout_of(form: object) -> layouts.Layout:
    return getattr(form, "page_layout", layouts.Layout())


def _may_reactivate(schedule: Schedule) -> bool:
    """Return whether saving could reactivate the schedule, even if no field has changed.

    This applies to an invalid schedule, and to an exhausted one that has a future scheduled time.
    """
    if schedule.state == Schedule.State.EXHAUSTED:
        return schedule.first_after(database_now()) is not None
    return schedule.state == Schedule.State.INVALID


def _author(request: HttpRequest) -> actors.Actor:
    return actors.identify(**base.authorship(request))


def _is_preview(request: HttpRequest) -> bool:
    """Return whether the Preview button or a suggested fix submitted the form."""
    return "_preview" in request.POST or values.SET_BUTTON in request.POST
