"""The health page, which runs the same checks as ``schedulerctl doctor``."""

from typing import Any
from urllib.parse import urlencode

from distcron_app.checks.doctor.runner import diagnose
from distcron_app.conf.routes import page_url
from distcron_app.queries.findings import OK, PROBLEM, WARNING, Finding, merge_passed
from distcron_app.views.cache import QueryCache
from distcron_app.views.navigation import SECTIONS
from distcron_app.views.page import Page

_CACHE_SECONDS = 10
# Keep the Redis latency sample short, because a request waits for it.
_SAMPLE_SECONDS = 0.05
# The page that shows what a check found, by the finding's code or area: its route, the filters
# that select the findings, and the filter that takes a finding's subject.
_PAGES: dict[str, tuple[str, dict[str, str], str]] = {
    "schedules.failing": ("schedules", {"state": "unacknowledged"}, ""),
    "schedules.blocked": ("schedules", {"state": "blocked"}, "schedule_key"),
    "schedules.invalid": ("schedules", {"state": "invalid"}, "schedule_key"),
    "schedules.overdue": ("schedules", {"state": "overdue"}, "schedule_key"),
    "schedules.delivery": ("schedules", {}, "schedule_key"),
    "schedules.duplicate": ("schedules", {}, "schedule_key"),
    "schedules.one_offs": ("schedules", {"state": "exhausted"}, ""),
    "schedules.queue": ("schedules", {}, "queue"),
    "schedules.celery": ("runs", {"state": "claimed"}, "queue"),
    "schedules.lost": ("runs", {"state": "lost"}, ""),
    "redis.stuck": ("locks", {}, ""),
    "notifications.unsent": ("notifications", {}, ""),
    "nodes": ("nodes", {}, ""),
}
_PERMISSIONS = {tab.route: tab.permission for section in SECTIONS for tab in section.tabs}


def _run_checks() -> list[Finding]:
    return diagnose(latency_seconds=_SAMPLE_SECONDS)


diagnosis = QueryCache(_run_checks, _CACHE_SECONDS)


class HealthPage(Page):
    """Show the health checks' findings with their consequences and fixes, most severe first."""

    permission = "view_dashboard"
    section = "health"
    template = "distcron_app/health.html"
    poll_seconds = _CACHE_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        cached = diagnosis.get(changed=self.membership.changed)
        findings = cached.value
        order = (PROBLEM, WARNING, OK)
        shown = sorted(merge_passed(findings), key=lambda finding: order.index(finding.level))
        return {
            "read_at": self.read_at(cached),
            "rows": [(finding, self._link(finding)) for finding in shown],
            "problem_count": sum(finding.level == PROBLEM for finding in findings),
            "warning_count": sum(finding.level == WARNING for finding in findings),
        }

    def _link(self, finding: Finding) -> str:
        """Return the URL of what a check found, or "" if the user may open no such page."""
        page = _PAGES.get(finding.code) or _PAGES.get(finding.area)
        if finding.level == OK or page is None:
            return ""
        route, filters, subject_filter = page
        if not self.request.user.has_perm(f"distcron.{_PERMISSIONS[route]}"):
            return ""
        if subject_filter and finding.subject:
            filters = {**filters, subject_filter: finding.subject}
        return f"{page_url(route)}?{urlencode(filters)}".removesuffix("?")
