"""The JSON Schemas of a schedule in the API: the body that writes it, and the responses."""

from __future__ import annotations

from typing import Any

from django.db import models

from distcron_app.forms.actions import ActionForm
from distcron_app.models import EDITABLE_FIELDS, ChainLink, Schedule
from distcron_app.queries.documents.audit import AUDIT_ENTRY
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.documents.schedules import OCCURRENCE, SCHEDULE
from distcron_app.queries.json_schema import OBJECT, STRING, Schema, array, enum, nullable, record
from distcron_app.transfer.importer import COLUMNS
from distcron_app.views.api.schemas import field_schema, optional

# These fields appear in a schedule's ``settings``. An update may send them back, but not change
# them.
READ_ONLY_FIELDS = tuple(name for name in EDITABLE_FIELDS if name not in COLUMNS)
# The response for a stored schedule. "schedule" and "settings" are optional, because they require
# the view_schedule permission.
_STORED = optional(record(key=STRING, etag=STRING), schedule=SCHEDULE, settings=OBJECT)
SAVED = optional(_STORED, warnings=array(STRING))
UPDATED = optional(SAVED, changed=array(STRING))
SCHEDULE_DETAILS = optional(
    record(_STORED["properties"], occurrences=array(OCCURRENCE), problems=array(STRING)),
    runs=array(RUN),
    changes=array(AUDIT_ENTRY),
)


def schedule_body(*required: str) -> Schema:
    """Return the JSON Schema of the request body that creates or updates a schedule.

    ``required`` names the required properties. If it includes "key", the body is for creation.
    """
    properties = {name: _column_schema(column) for name, column in COLUMNS.items()}
    properties["job"] = STRING | {"description": "A job's name, or manage.py NAME OPTIONS."}
    properties["starts"] = array(record(event=enum(*ChainLink.Event.values), key=STRING))
    properties["reason"] = field_schema(ActionForm.base_fields["reason"])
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
        schema: Schema = STRING | {"description": "The name of a holiday calendar."}
    elif isinstance(column, models.URLField):
        # Pass assume_scheme to avoid a deprecation warning in Django 5.2.
        schema = field_schema(column.formfield(assume_scheme="https"))
    else:
        schema = field_schema(column.formfield())
    if column.choices and column.blank:
        schema["enum"].append("")
    return nullable(schema) if column.null else schema
