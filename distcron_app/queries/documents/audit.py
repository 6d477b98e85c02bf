"""The JSON document of an audit entry."""

from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry
from distcron_app.queries.json_schema import (
    DATETIME,
    INTEGER,
    OBJECT,
    STRING,
    Document,
    enum,
    iso,
    nullable,
)

AUDIT_ENTRY = Document[AuditEntry](
    id=(INTEGER, lambda entry: entry.pk),
    at=(DATETIME, lambda entry: iso(entry.at)),
    actor=(STRING, lambda entry: entry.actor),
    via=(enum(*AuditEntry.Via.values), lambda entry: entry.via),
    action=(enum(*AuditEntry.Verb.values), lambda entry: entry.verb),
    object_type=(STRING, lambda entry: entry.object_type),
    object_id=(STRING, lambda entry: entry.object_id),
    object=(STRING, lambda entry: entry.object_label),
    reason=(STRING, lambda entry: entry.reason),
    before=(nullable(OBJECT), lambda entry: entry.before and audit.masked(entry.before)),
    after=(nullable(OBJECT), lambda entry: entry.after and audit.masked(entry.after)),
)
