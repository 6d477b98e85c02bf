"""JSON Schemas of requests, derived from the forms and the model, and of responses."""

from __future__ import annotations

from typing import Any

from django import forms
from django.db import models

from distcron_app.forms.actions import ActionForm
from distcron_app.forms.fields import ArgumentsField, ZonedDateTimeField
from distcron_app.models import ChainLink, Schedule
from distcron_app.queries import json_schema as shared
from distcron_app.queries.json_schema import (
    ANY,
    BOOLEAN,
    INTEGER,
    OBJECT,
    STRING,
    Schema,
    array,
    enum,
    nullable,
    record,
)
from distcron_app.transfer import COLUMNS
from distcron_app.views.api.schedules import READ_ONLY_FIELDS


def optional(schema: Schema, **properties: Schema) -> Schema:
    """Add keys to an object's schema, or replace their schemas, without requiring them."""
    return schema | {"properties": schema["properties"] | properties}


def form_schema(form: type[forms.Form], *required: str) -> Schema:
    """Describe the object that a form accepts. A field with a default is optional."""
    fields = {name: field for name, field in form.base_fields.items() if name != "idempotency_key"}
    return {
        "type": "object",
        "properties": {name: _field_schema(field) for name, field in fields.items()},
        "required": [
            name
            for name, field in fields.items()
            if (field.required and not field.initial) or name in required
        ],
        "additionalProperties": False,
    }


def schedule_body(*required: str) -> Schema:
    """Describe the body that creates a schedule, if the key is required, or updates one."""
    properties = {name: _column_schema(column) for name, column in COLUMNS.items()}
    properties["job"] = STRING | {"description": "A job's name, or manage.py NAME OPTIONS."}
    properties["starts"] = array(record(event=enum(*ChainLink.Event.values), key=STRING))
    properties["reason"] = _field_schema(ActionForm.base_fields["reason"])
    if "key" in required:
        properties["key"] = _column_schema(Schedule._meta.get_field("key")) | {
            "pattern": "^[-a-zA-Z0-9_]+$"
        }
        properties["paused"] = {
            "type": ["boolean", "string"],
            "description": "Create the schedule paused. A string is the reason.",
        }
    else:
        properties |= {name: {"readOnly": True} for name in READ_ONLY_FIELDS}
    return {
        "type": "object",
        "properties": properties,
        "required": list(required),
        "additionalProperties": False,
    }


def _column_schema(column: Any) -> Schema:
    if column.is_relation:
        schema = STRING | {"description": "The name of a holiday calendar."}
    elif isinstance(column, models.URLField):
        # Django 5.2 warns unless the scheme is given.
        schema = _field_schema(column.formfield(assume_scheme="https"))
    else:
        schema = _field_schema(column.formfield())
    if column.choices and column.blank:
        schema["enum"].append("")
    return nullable(schema) if column.null else schema


def _field_schema(field: Any) -> Schema:
    choices = [value for value, _label in getattr(field, "choices", ()) if value]
    # The first match applies.
    types: dict[type, Schema] = {
        ArgumentsField: OBJECT,
        forms.JSONField: OBJECT,
        ZonedDateTimeField: shared.DATETIME,
        forms.DateTimeField: shared.DATETIME,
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


_PROBLEM = record(
    field=STRING, code=STRING, message=STRING, value=ANY, allowed=nullable(array(ANY))
)
ERROR = optional(
    record(version=INTEGER, verb=enum("error"), code=STRING, error=STRING),
    problems=array(_PROBLEM),
    permission=STRING,
    allowed=array(STRING),
    blocked_by=INTEGER,
)
# The optional keys and the tracebacks depend on the user's permissions.
_STORED = optional(record(key=STRING, etag=STRING), schedule=shared.SCHEDULE, settings=OBJECT)
SAVED = optional(_STORED, warnings=array(STRING))
UPDATED = optional(SAVED, changed=array(STRING))
SCHEDULE_DETAILS = optional(
    record(_STORED["properties"], occurrences=array(shared.OCCURRENCE), problems=array(STRING)),
    runs=array(shared.RUN),
    changes=array(shared.AUDIT_ENTRY),
)
RUN_DETAILS = optional(
    shared.RUN_DETAILS,
    traceback=nullable(STRING),
    first_logged_error=nullable(STRING),
    attempts=array(
        optional(shared.ATTEMPT, traceback=nullable(STRING), first_logged_error=nullable(STRING))
    ),
)
# Client generators create one class for each of these.
NAMED = {
    "AuditEntry": shared.AUDIT_ENTRY,
    "Backfill": shared.BACKFILL,
    "BackfillPlan": shared.BACKFILL_PLAN,
    "Error": ERROR,
    "FailureGroup": shared.FAILURE_GROUP,
    "Job": shared.JOB,
    "Lock": shared.LOCK,
    "Node": shared.NODE,
    "Occurrence": shared.OCCURRENCE,
    "Problem": _PROBLEM,
    "Run": shared.RUN,
    "Schedule": shared.SCHEDULE,
}
