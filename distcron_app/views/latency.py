"""The latency page: start delays, and the response times of the database and the locks."""

import bisect
import functools
from typing import Any

from distcron_app.clock import Clock
from distcron_app.lifecycle.history import totals
from distcron_app.queries.cluster.nodes import Membership, read_membership
from distcron_app.queries.locks.report import possibly_stuck_locks
from distcron_app.views.cache import QueryCache
from distcron_app.views.charting import last_hour
from distcron_app.views.lookups import visible_locks
from distcron_app.views.page import Page

_locks = QueryCache(possibly_stuck_locks, 10)
# Latencies are rounded up to these values, because exact ones would change the ETag on every poll.
_LATENCY_BUCKETS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 5000)


class LatencyPage(Page):
    permission = "view_dashboard"
    section = "latency"
    template = "distcron_app/latency.html"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        chart = last_hour.delay_chart(self.membership, self.tz)
        p99_ms = totals.sum_totals(chart.minutes).lag_p99_ms
        locks = visible_locks(self.request, lambda: _locks.get((), self.membership.now).value)
        levels = locks.levels if locks else ()
        return {
            "chart": chart,
            "p99_seconds": None if p99_ms is None else p99_ms / 1000,
            "is_p99_capped": p99_ms == totals.MAX_LAG_MS,
            "database_ms": _latency_bucket(self.database_ms),
            "held": locks,
            "levels": [(level, _latency_bucket(level.ping_ms)) for level in levels],
        }

    @functools.cached_property
    def membership(self) -> Membership:
        """Read the cluster membership and record the query time in ``database_ms``."""
        clock = Clock()
        started = clock.monotonic()
        members = read_membership()
        self.database_ms = (clock.monotonic() - started) * 1000
        return members


def _latency_bucket(milliseconds: float | None) -> int | None:
    """Round a latency up to one of ``_LATENCY_BUCKETS_MS``, at most the largest."""
    if milliseconds is None:
        return None
    index = bisect.bisect_left(_LATENCY_BUCKETS_MS, milliseconds)
    return _LATENCY_BUCKETS_MS[min(index, len(_LATENCY_BUCKETS_MS) - 1)]
