"""Parse request bodies, and convert validation errors to ``Problem`` objects."""

import json
import math
import re
from collections.abc import Iterable, Mapping
from typing import Any

from django import forms
from django.conf import settings
from django.core.exceptions import RequestDataTooBig, ValidationError
from django.http import HttpRequest, UnreadablePostError
from django.utils.translation import gettext as _

from distcron_app.database.exact_json import UNSTORABLE
from distcron_app.jobs.arguments import json_problem
from distcron_app.parsing.text import decode_text
from distcron_app.transfer.importer import COLUMNS
from distcron_app.views.api.responses import ApiError, Problem, invalid_input

# Matches a JSON string, so that _parse() can ignore the brackets inside strings. The closing
# quotation mark is optional. Otherwise the search would scan an unclosed string again from each
# escaped quotation mark in it.
_STRING = re.compile(r'"(?:[^"\\]++|\\.)*+"?')
# The nesting limit is above that of job arguments, and far below Python's recursion limit.
_MAX_DEPTH = 32
# The maximum number of JSON values in a body. It allows the largest job arguments and thousands of
# chain links, but keeps validation quick.
_MAX_VALUES = 25_000


def read_body(request: HttpRequest) -> dict[str, Any]:
    """Return the JSON object in the body, whatever its Content-Type, or raise ApiError."""
    try:
        data = _parse(_body_bytes(request).strip() or b"{}")
    except RequestDataTooBig:
        message = _("The request body is larger than %d bytes.")
        raise ApiError("body_too_large", message % settings.DATA_UPLOAD_MAX_MEMORY_SIZE) from None
    except (ValueError, RecursionError) as error:
        raise ApiError(
            "invalid_json", _("The request body is not valid JSON: %s.") % error
        ) from error
    if not isinstance(data, dict):
        raise ApiError("invalid_json", _("The request body must be a JSON object, such as {}."))
    _check_size(data)
    problems = [
        Problem(name, "invalid", reason)
        for name, value in data.items()
        if (reason := _storage_problem([name, value]))
    ]
    if problems:
        raise invalid_input(problems)
    return data


def _body_bytes(request: HttpRequest) -> bytes:
    """Return the body, even a chunked one, which Django reads as empty under WSGI."""
    body: bytes = request.body
    environ = request.META
    is_chunked = "chunked" in request.headers.get("Transfer-Encoding", "").lower()
    if body or not is_chunked or environ.get("CONTENT_LENGTH") or "wsgi.input" not in environ:
        return body
    # Read the raw stream only if the WSGI server sets this flag. The flag says that the server
    # decodes the chunks, and ends the stream after the last one.
    if not environ.get("wsgi.input_terminated"):
        message = _("This server cannot read a chunked body. Send a Content-Length header.")
        raise ApiError("bad_request", message)
    limit, stream = settings.DATA_UPLOAD_MAX_MEMORY_SIZE, environ["wsgi.input"]
    try:
        body = bytes(stream.read() if limit is None else stream.read(limit + 1))
    except OSError as error:
        raise UnreadablePostError(*error.args) from error
    if limit is not None and len(body) > limit:
        raise RequestDataTooBig
    return body


def _parse(body: bytes) -> Any:
    try:
        text = decode_text(body)
    except ValueError:
        message = _("The request body is not UTF-8 text. If it is a file, save it as UTF-8.")
        raise ApiError("invalid_json", message) from None
    # Reject a body with too many lists and objects before parsing it, by counting the closing
    # brackets outside strings. Parsing it would be slow, because creating that many objects
    # triggers garbage collections.
    if sum(map(_STRING.sub("", text).count, "]}")) > _MAX_VALUES:
        raise ApiError("invalid_json", _too_many_values())
    return json.loads(text)


def _check_size(data: Mapping[str, Any]) -> None:
    """Raise ApiError if the body has more than ``_MAX_VALUES`` values, counting nested ones.

    The error names the field at which the limit was exceeded.
    """
    remaining = _MAX_VALUES - len(data)
    for name, value in data.items():
        pending = [value]
        while pending and remaining >= 0:
            item = pending.pop()
            if isinstance(item, dict | list):
                remaining -= len(item)
                pending.extend(item.values() if isinstance(item, dict) else item)
        if remaining < 0:
            problem = json_problem(value) if name == "arguments" else ""
            raise invalid_input([Problem(name, "invalid", problem or _too_many_values())])


def _too_many_values() -> str:
    return _("The request body has more than %d values.") % _MAX_VALUES


def _storage_problem(value: Any, depth: int = 0) -> str:
    """Return why a database could not store a value that Python's JSON parser accepted."""
    if depth > _MAX_DEPTH:
        return _("The JSON is nested too deeply.")
    if isinstance(value, str) and UNSTORABLE.search(value):
        return _("The text contains NUL or an unpaired surrogate.")
    if isinstance(value, float) and not math.isfinite(value):
        return _("Numbers must be finite.")
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list):
        return next(filter(None, (_storage_problem(item, depth + 1) for item in value)), "")
    return ""


def unknown_parameters(data: Mapping[str, Any], names: Iterable[str]) -> list[Problem]:
    known, message = list(names), _("Unknown parameter.")
    return [
        Problem(name, "unknown_field", message, value, known)
        for name, value in data.items()
        if name not in known
    ]


def form_data(data: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a JSON body to form data, encoding nested values as JSON text."""
    return {
        name: json.dumps(value) if isinstance(value, dict | list) else value
        for name, value in data.items()
    }


def wrong_types(data: Mapping[str, Any], form: forms.Form) -> list[Problem]:
    """Report booleans in non-boolean fields and the reverse, which a form would silently coerce."""
    problems = []
    for name, value in data.items():
        is_boolean = isinstance(form.fields.get(name), forms.BooleanField)
        if value is not None and is_boolean != isinstance(value, bool):
            message = _("Must be true or false.") if is_boolean else _("Must not be true or false.")
            allowed = [True, False] if is_boolean else None
            problems.append(Problem(name, "invalid", message, value, allowed))
    return problems


def validate(form: forms.Form, data: Mapping[str, Any], problems: list[Problem]) -> None:
    """Raise ApiError with ``problems`` and the form's errors in other fields, if there are any."""
    named = {problem.field for problem in problems}
    problems = problems + [
        Problem(
            name,
            "required" if error["code"] == "required" else "invalid",
            error["message"],
            data.get(name),
            _choices(form.fields.get(name)),
        )
        for name, errors in form.errors.get_json_data().items()
        if name not in named
        for error in errors
    ]
    if problems:
        raise invalid_input(problems)


def field_problems(error: ValidationError, data: Mapping[str, Any]) -> list[Problem]:
    """Convert a ValidationError from ``upsert_schedule()`` to a list of ``Problem`` objects."""
    return [
        Problem(
            name,
            item.code or "invalid",
            " ".join(item.messages),
            # Do not echo an unknown field's value: a misspelt "arguments" could contain secrets.
            None if item.code == "unknown_field" else data.get(name),
            _choices(COLUMNS.get(name)),
        )
        for name, items in error.error_dict.items()
        for item in items
    ]


def _choices(field: object) -> list[Any] | None:
    return [value for value, _label in getattr(field, "choices", None) or () if value] or None
