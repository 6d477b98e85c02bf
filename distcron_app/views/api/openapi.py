"""The OpenAPI 3.1 document, assembled from the routes and each view's ``describe()``."""

import re
from collections.abc import Iterable, Iterator
from typing import Any

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import get_resolver
from django.utils import translation

from distcron_app.operations.backfill_document import BACKFILL_PLAN
from distcron_app.queries.documents.audit import AUDIT_ENTRY
from distcron_app.queries.documents.backfills import BACKFILL
from distcron_app.queries.documents.failures import FAILURE_GROUP
from distcron_app.queries.documents.jobs import JOB
from distcron_app.queries.documents.locks import LOCK
from distcron_app.queries.documents.nodes import NODE
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.documents.schedules import OCCURRENCE, SCHEDULE
from distcron_app.queries.json_schema import INTEGER, JSON_VERSION, STRING, Schema, record
from distcron_app.runtime import lazy
from distcron_app.views.api import idempotency
from distcron_app.views.api.endpoint import Endpoint, PublicEndpoint
from distcron_app.views.api.responses import STATUS_BY_CODE
from distcron_app.views.api.schemas import ERROR, ID, PROBLEM, Operation, optional

_DESCRIPTION = (
    "Manage schedules and runs. Responses may gain keys and error codes. "
    "An unknown query parameter is refused with status 400. "
    "Times without an offset are in the schedule's time zone, or the project's in filters."
)
_PATH_PARAMETERS = {
    "key": STRING | {"examples": ["invoice-close"]},
    "name": STRING | {"examples": ["web-1"]},
    "run_id": ID,
    "backfill_id": ID,
}
# These schemas become named components, so client generators create one class for each.
_NAMED: dict[str, Schema] = {
    "AuditEntry": AUDIT_ENTRY,
    "Backfill": BACKFILL,
    "BackfillPlan": BACKFILL_PLAN,
    "Error": ERROR,
    "FailureGroup": FAILURE_GROUP,
    "Job": JOB,
    "Lock": LOCK,
    "Node": NODE,
    "Occurrence": OCCURRENCE,
    "Problem": PROBLEM,
    "Run": RUN,
    "Schedule": SCHEDULE,
}
_READ_ERRORS = (400, 401, 403, 404, 500, 503)
_WRITE_ERRORS = (409, 413, 422)


class OpenApiDocument(PublicEndpoint):
    """The OpenAPI document. It needs no token, because it contains nothing about the project."""

    def get(self, request: HttpRequest) -> HttpResponse:
        self.refuse_unknown_query()
        with translation.override("en"):
            return JsonResponse(_document(request.build_absolute_uri(".").removesuffix("/")))


def _document(base_url: str) -> dict[str, Any]:
    paths = {
        path: {item.method.lower(): _describe(path, view, item) for item in view.describe()}
        for path, view in _endpoints()
    }
    return {
        "openapi": "3.1.0",
        "info": {"title": "distcron", "version": str(JSON_VERSION), "description": _DESCRIPTION},
        "servers": [{"url": base_url}],
        "security": [{"token": []}],
        "paths": _with_references(paths),
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            # _with_references() recognizes a named schema by its identity. Pass it a copy, or each
            # definition would be replaced by a reference to itself.
            "schemas": {name: _with_references(dict(item)) for name, item in _NAMED.items()},
        },
    }


def _endpoints() -> Iterator[tuple[str, type[Endpoint]]]:
    """Yield the OpenAPI path and the view of each route that requires a token."""
    for route in get_resolver("distcron_app.urls").url_patterns:
        pattern = str(route.pattern)
        if pattern.startswith("api/"):
            view = lazy.resolve(route.callback).view_class
            if issubclass(view, Endpoint):
                yield re.sub(r"<\w+:(\w+)>", r"{\1}", pattern.removeprefix("api")), view


def _describe(path: str, view: type[Endpoint], operation: Operation) -> dict[str, Any]:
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


def _responses(operation: Operation, errors: Iterable[int]) -> dict[int, Any]:
    def response(description: str, schema: Schema) -> dict[str, Any]:
        return {"description": description, "content": {"application/json": {"schema": schema}}}

    schema = optional(operation.response, version=INTEGER, verb=STRING)
    schema["required"] = ["version", "verb", *schema["required"]]
    responses = {operation.status: response("Success.", schema)}
    if "etag" in schema["properties"]:
        responses[operation.status]["headers"] = {"ETag": {"required": True, "schema": STRING}}
    for status in sorted(errors):
        codes = ", ".join(f"`{code}`" for code, value in STATUS_BY_CODE.items() if value == status)
        responses[status] = response(f"Error codes: {codes}.", ERROR)
    return responses


def _with_references(value: Any) -> Any:
    """Return a copy in which the named schemas are replaced by references."""
    if isinstance(value, list):
        return [_with_references(item) for item in value]
    if not isinstance(value, dict):
        return value
    for name, schema in _NAMED.items():
        if value is schema:
            return {"$ref": f"#/components/schemas/{name}"}
    return {key: _with_references(item) for key, item in value.items()}
