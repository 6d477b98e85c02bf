"""The audit log page."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import tzinfo
from typing import Any

from distcron_app.conf.routes import page_url
from distcron_app.forms.filters import AuditFilters
from distcron_app.models import AuditEntry
from distcron_app.models.zones import zone_or_default
from distcron_app.queries.scheduling.changes import read_changes
from distcron_app.views.filtered import PagedList

# The URL name that an audit entry links to, by object type. Nodes and locks have only list pages.
_PAGES = {"schedule": "schedule", "run": "run", "backfill": "backfill"}
_LISTS = {"node": "nodes", "lock": "locks"}


class AuditPage(PagedList):
    permission = "view_auditentry"
    section = "audit"
    template = "distcron_app/audit.html"
    region = "distcron_app/_audit.html"
    poll_seconds = 0

    def filters(self) -> AuditFilters:
        return AuditFilters(self.request.GET, zone=self._zone)

    def annotate_rows(self, rows: Sequence[AuditEntry]) -> list[tuple[AuditEntry, str, list[Any]]]:
        """Return ``(entry, object URL, changed fields)`` for each entry."""
        tz, changes = self._zone, read_changes(rows)
        return [
            (entry, _object_url(entry), changes[entry.pk].differences(tz, entry.object_type))
            for entry in rows
        ]

    @property
    def _zone(self) -> tzinfo:
        return zone_or_default(self.display.zone)


def _object_url(entry: AuditEntry) -> str:
    """Return the URL of the entry's object, or "" if it has no page."""
    if entry.verb == AuditEntry.Verb.DELETE:
        return ""
    if entry.object_type in _LISTS:
        return page_url(_LISTS[entry.object_type])
    if entry.object_type in _PAGES and entry.object_id:
        return page_url(_PAGES[entry.object_type], int(entry.object_id))
    return ""
