"""The health page, which runs the same checks as ``schedulerctl doctor``."""

from __future__ import annotations

from typing import Any

from distcron_app.checks.doctor import OK, PROBLEM, WARNING, Finding, diagnose, merge_passed
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import Page

_CACHE_SECONDS = 10
# Keep the Redis latency sample short, because a request waits for it.
_SAMPLE_SECONDS = 0.05


def _run_checks() -> list[Finding]:
    return diagnose(latency_seconds=_SAMPLE_SECONDS)


diagnosis = QueryCache(_run_checks, _CACHE_SECONDS)


class HealthPage(Page):
    """Show the health checks' findings with their consequences and fixes, most severe first."""

    permission = "view_dashboard"
    section = "health"
    template = "distcron_app/health.html"
    region = "distcron_app/_health.html"
    poll_seconds = _CACHE_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        cached = diagnosis.get(changed=self.membership.changed)
        findings = cached.value
        order = (PROBLEM, WARNING, OK)
        return {
            "read_at": self.read_at(cached),
            "findings": sorted(
                merge_passed(findings), key=lambda finding: order.index(finding.level)
            ),
            "problem_count": sum(finding.level == PROBLEM for finding in findings),
            "warning_count": sum(finding.level == WARNING for finding in findings),
        }
