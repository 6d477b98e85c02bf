"""The admin's confirmation page for schedule actions.

It works without JavaScript. Only a POST from this page changes anything; the buttons on the list
and on the change form lead here.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from django.contrib import messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.http import (
    Http404,
    HttpRequest,
    HttpResponse,
    HttpResponseBase,
    HttpResponseNotAllowed,
    HttpResponseRedirect,
)
from django.template.response import TemplateResponse
from django.urls import NoReverseMatch
from django.utils.translation import gettext as _

from distcron_app.admin import base, display
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.admin.schedule_actions import (
    ADMIN_ACTIONS,
    ActionPreview,
    AdminAction,
    Submission,
)
from distcron_app.conf.routes import in_site, page_url
from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidBackfill, JobError
from distcron_app.forms.actions import ActionForm, action_form
from distcron_app.models import Backfill, Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import InvalidInput
from distcron_app.operations.batches import Batch, parse_ids
from distcron_app.operations.selections import select_schedules
from distcron_app.views.actions.results import (
    pause_end_response,
    show_results,
    summarize,
    warn_about_options,
    why_unchanged,
)
from distcron_app.views.actions.schedules import selected_batch

if TYPE_CHECKING:
    from distcron_app.admin.schedule_list import ScheduleListAdmin

_MAX_LISTED_SCHEDULES = 100
# Limit the schedules per request, because each is loaded so that the ModelAdmin can check the
# user's permission for it.
_MAX_PER_REQUEST = 2000
# The actions that have a button on the change form.
_OBJECT_TOOLS = ("run", "pause", "resume", "backfill", "duplicate")


def offered_actions(
    model_admin: ScheduleListAdmin,
    request: HttpRequest,
    schedules: Sequence[Schedule],
    names: Iterable[str] = tuple(ADMIN_ACTIONS),
) -> dict[int, list[AdminAction]]:
    """Map each schedule's id to the actions that apply to it and that the user may perform."""
    offered: dict[int, list[AdminAction]] = {each.pk: [] for each in schedules}
    for item in (ADMIN_ACTIONS[name] for name in names):
        forbidden = item.forbidden(model_admin, request, schedules)
        refusals = item.action.refusals(request.user, schedules)
        for schedule, refusal in zip(schedules, refusals, strict=True):
            if item.action.applies_to(schedule) and not refusal and schedule.pk not in forbidden:
                offered[schedule.pk].append(item)
    return offered


def object_tools(
    model_admin: ScheduleListAdmin, request: HttpRequest, schedule: Schedule
) -> list[dict[str, str]]:
    """Return the URL and label of each action button on the schedule's change form."""
    site = model_admin.admin_site.name
    return [
        {"url": f"{_url(action, site)}?ids={schedule.pk}", "label": str(action.label)}
        for action in offered_actions(model_admin, request, [schedule], _OBJECT_TOOLS)[schedule.pk]
    ]


def run_saved(
    request: HttpRequest, schedule: Schedule, idempotency_key: str | None, site: str
) -> None:
    """Queue a manual run of a schedule that was just saved, and show the result."""
    options = {
        "actor": request.user.get_username(),
        "user": request.user,
        "via": "admin",
        "idempotency_key": idempotency_key,
    }
    batch = Batch(ids=[schedule.pk])
    ADMIN_ACTIONS["run"].perform(Submission(batch=batch, options=options, site=site))
    show_results(request, actions.RUN_NOW, batch)


def confirm(
    model_admin: ScheduleListAdmin,
    request: HttpRequest,
    name: str,
    ids: Sequence[int] | None = None,
) -> HttpResponseBase:
    """Show the confirmation page of the action ``name``, or handle its POST.

    ``ids`` is the change list's selection; without it, the selection is read from the request.
    Raise Http404 for an unknown action and PermissionDenied for a forbidden one.
    """
    admin_action = ADMIN_ACTIONS.get(name)
    if admin_action is None:
        raise Http404
    if not model_admin.has_view_or_change_permission(request):
        raise PermissionDenied
    admin_action.action.check(request.user)
    if request.method not in ("GET", "HEAD", "POST"):
        return HttpResponseNotAllowed(["GET", "POST"])
    limit, site = admin_action.preview_limit, model_admin.admin_site.name
    permitted = model_admin.get_queryset(request).order_by("name", "pk")
    batch = _requested_batch(request, permitted, ids)
    schedules = batch.first(permitted.select_related("calendar"), limit or _MAX_PER_REQUEST)
    if not schedules and not batch.done:
        messages.warning(request, _("The selected schedules no longer exist."))
        return HttpResponseRedirect(_list_url(site))
    if limit and len(batch.ids) > limit:
        message = _("You selected %(count)d schedules; the maximum for this action is %(limit)d.")
        messages.error(request, message % {"count": batch.total, "limit": limit})
        return HttpResponseRedirect(_list_url(site))
    forbidden = admin_action.forbidden(model_admin, request, schedules)
    if len(forbidden) == batch.total:
        raise PermissionDenied
    if batch.total == 1 and (refusal := admin_action.action.refusal(request.user, schedules)):
        messages.error(request, refusal)
        return HttpResponseRedirect(_list_url(site))
    if admin_action.action is actions.PAUSE and "pause_end" in request.GET:
        return pause_end_response(request, schedules)
    page = _ConfirmationPage(model_admin, request, admin_action, batch, schedules, forbidden)
    return page.submit() if ids is None and "confirm" in request.POST else page.show()


