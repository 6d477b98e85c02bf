"""List, read, start, cancel and retry runs."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse

from distcron_app import operations
from distcron_app.lifecycle import audit
from distcron_app.operations import actions
from distcron_app.queries.serializers import read_run_details, serialize_run, serialize_run_details
from distcron_app.views.api.endpoint import ActionEndpoint, Endpoint
from distcron_app.views.api.forms import RunQuery
from distcron_app.views.api.responses import json_response
from distcron_app.views.api.schedules import find_schedule
from distcron_app.views.lookups import requested_output, run_not_found, run_or_404


class RunList(Endpoint):
    """One page of runs, with the dashboard's search and filters."""

    permission = "view_run"

    def get(self, request: HttpRequest) -> HttpResponse:
        form = self.valid_filters(RunQuery)
        is_upward = form.cleaned_data["sort"] == "oldest"
        page = form.page(form.cleaned_data["limit"])
        rows = page.rows[::-1] if is_upward else page.rows
        name, cursor = ("after", page.newer) if is_upward else ("before", page.older)
        return json_response(
            "runs",
            runs=[serialize_run(run) for run in rows],
            truncated=page.is_cut,
            next=None if cursor is None else self.url_with(**{name: cursor}),
        )


class RunDetail(Endpoint):
    """A run with its attempts. Tracebacks require ``view_output``."""

    permission = "view_run"

    def get(self, request: HttpRequest, run_id: int) -> HttpResponse:
        details = read_run_details(run_id, with_audit=self.has_perm(audit.VIEW_PERMISSION))
        if details is None:
            raise run_not_found(run_id)
        may_read = self.has_perm(operations.VIEW_OUTPUT)
        return json_response("show", **serialize_run_details(details, with_traceback=may_read))


class Output(Endpoint):
    """A run's output so far."""

    permission = "view_output"

    def get(self, request: HttpRequest, run_id: int) -> HttpResponse:
        self.require("distcron.view_run")
        run, output = requested_output(self.request, run_id)
        return json_response("output", run=serialize_run(run), output=output)


class RunSchedule(ActionEndpoint):
    action = actions.RUN_NOW
    ignores_query = True

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        schedule = find_schedule(key)
        return json_response(
            "run", run=serialize_run(self.perform(self.action, schedule, [schedule]))
        )


class CancelRun(ActionEndpoint):
    action = actions.CANCEL_RUN
    ignores_query = True

    def post(self, request: HttpRequest, run_id: int) -> HttpResponse:
        outcome = self.perform(self.action, run_or_404(run_id)).outcome
        return json_response("cancel", run=serialize_run(run_or_404(run_id)), outcome=outcome)


class ForceStop(ActionEndpoint):
    action = actions.FORCE_STOP

    def post(self, request: HttpRequest, run_id: int) -> HttpResponse:
        outcome = self.perform(self.action, run_or_404(run_id)).outcome
        return json_response("cancel", run=serialize_run(run_or_404(run_id)), outcome=outcome)


class RetryRun(ActionEndpoint):
    action = actions.RETRY_RUN

    def post(self, request: HttpRequest, run_id: int) -> HttpResponse:
        self.perform(self.action, run_or_404(run_id))
        return json_response("retry", run=serialize_run(run_or_404(run_id)))
