"""Start or cancel a backfill."""

from typing import Any

from django.http import HttpResponse
from django.shortcuts import redirect
from django.utils.translation import gettext as _

from distcron_app.conf.routes import page_url
from distcron_app.errors import BackfillMovedOn
from distcron_app.forms.actions import ActionForm
from distcron_app.models import Backfill
from distcron_app.operations import actions
from distcron_app.operations.backfills import MAX_BACKFILL, BackfillRequest, plan_backfill
from distcron_app.queries.scheduling.dropped_work import describe_skipping_followers
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.actions.base import ActionView, SingleScheduleActionView
from distcron_app.views.actions.results import describe_exclusions, describe_pace
from distcron_app.views.lookups import backfill_or_404
from distcron_app.views.page import add_message


class BackfillSchedule(SingleScheduleActionView):
    """Start a backfill. The first POST shows a preview; the second confirms the number of runs."""

    action = actions.BACKFILL
    template = "distcron_app/actions/backfill.html"

    def confirmation_context(self) -> dict[str, Any]:
        return super().confirmation_context() | {
            "description": self.action.description,
            "limit": group_digits(MAX_BACKFILL),
        }

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        self.action.check(self.request.user, self.target, **options)
        if options["expected"] is None:
            return self._preview(options["request"])
        try:
            backfill = actions.BACKFILL.perform(self.target, **options)
        except BackfillMovedOn as error:
            return self._preview(options["request"], status=409, problem=error.problem)
        add_message(self.request, _("Backfill %s is queued.") % backfill.pk)
        return redirect(
            backfill if self.request.user.has_perm("distcron.view_run") else self.target
        )

    def _preview(self, request: BackfillRequest, **extra: Any) -> HttpResponse:
        plan = plan_backfill(self.target, request)
        return self.render_form(
            self.renewed_form(),
            plan=plan,
            exclusions=describe_exclusions(plan),
            pace=describe_pace(request),
            warning=describe_skipping_followers([self.target.pk], plan.count),
            **extra,
        )


class CancelBackfill(ActionView[Backfill]):
    action = actions.CANCEL_BACKFILL
    section = "schedules"
    template = "distcron_app/actions/cancel_backfill.html"
    is_destructive = True

    def get_target(self) -> Backfill:
        return backfill_or_404(self.kwargs["backfill_id"])

    def confirmation_context(self) -> dict[str, Any]:
        backfill = self.target
        progress = backfill.progress()
        queued = progress.states.get("queued", 0)
        return {
            "subject": f"{backfill.schedule_name} #{backfill.pk}",
            "schedule": backfill.schedule,
            "is_possible": self.action.applies_to(backfill),
            "queued": queued,
            "started": progress.open - queued,
        }

    def back_url(self) -> str:
        if self.request.user.has_perm("distcron.view_run"):
            return self.target.get_absolute_url()
        schedule = self.target.schedule
        return schedule.get_absolute_url() if schedule else page_url("overview")
