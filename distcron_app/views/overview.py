"""The overview page: whether the jobs worked, what is running, and what runs next."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from distcron_app.errors import ConfigurationError
from distcron_app.models import Run
from distcron_app.operations.permissions import VIEW_LOCK
from distcron_app.queries.cluster.old_code import find_old_code
from distcron_app.queries.locks.report import possibly_stuck_locks
from distcron_app.queries.locks.types import LockReport
from distcron_app.queries.monitoring import overview
from distcron_app.queries.monitoring.tasks import MAX_COUNT
from distcron_app.views.cache import QueryCache
from distcron_app.views.charting import last_hour
from distcron_app.views.page import DEFAULT_POLL_SECONDS, Page

_overview = QueryCache(overview.overview, DEFAULT_POLL_SECONDS * 0.75)
_possibly_stuck_locks = QueryCache(possibly_stuck_locks, 10)


class OverviewPage(Page):
    permission = "view_dashboard"
    section = "overview"
    template = "distcron_app/overview.html"
    survives_outage = True

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        members = self.membership
        cached = _overview.get(members, self._read_locks, changed=members.changed)
        may_view_locks = self.request.user.has_perm(VIEW_LOCK)
        return {
            "overview": cached.value,
            "held": cached.value.locks if may_view_locks else None,
            "most_tasks": MAX_COUNT,
            "only_schedules": "none" if cached.value.tasks else "",
            "read_at": self.read_at(cached),
            "alive": members.alive_count,
            "known": members.alive_count + len(members.silent),
            "old_code": find_old_code(members),
            "chart": last_hour.runs_chart(members, self.tz),
        }

    def _read_locks(self, claimed: Sequence[Run], now: datetime) -> LockReport:
        try:
            return _possibly_stuck_locks.get(claimed, now, changed=self.membership.changed).value
        except ConfigurationError:
            # Ignore invalid settings here; the locks page shows the error.
            return LockReport(levels=(), locks=())
