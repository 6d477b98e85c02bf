"""The admin's confirmation page for schedule actions.

It works without JavaScript. Only a POST from this page changes anything; the buttons on the list
and on the change form lead here.
"""

import contextlib
import dataclasses
import functools
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, ClassVar

from django.contrib import messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.http import (
    HttpRequest,
    HttpResponse,
    HttpResponseRedirect,
    QueryDict,
)
from django.template.response import TemplateResponse
from django.urls import NoReverseMatch
from django.utils.translation import gettext as _

from distcron_app.admin import base, display
from distcron_app.admin.navigation import DashboardLinksMixin
from distcron_app.admin.permissions import permission_test
from distcron_app.conf.routes import in_site, page_url
from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidBackfill, JobError
from distcron_app.forms.actions import ActionForm
from distcron_app.models import AuditEntry, Backfill, Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import InvalidInput, audit_key
from distcron_app.operations.batches import Batch, parse_ids
from distcron_app.operations.selections import select_schedules
from distcron_app.views.actions.flow import BatchConfirmation, Subjects
from distcron_app.views.actions.results import (
    change_schedules,
    why_unchanged,
)
from distcron_app.views.actions.schedules import selected_batch

_MAX_LISTED_SCHEDULES = 100
# Limit the schedules per request, because each is loaded so that the ModelAdmin can check the
# user's permission for it.
_MAX_PER_REQUEST = 2000


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ActionPreview:
    """The expected effect of an action, with ``notes`` by schedule id.

    ``token`` identifies that effect. The form posts it back, and the action proceeds only if a
    freshly computed preview has the same token.
    """

    notes: Mapping[int, str]
    summary: str
    token: str
    is_empty: bool = False


