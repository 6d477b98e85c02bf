"""List and silence failures, grouped by job and error."""

from datetime import timedelta
from typing import Any

from django.http import HttpRequest, HttpResponse

from distcron_app.database.instants import database_now
from distcron_app.forms.failures import FailurePageFilters
from distcron_app.models import FailureKey
from distcron_app.operations import actions
from distcron_app.queries.documents.failures import (
    FAILURE_GROUP,
    FAILURE_KEY,
    serialize_failure_group,
)
from distcron_app.queries.history import failures
from distcron_app.queries.json_schema import (
    BOOLEAN,
    DATETIME,
    INTEGER,
    STRING,
    Schema,
    array,
    iso,
    nullable,
    record,
)
from distcron_app.views.api.endpoint import ActionEndpoint, Endpoint
from distcron_app.views.api.forms import EndSilenceBody, SilenceBody
from distcron_app.views.api.responses import json_response
from distcron_app.views.api.schemas import REASON_EXAMPLE, form_schema, optional

_EXAMPLE = {
    **REASON_EXAMPLE,
    "job": "billing.send_digest",
    "failure": "ConnectionError in billing.mail.send",
}


class FailureList(Endpoint):
    """List one page of failures, grouped by job and error as on the dashboard."""

    permission = "view_run"
    operation_id = "list_failures"
    response_schema = record(groups=array(FAILURE_GROUP), next=nullable(STRING))
    form = FailurePageFilters
    request_keys = {"days": INTEGER | {"enum": [*failures.PERIOD_DAYS]}}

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
    operation_id = "silence_failures"
    response_schema = record(FAILURE_KEY["properties"], until=nullable(DATETIME))
    example = {**_EXAMPLE, "until": "2090-01-01T00:00:00Z"}

    @classmethod
    def body_schema(cls) -> Schema:
        return optional(form_schema(SilenceBody, "reason", "until"), until=DATETIME)

    def post(self, request: HttpRequest) -> HttpResponse:
        if self.is_replay:
            # Do not validate a repeated request (same Idempotency-Key) again, because its ``until``
            # may have passed by now.
            key = _pop_key({"target": ""} | self.body)
        else:
            options = self.valid_options(SilenceBody, ())
            key = _pop_key(options)
            self.action.perform(key, **options)
        silence = failures.job_silences().get(key)
        until = iso(silence.until) if silence else None
        return json_response("silence", **FAILURE_KEY.serialize(key), until=until)


class EndFailureSilence(ActionEndpoint):
    action = actions.END_JOB_SILENCE
    operation_id = "end_silence"
    response_schema = record(FAILURE_KEY["properties"], changed=BOOLEAN)
    form = EndSilenceBody
    example = _EXAMPLE

    def post(self, request: HttpRequest) -> HttpResponse:
        options = self.valid_options(EndSilenceBody, ())
        key = _pop_key(options)
        changed = not self.is_replay and self.action.perform(key, **options)
        return json_response("end-silence", **FAILURE_KEY.serialize(key), changed=changed)


def _pop_key(values: dict[str, Any]) -> FailureKey:
    return FailureKey(values.pop("job"), values.pop("target") or "", values.pop("failure"))
