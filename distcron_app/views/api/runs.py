"""List, read, start, cancel and retry runs."""

from typing import Any, ClassVar

from django.http import HttpRequest, HttpResponse

from distcron_app.lifecycle import audit
from distcron_app.operations import actions
from distcron_app.operations.permissions import VIEW_OUTPUT
from distcron_app.queries.documents.runs import (
    ATTEMPT,
    OUTPUT_KEYS,
    RUN,
    RUN_DETAILS,
    read_run_details,
    serialize_run_details,
)
from distcron_app.queries.json_schema import BOOLEAN, INTEGER, STRING, array, enum, nullable, record
from distcron_app.views.api.endpoint import ActionEndpoint, Endpoint
from distcron_app.views.api.forms import RunQuery
from distcron_app.views.api.responses import json_response
from distcron_app.views.api.schedules import find_schedule
from distcron_app.views.api.schemas import ID, optional
from distcron_app.views.lookups import requested_output, run_not_found, run_or_404

_HIDEABLE = {key: nullable(STRING) for key in OUTPUT_KEYS}


class RunList(Endpoint):
    """One page of runs, with the dashboard's search and filters."""

    permission = "view_run"
    operation_id = "list_runs"
    response_schema = record(
        runs=array(RUN), id_match=nullable(INTEGER), truncated=BOOLEAN, next=nullable(STRING)
    )
    form = RunQuery

    def get(self, request: HttpRequest) -> HttpResponse:
        form = self.valid_filters(RunQuery)
        is_upward = form.cleaned_data["sort"] == "oldest"
        page = form.page(form.cleaned_data["limit"])
        rows = page.rows[::-1] if is_upward else page.rows
        name, cursor = ("after", page.newer) if is_upward else ("before", page.older)
        return json_response(
            "runs",
            runs=RUN.serialize_all(rows),
            id_match=page.id_match,
            truncated=page.is_cut,
            next=None if cursor is None else self.url_with(**{name: cursor}),
        )


class RunDetail(Endpoint):
    """A run with its attempts. Tracebacks require ``view_output``."""

    permission = "view_run"
    operation_id = "get_run"
    response_schema = optional(
        RUN_DETAILS, **_HIDEABLE, attempts=array(optional(ATTEMPT, **_HIDEABLE))
    )

    def get(self, request: HttpRequest, run_id: int) -> HttpResponse:
        details = read_run_details(run_id, with_audit=self.has_perm(audit.VIEW_PERMISSION))
        if details is None:
            raise run_not_found(run_id)
        may_read = self.has_perm(VIEW_OUTPUT)
        return json_response("show", **serialize_run_details(details, with_traceback=may_read))


class Output(Endpoint):
    """A run's output so far."""

    permission = "view_output"
    operation_id = "get_run_output"
    response_schema = record(run=RUN, output=STRING)
    request_keys = {"attempt": ID}

    def get(self, request: HttpRequest, run_id: int) -> HttpResponse:
        self.require("distcron.view_run")
        run, output = requested_output(self.request, run_id)
        return json_response("output", run=RUN.serialize(run), output=output)


class RunSchedule(ActionEndpoint):
    action = actions.RUN_NOW
    operation_id = "run_schedule"
    response_schema = record(run=RUN)

    def post(self, request: HttpRequest, key: str) -> HttpResponse:
        schedule = find_schedule(key)
        return json_response(
            "run", run=RUN.serialize(self.perform(self.action, schedule, [schedule]))
        )


class CancelRun(ActionEndpoint):
    action: ClassVar[actions.Action[..., Any]] = actions.CANCEL_RUN
    operation_id = "cancel_run"
    response_schema = record(run=RUN, outcome=enum("cancelled", "asked", "asked_before"))

    def post(self, request: HttpRequest, run_id: int) -> HttpResponse:
        outcome = self.perform(self.action, run_or_404(run_id)).outcome
        return json_response("cancel", run=RUN.serialize(run_or_404(run_id)), outcome=outcome)


class ForceStop(CancelRun):
    action = actions.FORCE_STOP
    operation_id = "force_stop_run"
    response_schema = record(run=RUN, outcome=enum("forced"))


class RetryRun(ActionEndpoint):
    action = actions.RETRY_RUN
    operation_id = "retry_run"
    response_schema = record(run=RUN)

    def post(self, request: HttpRequest, run_id: int) -> HttpResponse:
        self.perform(self.action, run_or_404(run_id))
        return json_response("retry", run=RUN.serialize(run_or_404(run_id)))
