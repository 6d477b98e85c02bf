"""The JSON Schemas shared by ``schedulerctl --json`` and the HTTP API.

Additional keys are allowed. Removing a key or changing its meaning requires a new
``JSON_VERSION``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from distcron_app.models import AuditEntry, Run, Schedule

Schema = dict[str, Any]
# The possible payloads for each value of the "verb" key.
Schemas = Mapping[str, Sequence[Schema]]

STRING: Schema = {"type": "string"}
INTEGER: Schema = {"type": "integer"}
COUNT: Schema = {"type": "integer", "minimum": 0}
NUMBER: Schema = {"type": "number"}
BOOLEAN: Schema = {"type": "boolean"}
DATETIME: Schema = {"type": "string", "format": "date-time"}
OBJECT: Schema = {"type": "object"}
ANY: Schema = {}


def enum(*words: str) -> Schema:
    return {"type": "string", "enum": list(words)}


def nullable(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def array(schema: Schema) -> Schema:
    return {"type": "array", "items": schema}


def record(given: Mapping[str, Schema] | None = None, /, **named: Schema) -> Schema:
    """Describe an object in which every listed key is required."""
    properties = {**(given or {}), **named}
    return {"type": "object", "required": list(properties), "properties": properties}


RUN = record(
    id=nullable(INTEGER),
    schedule=nullable(STRING),
    job=STRING,
    command_line=nullable(STRING),
    arguments=OBJECT,
    state=enum(*Run.State.values),
    reason=STRING,
    error=STRING,
    logged_error_count=COUNT,
    cancel_requested_at=nullable(DATETIME),
    cancel_cause=STRING,
    attempt=COUNT,
    node=nullable(STRING),
    node_id=nullable(STRING),
    trigger=enum(*Run.Trigger.values),
    scheduled_at=nullable(DATETIME),
    scheduled_time=DATETIME,
    backfill=nullable(INTEGER),
    due_at=nullable(DATETIME),
    started_at=nullable(DATETIME),
    over_limit_at=nullable(DATETIME),
    finished_at=nullable(DATETIME),
    duration_seconds=nullable(NUMBER),
    result=ANY,
)
LINK_CHANGE = record(
    parent=STRING,
    event=STRING,
    follower=STRING,
    outcome=enum("added", "removed", "kept", "skipped"),
)
_LINK = record(event=STRING, key=STRING)
SCHEDULE_STATE = enum(*Schedule.State.values)
SCHEDULE = record(
    key=STRING,
    name=STRING,
    job=STRING,
    command_line=nullable(STRING),
    state=SCHEDULE_STATE,
    state_reason=STRING,
    state_by=STRING,
    paused_until=nullable(DATETIME),
    failing=BOOLEAN,
    runs_here=BOOLEAN,
    effective_environments=array(STRING),
    queue=STRING,
    priority=INTEGER,
    kind=enum(*Schedule.Kind.values),
    rule=STRING,
    defined_in=STRING,
    overridden=array(STRING),
    left_code_at=nullable(DATETIME),
    timezone=STRING,
    words=STRING,
    next_run_at=nullable(DATETIME),
    next_effective_run_at=nullable(DATETIME),
    active_run_id=nullable(INTEGER),
    dropped_run_id=nullable(INTEGER),
    over_limit_at=nullable(DATETIME),
    starts=array(_LINK),
    started_by=array(_LINK),
    lost_parent=nullable(STRING),
    median_seconds=nullable(NUMBER),
    failures_in_a_row=COUNT,
    last_outcome=nullable(
        record(
            run=INTEGER,
            state=STRING,
            reason=STRING,
            finished_at=nullable(DATETIME),
            error=STRING,
            logged_error_count=COUNT,
        )
    ),
)
AUDIT_ENTRY = record(
    id=INTEGER,
    at=DATETIME,
    actor=STRING,
    via=enum(*AuditEntry.Via.values),
    action=enum(*AuditEntry.Verb.values),
    object_type=STRING,
    object_id=STRING,
    object=STRING,
    reason=STRING,
    before=nullable(OBJECT),
    after=nullable(OBJECT),
)
ATTEMPT = record(
    number=COUNT,
    node=nullable(STRING),
    node_id=nullable(STRING),
    started_at=nullable(DATETIME),
    ended_at=nullable(DATETIME),
    reason=STRING,
    error=STRING,
    traceback=STRING,
    logged_error_count=COUNT,
    first_logged_error=STRING,
)
RUN_DETAILS = record(
    run=RUN,
    why=STRING,
    advice=STRING,
    warning=STRING,
    attempts=array(ATTEMPT),
    traceback=STRING,
    first_logged_error=STRING,
)
FINISHING = array(record(id=INTEGER, schedule=STRING))
NODE = record(
    id=STRING,
    name=STRING,
    state=enum("alive", "suspect", "draining", "sleeping", "left", "dead"),
    host=STRING,
    pid=INTEGER,
    version=STRING,
    release=STRING,
    zone_data=STRING,
    started_at=DATETIME,
    heartbeat_at=DATETIME,
    heartbeat_age_seconds=NUMBER,
    wakes_at=nullable(DATETIME),
    expires_at=DATETIME,
    hot_restart=BOOLEAN,
    retired_at=nullable(DATETIME),
    finishing=FINISHING,
    tick_lag_ms=COUNT,
    running=COUNT,
    slots=COUNT,
    queues=array(STRING),
    paused=BOOLEAN,
    celery=BOOLEAN,
    clock_offset_ms=nullable(INTEGER),
    alert=STRING,
)
NODE_PAUSE = record(
    node=STRING, environment=STRING, until=nullable(DATETIME), reason=STRING, by=STRING, at=DATETIME
)
NODE_PAUSED = record(
    node=STRING, until=nullable(DATETIME), active_runs=COUNT, unserved_queues=array(STRING)
)
NODE_RESUMED = record(node=STRING, changed=BOOLEAN)
NODE_LIST = record(
    nodes=array(NODE),
    pauses=array(NODE_PAUSE),
    warnings=array(STRING),
    old_code=array(record(nodes=array(STRING), text=STRING, fix=STRING)),
    mixed_versions=BOOLEAN,
    versions=array(record(version=STRING, first_release=BOOLEAN, nodes=array(STRING))),
)
LOCK = record(
    name=STRING,
    level=STRING,
    schedule=nullable(STRING),
    concurrency_key=STRING,
    holder=nullable(STRING),
    owner_token=nullable(STRING),
    node=nullable(STRING),
    node_state=nullable(STRING),
    ttl_ms=nullable(INTEGER),
    granted_ms=nullable(INTEGER),
    age_ms=nullable(INTEGER),
    renewals=nullable(COUNT),
    run=nullable(INTEGER),
    fencing_token=nullable(INTEGER),
    verdict=nullable(enum("healthy", "expires", "stuck")),
    why=STRING,
)
LOCK_LEVEL = record(
    name=STRING,
    backend=STRING,
    answers=BOOLEAN,
    ping_ms=nullable(NUMBER),
    problem=STRING,
    members=array(record(alias=STRING, state=STRING, cause=STRING)),
)
DIAGNOSIS = record(
    at=DATETIME,
    distcron=STRING,
    healthy=BOOLEAN,
    problems=COUNT,
    warnings=COUNT,
    findings=array(
        record(
            code=STRING,
            area=STRING,
            subject=nullable(STRING),
            level=enum("ok", "warning", "problem"),
            text=STRING,
            consequence=STRING,
            fix=STRING,
            outage=BOOLEAN,
        )
    ),
)
BACKFILL = record(
    id=INTEGER,
    schedule=nullable(STRING),
    first_at=DATETIME,
    last_at=DATETIME,
    arguments=nullable(OBJECT),
    overlap=STRING,
    most_active=nullable(COUNT),
    per_minute=nullable(COUNT),
    repeat=STRING,
    by=STRING,
    reason=STRING,
    created_at=DATETIME,
    state=STRING,
    state_by=STRING,
    state_reason=STRING,
    state_at=nullable(DATETIME),
    runs=COUNT,
    ended=COUNT,
    percent=COUNT,
    states=OBJECT,
    pruned=COUNT,
    remaining_seconds=nullable(NUMBER),
)
BACKFILL_PLAN = record(
    key=STRING,
    timezone=STRING,
    runs=COUNT,
    first_at=nullable(DATETIME),
    last_at=nullable(DATETIME),
    repeated=COUNT,
    existing=COUNT,
    excluded=COUNT,
    upcoming=COUNT,
    outside=COUNT,
    paced_seconds=NUMBER,
    may_skip=array(STRING),
)
OCCURRENCE = record(
    scheduled_at=DATETIME,
    due_at=DATETIME,
    local=DATETIME,
    clock_change=nullable(enum("gap", "fold")),
    wall=nullable(STRING),
    marks=array(STRING),
    note=STRING,
    excluded=STRING,
)
JOB_PARAMETER = record(name=STRING, type=STRING, required=BOOLEAN, help=STRING)
JOB = record(
    name=STRING,
    summary=STRING,
    parameters=array(JOB_PARAMETER),
    accepts_extra=BOOLEAN,
    permission=nullable(STRING),
    defined_in=STRING,
)
CHANGED_STATE = record(
    key=STRING,
    state=SCHEDULE_STATE,
    state_reason=STRING,
    state_by=STRING,
    paused_until=nullable(DATETIME),
    changed=BOOLEAN,
)
FAILURE_KEY = {"job": STRING, "target": STRING, "failure": STRING}
FAILURE_DETAILS = {
    "error_type": STRING,
    "error": STRING,
    "reason": STRING,
    "runs": COUNT,
    "first_at": nullable(DATETIME),
    "last_at": nullable(DATETIME),
    "newest_run": INTEGER,
    "nodes": array(STRING),
    "silenced_until": nullable(DATETIME),
}
FAILURE_GROUP = record(FAILURE_KEY | {"schedules": COUNT} | FAILURE_DETAILS)
