"""Add start jitter to the schedules that are due in the same minute."""

import functools
from typing import Any

from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.forms.actions import ActionForm
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.batches import WILL_BE_SKIPPED, Batch
from distcron_app.operations.edits import spreadable
from distcron_app.queries.scheduling.forecast import Peak, build_forecast
from distcron_app.timetable.text.phrases import group_digits
from distcron_app.views.actions.base import ActionView
from distcron_app.views.actions.flow import Subjects

_MAX_NAMES = 200


class AddJitter(ActionView[Peak]):
    """Add start jitter to the schedules due in the minute that the URL gives as a Unix time."""

    action = actions.ADD_JITTER
    section = "forecast"
    template = "distcron_app/actions/add_jitter.html"

    def get_target(self) -> Peak:
        peak = build_forecast(self.membership.now).peak_at(self.kwargs["second"])
        if peak is None:
            raise Http404(_("This minute is not within the next 24 hours."))
        return peak

    def missing_permission(self) -> str | None:
        return self.action.missing_permission(self.request.user, Batch(ids=[]))

    def subjects(self) -> Subjects:
        return {f"schedule {schedule.pk}": "without jitter" for schedule in self._selection[0]}

    def confirmation_context(self) -> dict[str, Any]:
        schedules, skipped = self._selection
        names = [(schedule.pk, schedule.name) for schedule in schedules[:_MAX_NAMES]]
        return {
            "peak": self.target,
            "names": names,
            "total": len(schedules),
            "skipped": skipped.describe_skipped(WILL_BE_SKIPPED),
            "is_possible": bool(names),
        }

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        schedules, skipped = self._selection
        count = self.action.perform(schedules, **options)
        text = ngettext(
            "Added start jitter to %s schedule.", "Added start jitter to %s schedules.", count
        )
        return self.finish(" ".join([text % group_digits(count), *skipped.describe_skipped()]))

    @functools.cached_property
    def _selection(self) -> tuple[list[Schedule], Batch]:
        """Return the schedules due in this minute to which the user may add start jitter.

        Schedules that already have jitter, or are defined in code, are left out. The second value
        is a ``Batch`` that counts those skipped for lack of permission.
        """
        batch, rows = Batch(ids=[]), spreadable(self.target.schedules)
        allowed = self.action.permitted(self.request.user, rows.only("name", "job"), batch)
        return allowed, batch
