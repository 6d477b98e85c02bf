"""The queue page: waiting runs and slot usage per node."""

from typing import Any

from distcron_app.queries.cluster.nodes import running_tasks
from distcron_app.queries.monitoring.backlog import backlog
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import DEFAULT_POLL_SECONDS, Page

_backlog = QueryCache(backlog, DEFAULT_POLL_SECONDS * 0.75)


class QueuePage(Page):
    permission = "view_dashboard"
    section = "queue"
    template = "distcron_app/queue.html"
    survives_outage = True

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        members = self.membership
        cached = _backlog.get(members.now, changed=members.changed)
        tasks = running_tasks()
        loads = [(node, tasks[node.pk]) for node in members.alive]
        return {
            "backlog": cached.value,
            "read_at": self.read_at(cached),
            "served": members.served,
            "free": max(0, members.slots - members.running),
            "loads": loads,
            "task_count": sum(count for _node, count in loads),
        }
