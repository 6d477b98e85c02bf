"""The JSON documents of grouped failures."""

from typing import Any

from distcron_app.models import FailureKey
from distcron_app.queries.history.failures import FailureGroup
from distcron_app.queries.json_schema import (
    COUNT,
    DATETIME,
    INTEGER,
    STRING,
    Document,
    array,
    iso,
    nullable,
    record,
)

FAILURE_KEY = Document[FailureKey](
    job=(STRING, lambda key: key.job),
    target=(STRING, lambda key: key.target),
    failure=(STRING, lambda key: key.fingerprint),
)
FAILURE_DETAILS = Document[FailureGroup](
    error_type=(STRING, lambda group: group.error_type),
    error=(STRING, lambda group: group.newest.shown_error),
    reason=(STRING, lambda group: group.newest.reason),
    runs=(COUNT, lambda group: group.count),
    first_at=(nullable(DATETIME), lambda group: iso(group.first_at)),
    last_at=(nullable(DATETIME), lambda group: iso(group.newest.finished_at)),
    newest_run=(INTEGER, lambda group: group.newest.pk),
    nodes=(array(STRING), lambda group: list(group.nodes)),
    silenced_until=(
        nullable(DATETIME),
        lambda group: iso(group.silence.until) if group.silence else None,
    ),
)
FAILURE_GROUP = record(
    FAILURE_KEY["properties"] | {"schedules": COUNT} | FAILURE_DETAILS["properties"]
)


def serialize_failure_group(group: FailureGroup) -> dict[str, Any]:
    """Serialize a failure group from ``job_groups()``."""
    key = FAILURE_KEY.serialize(group.error)
    return key | {"schedules": group.schedule_count} | FAILURE_DETAILS.serialize(group)
