"""The page of Django's tasks."""

from typing import Any

from distcron_app.queries.monitoring.tasks import task_rows
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import DEFAULT_POLL_SECONDS, Page
from distcron_app.views.stalls import cached_verdicts

_POLL_SECONDS = 2 * DEFAULT_POLL_SECONDS
_rows = QueryCache(task_rows, _POLL_SECONDS * 0.75)


class TasksPage(Page):
    """The tasks by name, beginning with those that are blocked, paused or have recent failures."""

    permission = "view_schedule"
    section = "tasks"
    template = "distcron_app/tasks.html"
    poll_seconds = _POLL_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        members = self.membership
        cached = _rows.get(members.now, changed=members.changed)
        stalls = cached_verdicts(members).stalls
        rows = []
        for row in cached.value:
            stall = stalls.get(row.schedule.pk)
            rows.append((row, stall.describe(row.schedule) if stall else ""))
        rows.sort(key=lambda pair: not (pair[1] or pair[0].needs_attention))
        return {"rows": rows, "read_at": self.read_at(cached)}