class AdminAction(BatchConfirmation):
    """An action on the schedule list, and its page. ``name`` identifies it in the URL."""

    via = "admin"
    template = progress_template = "admin/distcron/schedule/confirm.html"
    http_method_names = ["get", "head", "post"]

    name: ClassVar[str]
    verb: ClassVar[str]  # The verb in the ModelAdmin's has_<verb>_permission() method.
    # The path data of a stroked 16 by 16 SVG icon. If it is empty, the label is shown.
    icon: ClassVar[str]
    # Whether the action changes the definition, and so does not apply to schedules defined in code.
    changes_definition: ClassVar[bool] = False
    # For an action with a preview, the maximum number of selected schedules. The preview of all of
    # them is computed in one request.
    preview_limit: ClassVar[int | None] = None
    # For an action with a preview, the verb in the idempotency keys of its operation.
    key_verb: ClassVar[str] = ""

    def __init__(self, model_admin: DashboardLinksMixin, ids: Sequence[int] | None) -> None:
        """``ids`` is the change list's selection; without it, it is read from the request."""
        self.model_admin, self.ids, self.site = model_admin, ids, model_admin.admin_site.name
        self.preview: ActionPreview | None = None
        # The runs, backfills or schedules that this request has created.
        self.created: list[Any] = []

    @classmethod
    def url(cls, site: str) -> str:
        return display.admin_url(Schedule, "act", cls.name, site=site)

    @classmethod
    def forbidden(
        cls, model_admin: DashboardLinksMixin, request: HttpRequest, schedules: Iterable[Schedule]
    ) -> set[int]:
        """Return the ids of the schedules for which the admin class refuses the action."""
        allows = permission_test(model_admin, request, cls.verb)
        return {
            each.pk
            for each in schedules
            if not (model_admin.has_view_or_change_permission(request, each) and allows(each))
        }

    # --- supplied by each action ---

    def description(self, schedule_ids: Sequence[int]) -> str:
        return str(self.action.description)

    def context(self, schedule_ids: Sequence[int]) -> dict[str, Any]:
        """Return further context for the page."""
        return {}

    def own_refusals(self) -> dict[int, str]:
        """Map the id of each allowed schedule that the action must skip to the reason.

        For example, a related object in the project may prevent a schedule's deletion.
        """
        return {}

    def note(self, schedule: Schedule, now: datetime) -> str:
        """Return a remark to show next to the schedule."""
        return ""

    def get_preview(self, options: dict[str, Any]) -> ActionPreview | None:
        """Return the preview to confirm in a second step, if any. May raise InvalidBackfill."""
        return None

    def change(self, options: dict[str, Any]) -> None:
        """Perform the action on as many of the batch's schedules as fit in this request."""
        change_schedules(self.action, self.target, options, self.visible)

    # --- the selection ---

    @functools.cached_property
    def visible(self) -> QuerySet[Schedule]:
        """Return the admin's queryset, which a subclass may restrict for this user."""
        return self.model_admin.get_queryset(self.request).order_by("name", "pk")

    def select(self) -> Batch:
        """Return the schedules with the ids in the URL, or those of the dashboard's list."""
        query = self.request.GET
        return Batch(ids=parse_ids(query["ids"])) if "ids" in query else selected_batch(query)

    def get_target(self) -> Batch:
        batch = super().get_target() if self.ids is None else Batch(ids=list(self.ids))
        if self.ids is not None:
            batch.is_by_filter = self.request.POST.get("select_across") == "1"
        visible = select_schedules(self.visible.filter(pk__in=inline_ids(batch.ids)))
        if not batch.done:
            batch.total = len(visible.ids)
        batch.ids, batch.latest = visible.ids, batch.latest or visible.latest
        return batch

    @functools.cached_property
    def schedules(self) -> list[Schedule]:
        """Return the remaining schedules that this request handles."""
        rows = self.visible.select_related("calendar")
        return self.target.first(rows, self.preview_limit or _MAX_PER_REQUEST)

    @functools.cached_property
    def denied(self) -> set[int]:
        return self.forbidden(self.model_admin, self.request, self.schedules)

    @functools.cached_property
    def allowed(self) -> list[Schedule]:
        return [each for each in self.schedules if each.pk not in self.denied]

    @functools.cached_property
    def refusals(self) -> dict[int, str]:
        denied = dict.fromkeys(self.denied, _("You do not have permission to do this."))
        return self.own_refusals() | denied

    def subjects(self) -> Subjects:
        return self.schedule_subjects(self.schedules[:_MAX_LISTED_SCHEDULES])

    # --- the flow ---

    def post(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        is_confirmed = self.ids is None and "confirm" in request.POST
        if not is_confirmed:
            return self.get(request)
        if request.POST.get("agreed") and self._is_already_done():
            return self.finish(_("This action was already submitted."), level=messages.INFO)
        return super().post(request)

    def _is_already_done(self) -> bool:
        """Return whether this preview was confirmed before, and has left nothing to do.

        After a double click, the first submission's changes would make it look out of date.
        """
        key = self.request.POST.get("idempotency_key")
        keys = [audit_key(self.key_verb, each.pk, key) for each in self.allowed]
        if not (key and AuditEntry.objects.filter(idempotency_key__in=keys).exists()):
            return False
        form = self.get_form(self.request.POST)
        with contextlib.suppress(InvalidBackfill):
            preview = self.get_preview(form.options(self.via)) if form.is_valid() else None
            return bool(preview and preview.is_empty)
        return False

    def refuse(self) -> HttpResponse | None:
        """Return a redirect if the selection is unfit. Raise PermissionDenied if it is denied."""
        batch, limit = self.target, self.preview_limit
        if not self.schedules and not batch.done:
            return self._to_list(messages.WARNING, _("The selected schedules no longer exist."))
        if limit and len(batch.ids) > limit:
            text = _("You selected %(count)d schedules; the maximum for this action is %(limit)d.")
            return self._to_list(messages.ERROR, text % {"count": batch.total, "limit": limit})
        if len(self.denied) == batch.total:
            raise PermissionDenied
        if batch.total == 1 and (text := self.action.refusal(self.request.user, self.schedules)):
            return self._to_list(messages.ERROR, text)
        return None

    def form_kwargs(self) -> dict[str, Any]:
        return {"schedules": self.allowed or self.schedules}

    def get_form(self, data: QueryDict | None) -> ActionForm:
        form = super().get_form(data)
        form.fields["reason"].widget.attrs["size"] = 60
        return form

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        """Perform the action, unless its preview is not confirmed."""
        if "agreed" not in self.target.notes:
            try:
                self.preview = self.get_preview(options)
            except InvalidBackfill as error:
                form.reject(error)
                return self.render_form(form)
            token = self.request.POST.get("agreed", "")
            if self.preview and (self.preview.is_empty or token != self.preview.token):
                return self.render_form(self.renewed_form(), is_outdated=bool(token))
            self.target.notes["agreed"] = token
        return super().perform(form, options)

    def perform_batch(self, options: dict[str, Any]) -> None:
        batch = self.target
        for refusal in self.refusals.values():
            batch.skip(refusal)
        checked = {each.pk for each in self.schedules}
        later = [pk for pk in batch.ids if pk not in checked]
        batch.ids = [pk for pk in batch.ids if pk in checked and pk not in self.refusals]
        self.change(options)
        batch.ids += later

    def next_values(self, form: ActionForm) -> dict[str, Any]:
        return form.cleaned_data | {"confirm": "yes"}

    def handle_error(self, form: ActionForm, error: Exception) -> HttpResponse:
        if not isinstance(error, JobError | InvalidBackfill | InvalidInput):
            raise error
        messages.error(self.request, str(error))
        return self.report()

    # --- the page ---

    def confirmation_context(self) -> dict[str, Any]:
        batch, now, listed = self.target, database_now(), self.schedules[:_MAX_LISTED_SCHEDULES]
        lines = [
            {
                "schedule": schedule,
                "url": display.admin_url(schedule, "change", site=self.site),
                "state": display.state(schedule),
                "note": self._note(schedule, reason, now),
            }
            for schedule, reason in why_unchanged(self.action, self.request.user, listed, batch)
        ]
        accepted = [pk for pk in batch.ids if pk not in self.refusals]
        is_all_in_code = self.changes_definition and set(accepted) <= {
            each.pk for each in self.schedules if each.is_in_code
        }
        description = "" if self.preview else self.description(accepted or batch.ids)
        if accepted and is_all_in_code:
            description = _(
                "Schedules that are defined in code can only be changed or removed there."
            )
        return super().confirmation_context() | {
            "lines": lines,
            "more": len(batch.ids) - len(lines),
            "preview": self.preview,
            "description": description,
            "is_possible": not is_all_in_code and bool(accepted or not self.refusals),
            **self.context(accepted),
        }

    def respond(self, template: str, context: dict[str, Any], status: int) -> HttpResponse:
        """Render the page. Like the admin's other forms, it has the status 200 despite errors."""
        common = {
            **base.page_context(self.model_admin, self.request, self.action.label),
            "action": self,
            "form_url": self.url(self.site),
            "list_url": self.list_url,
            "back_url": self.back_url(),
            "return_url": self.return_url,
        }
        return TemplateResponse(self.request, template, common | context)

    def _note(self, schedule: Schedule, unchanged: str, now: datetime) -> str:
        if self.changes_definition and schedule.is_in_code:
            return _("unchanged: defined in code, in %s") % schedule.defined_in
        if reason := self.refusals.get(schedule.pk, unchanged):
            return reason
        return self.preview.notes[schedule.pk] if self.preview else self.note(schedule, now)

    # --- destinations ---

    @property
    def list_url(self) -> str:
        return display.admin_url(Schedule, "changelist", site=self.site)

    @functools.cached_property
    def return_url(self) -> str:
        """Return the page on which the action was started, with its filters, if it is known."""
        # The change list's action form posts to the list's own URL, which has its filters.
        if ACTION_CHECKBOX_NAME in self.request.POST:
            return self.request.get_full_path()
        return self.model_admin.return_url(self.request)

    def back_url(self) -> str:
        if self.return_url:
            return self.return_url
        if self.target.total == len(self.schedules) == 1 and self.name != "delete":
            return display.admin_url(self.schedules[0], "change", site=self.site)
        return self.list_url

    def done_url(self) -> str:
        if self.target.total != 1 or not self.created:
            return self.back_url()
        # If the user cannot open the duplicated schedule, go to the list. On the original's form,
        # they could believe that they were editing the copy.
        fallback = self.list_url if self.action is actions.DUPLICATE else self.back_url()
        return self._url_of_new(self.created[0]) or fallback

    def _url_of_new(self, created: Any) -> str:
        """Return the URL of a new schedule, run or backfill, or "" if the user cannot open it."""
        site, model = self.model_admin.admin_site, type(created)
        if model is Backfill and self.request.user.has_perm("distcron.view_run"):
            with contextlib.suppress(NoReverseMatch), in_site(self.site):
                return page_url("backfill", created.pk)
        owner = site.get_model_admin(model) if site.is_registered(model) else None
        if isinstance(owner, DashboardLinksMixin):
            return owner.url_of_new(self.request, created)
        return ""

    def _to_list(self, level: int, text: str) -> HttpResponse:
        messages.add_message(self.request, level, text)
        return HttpResponseRedirect(self.list_url)
