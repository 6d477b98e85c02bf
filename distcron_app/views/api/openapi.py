"""The OpenAPI 3.1 document."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import Any

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.utils import translation

from distcron_app.forms.actions import (
    ActionForm,
    CancelBackfillForm,
    PauseForm,
    PauseNodeForm,
    ResumeForm,
    RunNowForm,
)
from distcron_app.forms.failures import FailurePageFilters
from distcron_app.models import Schedule
from distcron_app.queries import json_schema as shared
from distcron_app.queries.history.failures import PERIOD_DAYS
from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    INTEGER,
    OBJECT,
    STRING,
    Schema,
    array,
    enum,
    nullable,
    record,
)
from distcron_app.queries.selections import BATCH, REASON_COUNTS
from distcron_app.queries.serializers import JSON_VERSION
from distcron_app.views.api import (
    backfills,
    bulk,
    cluster,
    failures,
    idempotency,
    node_pauses,
    pauses,
    runs,
    schedules,
    schemas,
)
from distcron_app.views.api.endpoint import Endpoint, PublicEndpoint
from distcron_app.views.api.forms import (
    BackfillBody,
    EndSilenceBody,
    JobQuery,
    RunQuery,
    ScheduleQuery,
    SilenceBody,
)
from distcron_app.views.api.responses import STATUS_BY_CODE
from distcron_app.views.api.schemas import form_schema, optional, schedule_body

_DESCRIPTION = (
    "Manage schedules and runs. Responses may gain keys and error codes. "
    "Times without an offset are in the schedule's time zone, or the project's in filters."
)
_ID = INTEGER | {"format": "int64", "minimum": 1}
_PATH_PARAMETERS = {
    "key": STRING | {"examples": ["invoice-close"]},
    "name": STRING | {"examples": ["web-1"]},
    "run_id": _ID,
    "backfill_id": _ID,
}
_FAILURE = {"job": "billing.send_digest", "failure": "ConnectionError in billing.mail.send"}
_READ_ERRORS = (400, 401, 403, 404, 500, 503)
_WRITE_ERRORS = (409, 413, 422)


@dataclasses.dataclass(frozen=True, slots=True)
class _Operation:
    """One method of a path. ``request`` is the query of GET and DELETE, otherwise the body."""

    method: str
    name: str
    response: Schema
    request: Schema | None = None
    example: Mapping[str, Any] | None = None
    status: int = 200


class OpenApiDocument(PublicEndpoint):
    """Needs no token, because it contains nothing about the project."""

    def get(self, request: HttpRequest) -> HttpResponse:
        with translation.override("en"):
            return JsonResponse(_document(request.build_absolute_uri(".").removesuffix("/")))


def _document(base_url: str) -> dict[str, Any]:
    paths = {
        path: {item.method.lower(): _describe(path, view, item) for item in items}
        for (path, view), items in (
            _schedule_paths() | _action_paths() | _bulk_paths() | _read_paths()
        ).items()
    }
    return {
        "openapi": "3.1.0",
        "info": {"title": "distcron", "version": str(JSON_VERSION), "description": _DESCRIPTION},
        "servers": [{"url": base_url}],
        "security": [{"token": []}],
        "paths": _with_references(paths),
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            # Copied, or each would become a reference to itself.
            "schemas": {name: _with_references(dict(item)) for name, item in schemas.NAMED.items()},
        },
    }


_Paths = dict[tuple[str, type[Endpoint]], list[_Operation]]


def _schedule_paths() -> _Paths:
    page = record(schedules=array(shared.SCHEDULE), next=nullable(STRING))
    example = {"job": "billing.close_invoices", "cron": "0 2 * * *"}
    return {
        ("/schedules", schedules.ScheduleList): [
            _Operation("GET", "list_schedules", page, form_schema(ScheduleQuery)),
            _Operation(
                "POST",
                "create_schedule",
                schemas.SAVED,
                schedule_body("key", "job"),
                {"key": "nightly", **example},
                status=201,
            ),
        ],
        ("/schedules/{key}", schedules.ScheduleDetail): [
            _Operation("GET", "get_schedule", schemas.SCHEDULE_DETAILS),
            _Operation("PUT", "replace_schedule", schemas.UPDATED, schedule_body("job"), example),
            _Operation(
                "PATCH", "update_schedule", schemas.UPDATED, schedule_body(), {"max_attempts": 3}
            ),
            _Operation(
                "DELETE",
                "delete_schedule",
                optional(record(deleted=array(STRING)), followers=array(STRING)),
                form_schema(ActionForm, "reason"),
            ),
        ],
    }


def _action_paths() -> _Paths:
    def post(name: str, response: Schema, body: Schema, **example: str) -> list[_Operation]:
        return [_Operation("POST", name, response, body, {"reason": "Vendor outage", **example})]

    run, states = record(run=shared.RUN), record(schedules=array(shared.CHANGED_STATE))
    missed = enum(*Schedule.OnResume.values, *Schedule.CatchUp.values)
    return {
        ("/schedules/{key}/run", runs.RunSchedule): post(
            "run_schedule", run, form_schema(RunNowForm)
        ),
        ("/schedules/{key}/pause", pauses.PauseSchedule): post(
            "pause_schedule",
            states,
            optional(form_schema(PauseForm, "reason"), until=shared.DATETIME),
        ),
        ("/schedules/{key}/resume", pauses.ResumeSchedule): post(
            "resume_schedule",
            record(states["properties"], held_runs=shared.INTEGER),
            optional(form_schema(ResumeForm), missed=missed),
        ),
        ("/schedules/{key}/backfill", backfills.BackfillSchedule): post(
            "backfill_schedule",
            record(dry_run=BOOLEAN, plan=shared.BACKFILL_PLAN, backfill=nullable(shared.BACKFILL)),
            form_schema(BackfillBody),
            first_at="2025-06-01T00:00:00Z",
            last_at="2025-06-04T00:00:00Z",
        ),
        ("/runs/{run_id}/retry", runs.RetryRun): post("retry_run", run, form_schema(ActionForm)),
        ("/runs/{run_id}/cancel", runs.CancelRun): post(
            "cancel_run",
            record(run=shared.RUN, outcome=enum("cancelled", "asked", "asked_before")),
            form_schema(ActionForm, "reason"),
        ),
        ("/runs/{run_id}/force-stop", runs.ForceStop): post(
            "force_stop_run",
            record(run=shared.RUN, outcome=enum("forced")),
            form_schema(ActionForm, "reason"),
        ),
        ("/nodes/{name}/pause", node_pauses.PauseNode): post(
            "pause_node",
            shared.NODE_PAUSED,
            optional(form_schema(PauseNodeForm, "reason"), until=shared.DATETIME),
        ),
        ("/nodes/{name}/resume", node_pauses.ResumeNode): post(
            "resume_node", shared.NODE_RESUMED, form_schema(ActionForm)
        ),
        ("/failures/silence", failures.SilenceFailures): post(
            "silence_failures",
            record(shared.FAILURE_KEY, until=nullable(shared.DATETIME)),
            optional(form_schema(SilenceBody, "reason", "until"), until=shared.DATETIME),
            **_FAILURE,
            until="2090-01-01T00:00:00Z",
        ),
        ("/failures/end-silence", failures.EndFailureSilence): post(
            "end_silence",
            record(shared.FAILURE_KEY, changed=BOOLEAN),
            form_schema(EndSilenceBody),
            **_FAILURE,
        ),
        ("/backfills/{backfill_id}/cancel", backfills.CancelBackfill): post(
            "cancel_backfill",
            record(backfill=shared.BACKFILL, cancelled=COUNT, asked=COUNT),
            form_schema(CancelBackfillForm, "reason"),
        ),
    }


def _bulk_paths() -> _Paths:
    result = optional(
        record(BATCH["properties"], cursor=nullable(STRING)),
        pause_reasons=REASON_COUNTS,
        jobs=array(record(job=STRING, count=shared.COUNT)),
        period=record(since=nullable(shared.DATETIME), until=nullable(shared.DATETIME)),
    )
    missed = enum(*Schedule.OnResume.values, *Schedule.CatchUp.values)
    bodies = {
        bulk.RetryRuns: form_schema(ActionForm),
        bulk.CancelRuns: form_schema(ActionForm, "reason"),
        bulk.PauseSchedules: optional(form_schema(PauseForm, "reason"), until=shared.DATETIME),
        bulk.ResumeSchedules: optional(form_schema(ResumeForm), missed=missed),
    }
    example = {"filter": {"key_prefix": "digest-"}, "reason": "Vendor outage"}
    paths: _Paths = {}
    for view, body in bodies.items():
        filters = form_schema(view.filters)
        for name in view.filters.VIEW_FIELDS:
            filters["properties"].pop(name, None)
        request = optional(body, filter=filters, cursor=STRING)
        paths[f"/bulk/{view.verb}", view] = [
            _Operation("POST", f"bulk_{view.verb}", result, request, example)
        ]
    return paths


def _read_paths() -> _Paths:
    def get(name: str, response: Schema, query: Schema | None = None) -> list[_Operation]:
        return [_Operation("GET", name, response, query)]

    return {
        ("/runs", runs.RunList): get(
            "list_runs",
            record(runs=array(shared.RUN), truncated=BOOLEAN, next=nullable(STRING)),
            form_schema(RunQuery),
        ),
        ("/runs/{run_id}", runs.RunDetail): get("get_run", schemas.RUN_DETAILS),
        ("/runs/{run_id}/output", runs.Output): get(
            "get_run_output", record(run=shared.RUN, output=STRING), optional(record(), attempt=_ID)
        ),
        ("/backfills/{backfill_id}", backfills.BackfillDetail): get(
            "get_backfill", record(backfill=shared.BACKFILL)
        ),
        ("/failures", failures.FailureList): get(
            "list_failures",
            record(groups=array(shared.FAILURE_GROUP), next=nullable(STRING)),
            optional(form_schema(FailurePageFilters), days=INTEGER | {"enum": [*PERIOD_DAYS]}),
        ),
        ("/jobs", cluster.JobList): get(
            "list_jobs",
            record(jobs=array(shared.JOB), commands=array(shared.STRING)),
            form_schema(JobQuery),
        ),
        ("/nodes", cluster.NodeList): get("list_nodes", shared.NODE_LIST),
        ("/locks", cluster.LockList): get(
            "list_locks",
            record(backend=STRING, levels=array(shared.LOCK_LEVEL), locks=array(shared.LOCK)),
        ),
        ("/health", cluster.Health): get(
            "get_health",
            record(
                shared.DIAGNOSIS["properties"],
                checks=OBJECT | {"additionalProperties": COUNT},
                scheduler_healthy=BOOLEAN,
            ),
        ),
    }


def _describe(path: str, view: type[Endpoint], operation: _Operation) -> dict[str, Any]:
    method, request = operation.method, operation.request or record()
    parameters = [
        _parameter(name, "path", _PATH_PARAMETERS[name], required=True)
        for name in re.findall(r"{(\w+)}", path)
    ]
    errors = list(_READ_ERRORS)
    body = {}
    if method in ("GET", "DELETE"):
        parameters += [
            _parameter(name, "query", schema, required=name in request["required"])
            for name, schema in request["properties"].items()
        ]
    else:
        content = {"application/json": {"schema": request, "example": operation.example}}
        body["requestBody"] = {"required": bool(request["required"]), "content": content}
    if method != "GET":
        lengths = {"minLength": idempotency.MIN_LENGTH, "maxLength": idempotency.MAX_LENGTH}
        if view.is_atomic:
            parameters.append(_parameter("Idempotency-Key", "header", STRING | lengths))
        errors += _WRITE_ERRORS
    if method in ("PUT", "PATCH", "DELETE"):
        etag = STRING | {"description": "The schedule's ETag, or * for any version."}
        parameters.append(_parameter("If-Match", "header", etag, required=method == "PUT"))
        errors += (412, 428) if method == "PUT" else (412,)
    return {
        "operationId": operation.name,
        "summary": operation.name.replace("_", " ").capitalize(),
        "description": f"Requires the permission `{view.permission_for(method)}`.",
        "tags": [path.split("/")[1]],
        "parameters": parameters,
        **body,
        "responses": _responses(operation, errors),
    }


def _parameter(name: str, place: str, schema: Schema, *, required: bool = False) -> dict[str, Any]:
    return {"name": name, "in": place, "required": required, "schema": schema}


def _responses(operation: _Operation, errors: Iterable[int]) -> dict[int, Any]:
    def response(description: str, schema: Schema) -> dict[str, Any]:
        return {"description": description, "content": {"application/json": {"schema": schema}}}

    schema = optional(operation.response, version=INTEGER, verb=STRING)
    schema["required"] = ["version", "verb", *schema["required"]]
    responses = {operation.status: response("Success.", schema)}
    if "etag" in schema["properties"]:
        responses[operation.status]["headers"] = {"ETag": {"required": True, "schema": STRING}}
    for status in sorted(errors):
        codes = ", ".join(f"`{code}`" for code, value in STATUS_BY_CODE.items() if value == status)
        responses[status] = response(f"Error codes: {codes}.", schemas.ERROR)
    return responses


def _with_references(value: Any) -> Any:
    """Return a copy in which the named schemas are replaced by references."""
    if isinstance(value, list):
        return [_with_references(item) for item in value]
    if not isinstance(value, dict):
        return value
    for name, schema in schemas.NAMED.items():
        if value is schema:
            return {"$ref": f"#/components/schemas/{name}"}
    return {key: _with_references(item) for key, item in value.items()}