@dataclasses.dataclass
class _ConfirmationPage:
    model_admin: ScheduleListAdmin
    request: HttpRequest
    admin_action: AdminAction
    batch: Batch
    # The remaining schedules that this request handles, and the ids of those for which the
    # ModelAdmin denies permission.
    schedules: Sequence[Schedule]
    forbidden: set[int]

    @property
    def site(self) -> str:
        return self.model_admin.admin_site.name

    @functools.cached_property
    def return_url(self) -> str:
        """Return the page on which the action was started, with its filters, if it is known."""
        # The change list's action form posts to the list's own URL, which has its filters.
        if ACTION_CHECKBOX_NAME in self.request.POST:
            return self.request.get_full_path()
        return self.model_admin.return_url(self.request)

    @functools.cached_property
    def allowed(self) -> list[Schedule]:
        return [each for each in self.schedules if each.pk not in self.forbidden]

    @functools.cached_property
    def refusals(self) -> dict[int, str]:
        found = self.admin_action.refusals(self.request, self.model_admin.admin_site, self.allowed)
        return found | dict.fromkeys(self.forbidden, _("You do not have permission to do this."))

    def show(self) -> HttpResponse:
        # A row's button in the change list posts an idempotency key. Put that key in the form
        # instead of a new one, so that going back to the list and submitting again does not repeat
        # the action.
        key = self.request.POST.get("idempotency_key")
        return self._render_form(self._form(initial={"idempotency_key": key} if key else {}))

    def submit(self) -> HttpResponse:
        """Perform the action, unless the form has errors or its preview is not confirmed."""
        warn_about_options(self.request)
        form = self._form(data=self.request.POST)
        if "change" in self.request.POST or not form.is_valid():
            return self._render_form(form)
        batch, action, options = self.batch, self.admin_action.action, form.options("admin")
        if "agreed" not in batch.notes:
            try:
                preview = self.admin_action.preview(self.allowed, options)
            except InvalidBackfill as error:
                form.reject(error)
                return self._render_form(form)
            token = self.request.POST.get("agreed", "")
            if preview is not None and (preview.is_empty or token != preview.token):
                return self._render_form(form, preview, is_outdated=bool(token))
            batch.notes["agreed"] = token
        for refusal in self.refusals.values():
            batch.skip(refusal)
        checked = {each.pk for each in self.schedules}
        later = [pk for pk in batch.ids if pk not in checked]
        batch.ids = [pk for pk in batch.ids if pk in checked and pk not in self.refusals]
        submission = Submission(
            batch=batch,
            options=options,
            site=self.site,
            preview_token=batch.notes["agreed"],
            visible=self.model_admin.get_queryset(self.request),
        )
        try:
            self.admin_action.perform(submission)
        except (JobError, InvalidBackfill, InvalidInput) as error:
            messages.error(self.request, str(error))
        else:
            batch.ids += later
            if batch.ids:
                next_form = batch.next_form(form.cleaned_data | {"confirm": "yes"})
                return self._render({"next_form": next_form, "results": summarize(action, batch)})
        show_results(self.request, action, batch)
        if batch.total == 1 and submission.created:
            # If the user cannot open the duplicated schedule, go to the list. On the original's
            # form, they could believe that they were editing the copy.
            fallback = _list_url(self.site) if action is actions.DUPLICATE else self._back_url()
            return HttpResponseRedirect(self._url_of_new(submission.created[0]) or fallback)
        return HttpResponseRedirect(self._back_url())

    def _form(self, **kwargs: Any) -> ActionForm:
        form = action_form(
            self.admin_action.action,
            schedules=self.allowed or self.schedules,
            user=self.request.user,
            **kwargs,
        )
        form.fields["reason"].widget.attrs["size"] = 60
        return form

    def _render_form(
        self, form: ActionForm, preview: ActionPreview | None = None, *, is_outdated: bool = False
    ) -> HttpResponse:
        now, listed = database_now(), self.schedules[:_MAX_LISTED_SCHEDULES]
        unchanged = why_unchanged(self.admin_action.action, self.request.user, listed, self.batch)
        lines = [
            {
                "schedule": schedule,
                "url": display.admin_url(schedule, "change", site=self.site),
                "state": display.state(schedule),
                "note": self._note(schedule, reason, preview, now),
            }
            for schedule, reason in unchanged
        ]
        accepted = [pk for pk in self.batch.ids if pk not in self.refusals]
        is_all_in_code = self.admin_action.changes_definition and set(accepted) <= {
            each.pk for each in self.schedules if each.is_in_code
        }
        description = "" if preview else self.admin_action.description(accepted or self.batch.ids)
        if accepted and is_all_in_code:
            description = _(
                "Schedules that are defined in code can only be changed or removed there."
            )
        context = {
            "lines": lines,
            "more": len(self.batch.ids) - len(lines),
            "form": form,
            "preview": preview,
            "is_outdated": is_outdated,
            "description": description,
            "is_refused": is_all_in_code or (bool(self.refusals) and not accepted),
        }
        if self.admin_action.action is actions.PAUSE and len(self.batch.ids) == 1:
            url = _url(self.admin_action, self.site)
            context["pause_end_url"] = f"{url}?ids={self.batch.ids[0]}&pause_end"
        visible = self.model_admin.get_queryset(self.request)
        return self._render(context | self.admin_action.context(accepted, visible))

    def _render(self, context: dict[str, Any]) -> HttpResponse:
        common = {
            **self.model_admin.admin_site.each_context(self.request),
            "opts": self.model_admin.opts,
            "title": self.admin_action.label,
            "action": self.admin_action,
            "batch": self.batch,
            "form_url": _url(self.admin_action, self.site),
            "list_url": _list_url(self.site),
            "back_url": self._back_url(),
            "return_url": self.return_url,
            "crumbs_tag": base.BREADCRUMBS_TAG,
        }
        self.request.current_app = self.site
        template = "admin/distcron/schedule/confirm.html"
        return TemplateResponse(self.request, template, common | context)

    def _note(
        self, schedule: Schedule, unchanged: str, preview: ActionPreview | None, now: datetime
    ) -> str:
        if self.admin_action.changes_definition and schedule.is_in_code:
            return _("unchanged: defined in code, in %s") % schedule.defined_in
        if schedule.pk in self.refusals:
            return self.refusals[schedule.pk]
        if unchanged:
            return unchanged
        return preview.notes[schedule.pk] if preview else self.admin_action.note(schedule, now)

    def _url_of_new(self, created: Any) -> str:
        """Return the URL of a new schedule, run or backfill, or "" if the user cannot open it."""
        site, model = self.model_admin.admin_site, type(created)
        if model is Backfill and self.request.user.has_perm("distcron.view_run"):
            with contextlib.suppress(NoReverseMatch), in_site(self.site):
                return page_url("backfill", created.pk)
        owner = site.get_model_admin(model) if site.is_registered(model) else None
        return (
            owner.url_of_new(self.request, created)
            if isinstance(owner, DashboardLinksMixin)
            else ""
        )

    def _back_url(self) -> str:
        if self.return_url:
            return self.return_url
        if self.batch.total == len(self.schedules) == 1 and self.admin_action.name != "delete":
            return display.admin_url(self.schedules[0], "change", site=self.site)
        return _list_url(self.site)


def _requested_batch(
    request: HttpRequest, permitted: QuerySet[Schedule], ids: Sequence[int] | None
) -> Batch:
    """Return the selected schedules as a batch.

    They come from ``ids``, from the ids in the request, or from the query of the dashboard's list.
    """
    if ids is None and request.method == "POST":
        batch = Batch.from_form(request.POST)
    elif ids is None and "ids" not in request.GET:
        batch = selected_batch(request.GET)
    else:
        batch = Batch(ids=parse_ids(request.GET["ids"]) if ids is None else list(ids))
        batch.is_by_filter = request.POST.get("select_across") == "1"
    # Keep only the schedules in the admin's queryset, which a subclass may restrict for this user.
    visible = select_schedules(permitted.filter(pk__in=inline_ids(batch.ids)))
    if not batch.done:
        batch.total = len(visible.ids)
    batch.ids, batch.latest = visible.ids, batch.latest or visible.latest
    return batch


def _url(action: AdminAction, site: str) -> str:
    return display.admin_url(Schedule, "act", action.name, site=site)


def _list_url(site: str) -> str:
    return display.admin_url(Schedule, "changelist", site=site)
