"""List and silence failures, grouped by job and error."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from django.http import HttpRequest, HttpResponse

from distcron_app.database.instants import database_now
from distcron_app.forms.failures import FailurePageFilters
from distcron_app.models import FailureKey
from distcron_app.operations import actions
from distcron_app.queries.history import failures
from distcron_app.queries.serializers import iso, serialize_failure_group, serialize_failure_key
from distcron_app.views.api.endpoint import ActionEndpoint, Endpoint
from distcron_app.views.api.forms import EndSilenceBody, SilenceBody
from distcron_app.views.api.responses import json_response


class FailureList(Endpoint):
    """One page of the groups on the dashboard's failures page."""

    permission = "view_run"

    def get(self, request: HttpRequest) -> HttpResponse:
        query = self.valid_filters(FailurePageFilters).cleaned_data
        since = database_now() - timedelta(days=query["days"])
        groups = failures.job_groups(since, before=query["before"])
        cursor = failures.next_cursor(groups)
        return json_response(
            "failures",
            groups=[serialize_failure_group(each) for each in failures.with_silences(groups)],
            next=None if cursor is None else self.url_with(before=cursor),
        )


class SilenceFailures(ActionEndpoint):
    action = actions.SILENCE_JOB

    def post(self, request: HttpRequest) -> HttpResponse:
        if self.is_replay:
            # It is not validated again, because ``until`` may have passed.
            key = _pop_key({"target": ""} | self.body)
        else:
            options = self.valid_options(SilenceBody, ())
            key = _pop_key(options)
            self.action.perform(key, **options)
        silence = failures.job_silences().get(key)
        until = iso(silence.until) if silence else None
        return json_response("silence", **serialize_failure_key(key), until=until)


class EndFailureSilence(ActionEndpoint):
    action = actions.END_JOB_SILENCE

    def post(self, request: HttpRequest) -> HttpResponse:
        options = self.valid_options(EndSilenceBody, ())
        key = _pop_key(options)
        changed = not self.is_replay and self.action.perform(key, **options)
        return json_response("end-silence", **serialize_failure_key(key), changed=changed)


def _pop_key(values: dict[str, Any]) -> FailureKey:
    return FailureKey(values.pop("job"), values.pop("target") or "", values.pop("failure"))
