"""The audit log page."""

from collections.abc import Sequence
from typing import Any

from distcron_app.conf.routes import page_url
from distcron_app.forms.filters import AuditFilters
from distcron_app.lifecycle.audit import existing
from distcron_app.models import AuditEntry
from distcron_app.queries.scheduling.changes import read_changes
from distcron_app.views.filtered import PagedList

# The URL name that an audit entry links to and its permission, by object type. Nodes and locks have
# only list pages.
_PAGES = {
    "schedule": ("schedule", "view_schedule"),
    "run": ("run", "view_run"),
    "backfill": ("backfill", "view_run"),
    "node": ("nodes", "view_node"),
    "lock": ("locks", "view_lock"),
}


class AuditPage(PagedList):
    permission = "view_auditentry"
    section = "audit"
    template = "distcron_app/audit.html"
    poll_seconds = 0

    def filters(self) -> AuditFilters:
        return AuditFilters(self.request.GET, zone=self.tz)

    def annotate_rows(self, rows: Sequence[AuditEntry]) -> list[tuple[AuditEntry, str, list[Any]]]:
        """Return ``(entry, object URL, changed fields)`` for each entry."""
        tz, changes, urls = self.tz, read_changes(rows), self._object_urls(rows)
        return [
            (entry, urls.get(entry.pk, ""), changes[entry.pk].differences(tz, entry.fields_type))
            for entry in rows
        ]

    def _object_urls(self, rows: Sequence[AuditEntry]) -> dict[int, str]:
        """Return the URL of each entry's object, if it exists and the user may view it."""
        urls: dict[int, str] = {}
        for kind, (name, permission) in _PAGES.items():
            own = [entry for entry in rows if entry.object_type == kind]
            if not self.request.user.has_perm(f"distcron.{permission}"):
                continue
            if name == kind:
                urls |= {entry.pk: page_url(name, int(entry.object_id)) for entry in existing(own)}
            else:
                urls |= {entry.pk: page_url(name) for entry in own}
        return urls
