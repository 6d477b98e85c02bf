"""JSON responses, and the error response for each exception."""

import dataclasses
import json
import logging
from collections.abc import Sequence
from typing import Any

from django.core.exceptions import SuspiciousOperation
from django.core.serializers.json import DjangoJSONEncoder
from django.core.signals import got_request_exception
from django.db import Error
from django.http import Http404, HttpRequest, HttpResponse, UnreadablePostError
from django.utils.log import log_response
from django.utils.translation import gettext as _

from distcron_app.database.error_kinds import (
    is_contention,
    is_missing_migration,
    is_outage,
    lock_advice,
)
from distcron_app.database.pending_migration import migration_advice
from distcron_app.errors import (
    ConfigurationError,
    DistcronError,
    InvalidArguments,
    ScheduleBusy,
    StaleVersion,
    UnknownJob,
)
from distcron_app.jobs.secrets.masking import mask, masked_data
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import InvalidInput
from distcron_app.queries.json_schema import json_document
from distcron_app.text.formatting import field_error

# Clients depend on these codes. Add new ones, but do not rename them.
STATUS_BY_CODE = {
    "bad_request": 400,
    "invalid_json": 400,
    "invalid_input": 400,
    "invalid_idempotency_key": 400,
    "missing_token": 401,
    "invalid_token": 401,
    "permission_denied": 403,
    "not_found": 404,
    "unknown_endpoint": 404,
    "method_not_allowed": 405,
    "already_exists": 409,
    "defined_in_code": 409,
    "protected": 409,
    "schedule_busy": 409,
    "unknown_job": 409,
    "invalid_arguments": 409,
    "conflict": 409,
    "stale_version": 412,
    "body_too_large": 413,
    "idempotency_key_reused": 422,
    "precondition_required": 428,
    "database_error": 500,
    "internal_error": 500,
    "database_unavailable": 503,
    "database_busy": 503,
    "misconfigured": 503,
}
# Subclasses must precede their base classes, because the first match applies.
_CODE_BY_EXCEPTION = {
    Http404: "not_found",
    UnknownJob: "unknown_job",
    InvalidArguments: "invalid_arguments",
    StaleVersion: "stale_version",
    ConfigurationError: "misconfigured",
    DistcronError: "conflict",
    SuspiciousOperation: "bad_request",
    UnreadablePostError: "bad_request",
}
_MAX_VALUE_LENGTH = 200
_MAX_MESSAGE_LENGTH = 1000
_MAX_PROBLEMS = 20


class ApiError(Exception):
    """An error response, with a code from STATUS_BY_CODE and extra JSON keys."""

    def __init__(self, code: str, message: str, **payload: Any) -> None:
        super().__init__(message)
        self.code = code
        self.payload = payload


@dataclasses.dataclass(frozen=True, slots=True)
class Problem:
    """An error in one field of the request."""

    field: str
    code: str
    message: str
    value: Any = None
    allowed: list[Any] | None = None


def invalid_input(problems: Sequence[Problem], code: str = "invalid_input") -> ApiError:
    """Return the ApiError that reports ``problems``.

    Their number and length are limited, so that a large request cannot cause a large response.
    """
    items: list[dict[str, Any]] = [
        {
            "field": _shorten(problem.field, _MAX_VALUE_LENGTH),
            "code": problem.code,
            "value": _echo(problem),
            "message": _shorten(_message(problem), _MAX_MESSAGE_LENGTH),
            "allowed": problem.allowed,
        }
        for problem in problems[:_MAX_PROBLEMS]
    ]
    text = " ".join(field_error(Schedule, item["field"], item["message"]) for item in items)
    return ApiError(code, text, problems=items)


def json_response(verb: str, *, status: int = 200, **payload: Any) -> HttpResponse:
    """Return a response in the format of ``schedulerctl --json``."""
    text = json.dumps(json_document(verb, **payload), cls=DjangoJSONEncoder, ensure_ascii=False)
    # Encode the text here, because JsonResponse would fail on an unpaired surrogate.
    return HttpResponse(
        text.encode(errors="replace"), content_type="application/json", status=status
    )


def error_response(request: HttpRequest, exception: Exception) -> HttpResponse:
    """Return the response for the exception being handled, and report it if it is a bug."""
    error = _as_api_error(exception)
    status, message = STATUS_BY_CODE[error.code], _shorten(str(error), _MAX_MESSAGE_LENGTH)
    response = json_response(
        "error", status=status, code=error.code, error=message, **error.payload
    )
    if status == 401:
        response["WWW-Authenticate"] = 'Bearer realm="distcron"'
    elif status == 405:
        response["Allow"] = ", ".join(error.payload["allowed"])
    elif error.code == "internal_error":
        # Report the bug as Django reports an uncaught exception, so that Sentry and ADMINS are
        # notified.
        got_request_exception.send(sender=None, request=request)
        log_response(
            "Internal Server Error: %s",
            request.path,
            response=response,
            request=request,
            exception=exception,
        )
    return response


def _as_api_error(error: Exception) -> ApiError:
    match error:
        case ApiError():
            return error
        case actions.MissingPermission():
            return ApiError("permission_denied", str(error), permission=error.permission)
        case InvalidInput():
            return invalid_input([Problem(error.field, "invalid", error.problem)])
        case ScheduleBusy():
            return ApiError("schedule_busy", str(error), blocked_by=error.blocked_by)
        case Error():
            return _database_error(error)
    for kind, code in _CODE_BY_EXCEPTION.items():
        if isinstance(error, kind):
            return ApiError(code, str(error))
    return ApiError("internal_error", _("An unexpected error occurred. See the server log."))


def _database_error(error: Error) -> ApiError:
    if is_outage(error):
        return ApiError("database_unavailable", _("The database is unavailable. Try again later."))
    if is_contention(error):
        message = _("A query timed out or could not get a lock.")
        return ApiError("database_busy", f"{message} {lock_advice(error)}".rstrip())
    logging.getLogger("distcron.views").error("database_error error=%s", error, exc_info=error)
    if is_missing_migration(error):
        return ApiError("database_error", migration_advice())
    return ApiError("database_error", _("A database query failed. See the server log."))


def _has_options(problem: Problem) -> bool:
    return problem.field in ("job", "filter.job") and " " in str(problem.value)


def _message(problem: Problem) -> str:
    return (
        mask(problem.message, {"job": problem.value}) if _has_options(problem) else problem.message
    )


def _echo(problem: Problem) -> Any:
    # Never echo job arguments. Without a valid job, there is no way to tell which are secret.
    if problem.field in ("arguments", "args") or _has_options(problem):
        return None
    value = masked_data(problem.value, {})
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return value if len(text) <= _MAX_VALUE_LENGTH else _shorten(text, _MAX_VALUE_LENGTH)


def _shorten(text: str, limit: int) -> str:
    """Shorten the text to ``limit`` characters by cutting out its middle.

    The end is kept, because a message often gives its explanation after a long quoted value.
    """
    return text if len(text) <= limit else f"{text[: limit // 2 - 1]}…{text[-limit // 2 :]}"
