"""The base view of actions on a selection, which may take several requests."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect

from distcron_app.forms.actions import ActionForm
from distcron_app.operations.batches import Batch
from distcron_app.views.actions.base import ActionView
from distcron_app.views.actions.results import Message, summarize
from distcron_app.views.page import add_message


class BatchView(ActionView[Batch]):
    """An action on a selection of runs or schedules, which may take several requests.

    GET counts the selection. Each POST works on it for a few seconds and shows the progress. The
    form posts ids instead of filters, so only the objects that were counted change.
    """

    def select(self) -> Batch:
        """Return the objects that the URL describes."""
        raise NotImplementedError

    def perform_batch(self, options: dict[str, Any]) -> None:
        """Perform the action on as many of the remaining objects as this request allows."""
        raise NotImplementedError

    def filter_errors(self) -> list[tuple[str, str]]:
        """Return the name and problem of each invalid parameter in the URL."""
        return []

    def next_values(self, form: ActionForm) -> dict[str, Any]:
        """Return the form values to post again in the request that continues the batch."""
        return form.cleaned_data

    def summary(self) -> list[Message]:
        """Return the messages that report the results so far."""
        return summarize(self.action, self.target)

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        response = super().get(request, **kwargs)
        if response.status_code == 200 and any(name for name, _text in self.filter_errors()):
            response.status_code = 400
        return response

    def post(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        return super().post(request, **kwargs) if self.target.ids else self.get(request, **kwargs)

    def get_target(self) -> Batch:
        is_post = self.request.method == "POST"
        return Batch.from_form(self.request.POST) if is_post else self.select()

    def confirmation_context(self) -> dict[str, Any]:
        return {"batch": self.target, "filter_errors": self.filter_errors()}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        batch = self.target
        self.perform_batch(options)
        if not batch.ids:
            for level, text in self.summary():
                add_message(self.request, text, level=level)
            return redirect(self.back_url())
        context = {
            "heading": self.heading(),
            "back": self.back_url(),
            "batch": batch,
            "results": self.summary(),
            "next_form": batch.next_form(self.next_values(form)),
            "of_runs": self.section != "schedules",
        }
        return self.render_page("distcron_app/actions/next_batch.html", context)
