"""Helpers with which endpoints describe their requests and responses for OpenAPI."""

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from django import forms

from distcron_app.forms.fields import ArgumentsField, ZonedDateTimeField
from distcron_app.models import Schedule
from distcron_app.queries.json_schema import (
    ANY,
    BOOLEAN,
    DATETIME,
    INTEGER,
    OBJECT,
    STRING,
    Schema,
    array,
    enum,
    nullable,
    record,
)

ID = INTEGER | {"format": "int64", "minimum": 1}
MISSED = enum(*Schedule.OnResume.values, *Schedule.CatchUp.values)
REASON_EXAMPLE = {"reason": "Vendor outage"}


@dataclasses.dataclass(frozen=True, slots=True)
class Operation:
    """The OpenAPI description of one HTTP method of an endpoint.

    ``request`` is the schema of the query string for GET and DELETE, and of the body for other
    methods.
    """

    method: str
    name: str
    response: Schema
    request: Schema | None = None
    example: Mapping[str, Any] | None = None
    status: int = 200


def optional(schema: Schema, **properties: Schema) -> Schema:
    """Add keys to an object's schema, or replace their schemas, without requiring them."""
    return schema | {"properties": schema["properties"] | properties}


def form_schema(form: type[forms.Form], *required: str) -> Schema:
    """Return the JSON Schema of a form's input. A field with a default is optional.

    ``required`` names fields that are required regardless of the form.
    """
    fields = {name: field for name, field in form.base_fields.items() if name != "idempotency_key"}
    needed = (
        name
        for name, each in fields.items()
        if (each.required and not each.initial) or name in required
    )
    return closed_object({name: field_schema(field) for name, field in fields.items()}, needed)


def closed_object(properties: Mapping[str, Schema], required: Iterable[str]) -> Schema:
    """Describe a request, which may have no other keys."""
    return record(properties) | {"required": list(required), "additionalProperties": False}


def field_schema(field: Any) -> Schema:
    choices = [value for value, _label in getattr(field, "choices", ()) if value]
    # Subclasses must precede their base classes, because the first match applies.
    types: dict[type, Schema] = {
        ArgumentsField: OBJECT,
        forms.JSONField: OBJECT,
        ZonedDateTimeField: DATETIME,
        forms.DateTimeField: DATETIME,
        forms.DateField: STRING | {"format": "date"},
        forms.BooleanField: BOOLEAN,
        forms.IntegerField: INTEGER,
        forms.MultipleChoiceField: array(enum(*choices)),
        forms.ChoiceField: enum(*choices),
    }
    schema = next((schema for kind, schema in types.items() if isinstance(field, kind)), STRING)
    details = {
        "minimum": getattr(field, "min_value", None),
        "maximum": getattr(field, "max_value", None),
        "maxLength": getattr(field, "max_length", None) if schema is STRING else None,
        "description": str(field.help_text or field.label or "") or None,
    }
    return schema | {name: value for name, value in details.items() if value is not None}


PROBLEM = record(field=STRING, code=STRING, message=STRING, value=ANY, allowed=nullable(array(ANY)))
ERROR = optional(
    record(version=INTEGER, verb=enum("error"), code=STRING, error=STRING),
    problems=array(PROBLEM),
    permission=STRING,
    allowed=array(STRING),
    blocked_by=INTEGER,
)
