"""Revert one change to a schedule."""

import copy
import functools
from typing import Any

from django.contrib import messages
from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.errors import CannotRevert
from distcron_app.forms.actions import ActionForm
from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry
from distcron_app.models.zones import zone_or_default
from distcron_app.operations import actions
from distcron_app.operations.reverts import plan_revert
from distcron_app.queries.scheduling.changes import describe_changes
from distcron_app.queries.scheduling.duplicates import find_duplicates
from distcron_app.queries.scheduling.schedules import no_run_warning
from distcron_app.views.actions.base import SingleScheduleActionView
from distcron_app.views.actions.flow import Subjects
from distcron_app.views.page import add_message


class RevertChange(SingleScheduleActionView):
    action = actions.REVERT
    template = "distcron_app/actions/revert.html"

    @functools.cached_property
    def entry(self) -> AuditEntry:
        entry = AuditEntry.objects.filter(
            pk=self.kwargs["entry_id"], object_type="schedule", object_id=str(self.target.pk)
        ).first()
        if entry is None:
            raise Http404(_("The schedule has no such change."))
        return entry

    def missing_permission(self) -> str | None:
        user = self.request.user
        # Check the general permissions before loading the audit entry. A missing entry gives a 404,
        # which would tell an unauthorized user which entries exist.
        missing = self.action.missing_permission(user, [])
        return missing or self.action.missing_permission(user, self.target, entry=self.entry)

    @functools.cached_property
    def preview(self) -> dict[str, Any]:
        """Return the differences that a revert would make, or the reason why it is impossible."""
        try:
            current, reverted = plan_revert(copy.copy(self.target), self.entry)
        except CannotRevert as error:
            return {"problem": str(error), "is_possible": False}
        changes = describe_changes(current, reverted, audit.snapshot(self.target))
        rows = changes.differences(zone_or_default(self.target.timezone))
        return {"rows": rows, "is_possible": bool(rows)}

    def subjects(self) -> Subjects:
        return super().subjects() if self.preview["is_possible"] else {}

    def confirmation_context(self) -> dict[str, Any]:
        return super().confirmation_context() | {"entry": self.entry} | self.preview

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        saved = actions.REVERT.perform(self.target, self.entry, **options)
        if warning := no_run_warning(saved):
            add_message(self.request, warning, level=messages.WARNING)
        if self.request.user.has_perm("distcron.view_schedule"):
            for each in find_duplicates([saved]):
                add_message(self.request, str(each), level=messages.WARNING)
        return self.finish(_("The change was reverted."))
