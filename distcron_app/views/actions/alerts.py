"""Send a test alert."""

import dataclasses
from collections.abc import Sequence
from typing import Any

from django.contrib import messages
from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.conf.recipients import resolve_recipients
from distcron_app.forms.actions import ActionForm
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.alerts import configured_recipients
from distcron_app.operations.batches import parse_ids
from distcron_app.views.actions.base import ActionView
from distcron_app.views.lookups import schedule_or_404


class SendTestAlert(ActionView[Schedule | None]):
    """Send a test alert to a recipient of ``?schedule=<id>``, or to one from the settings."""

    action = actions.SEND_TEST_ALERT
    section = "notifications"
    template = "distcron_app/actions/test_alert.html"

    def get_target(self) -> Schedule | None:
        value = self.request.GET.get("schedule")
        if not value:
            return None
        if not (ids := parse_ids(value)):
            raise Http404(_("Enter a schedule id."))
        return schedule_or_404(ids[0])

    def form_kwargs(self) -> dict[str, Any]:
        return {"recipients": self._recipients()}

    def confirmation_context(self) -> dict[str, Any]:
        return {
            "subject": self.target and self.target.name,
            "is_possible": bool(self._recipients()),
        }

    def back_url(self) -> str:
        return self.target.get_absolute_url() if self.target else super().back_url()

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        deliveries = actions.SEND_TEST_ALERT.perform(**options)
        if not deliveries:
            return self.finish(_("This test alert was already submitted."), level=messages.INFO)
        (delivery,) = deliveries
        if delivery.warning:
            return self.finish(delivery.warning, level=messages.WARNING)
        if delivery.sent:
            return self.finish(_("A test alert was sent to %s.") % delivery.recipient)
        text = _("Could not send the test alert to %(recipient)s: %(error)s")
        return self.finish(text % dataclasses.asdict(delivery), level=messages.ERROR)

    def _recipients(self) -> Sequence[str]:
        if self.target is None:
            return configured_recipients()
        return resolve_recipients(self.target.notify, get_config())
