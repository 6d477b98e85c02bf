"""The overview page: cluster health, problems, and active and upcoming runs."""

from __future__ import annotations

import bisect
import functools
import json
from collections.abc import Sequence
from datetime import datetime, tzinfo
from typing import Any

from django.utils.html import escape, format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app import operations
from distcron_app.clock import Clock
from distcron_app.errors import ConfigurationError
from distcron_app.lifecycle.history.totals import MAX_LAG_MS
from distcron_app.models import Run
from distcron_app.models.zones import zone_or_default
from distcron_app.queries import overview, run_explanations
from distcron_app.queries.locks import STUCK, LockReport, possibly_stuck_locks
from distcron_app.queries.nodes import Membership, read_membership
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import DEFAULT_POLL_SECONDS, Page

_overview = QueryCache(overview.overview, DEFAULT_POLL_SECONDS * 0.75)
_possibly_stuck_locks = QueryCache(possibly_stuck_locks, 10)
# Exact latencies would change the ETag on every poll.
_LATENCY_BUCKETS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 5000)


class OverviewPage(Page):
    permission = "view_dashboard"
    section = "overview"
    template = "distcron_app/overview.html"
    region = "distcron_app/_overview.html"
    survives_outage = True

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        members = self.membership
        cached = _overview.get(members, self._read_locks, changed=members.changed)
        summary = cached.value
        locks = summary.locks if self.request.user.has_perm(operations.VIEW_LOCK) else None
        stuck = [lock for lock in locks.locks if lock.verdict == STUCK] if locks else []
        levels = (
            [(level, _latency_bucket(level.ping_ms)) for level in locks.levels] if locks else []
        )
        return {
            "overview": summary,
            "held": locks,
            "read_at": self.read_at(cached),
            "alive": len(members.alive) + len(members.sleeping),
            "known": len(members.alive) + len(members.sleeping) + len(members.silent),
            "heartbeat_at": members.last_seen_at,
            # The count is unknown if a lock level is unavailable.
            "stuck": len(stuck) if stuck or (locks and not locks.unknown) else None,
            "levels": levels,
            "database_ms": _latency_bucket(self.database_ms),
            "is_healthy": summary.health.is_healthy,
            "is_quiet": not any(minute.ran or minute.skipped for minute in summary.minutes),
            "delay_units": json.dumps(_delay_units()),
            "delay_cap_seconds": MAX_LAG_MS / 1000
            if any(minute.lag_p99_ms == MAX_LAG_MS for minute in summary.minutes)
            else None,
            "minute_rows": _minute_rows(summary, zone_or_default(self.display.zone)),
        }

    def _read_locks(self, claimed: Sequence[Run], now: datetime) -> LockReport:
        try:
            return _possibly_stuck_locks.get(claimed, now, changed=self.membership.changed).value
        except ConfigurationError:
            return LockReport(levels=(), locks=())  # reported on the locks page

    @functools.cached_property
    def membership(self) -> Membership:
        """Read the cluster membership and record the query time in ``database_ms``."""
        clock = Clock()
        started = clock.monotonic()
        members = read_membership()
        self.database_ms = (clock.monotonic() - started) * 1000
        return members


def _minute_rows(summary: overview.Overview, tz: tzinfo) -> SafeString:
    """Render one table row per minute, with deployments. overview.js charts these rows.

    A template loop over these cells would double the page's render time.
    """
    releases: dict[datetime, list[str]] = {}
    for deployment in summary.deployments:
        releases.setdefault(deployment.at.replace(second=0, microsecond=0), []).append(
            deployment.release
        )
    labels = (
        *(_("Finished"), _("Failed"), _("Skipped")),
        *(_("Median (ms)"), _("p99 (ms)")),
    )
    cells = [f'<td class="dc-number" data-label="{escape(label)}">' for label in labels]
    rows = []
    for minute in summary.minutes:
        release = ""
        if summary.deployments:
            names = run_explanations.escape_control_characters(
                ", ".join(releases.get(minute.start, ()))
            )
            marker = format_html("<bdi>▲ {}</bdi>", names) if names else ""
            release = format_html('<td data-label="{}">{}</td>', _("Release"), marker)
        lags = (_rounded(minute.lag_p50_ms), _rounded(minute.lag_p99_ms))
        numbers = (minute.ran, minute.failed + minute.lost, minute.skipped, *lags)
        row = "".join(f"{cell}{number}</td>" for cell, number in zip(cells, numbers, strict=True))
        at, time = int(minute.start.timestamp()), f"{minute.start.astimezone(tz):%H:%M}"
        rows.append(f'<tr data-at="{at}"><th scope="row">{time}</th>{release}{row}</tr>')
    return SafeString("\n".join(rows))


def _delay_units() -> list[tuple[int, str]]:
    """Return the units of the delay chart, largest first, as milliseconds and a format."""
    return [(3_600_000, _("%s h")), (60_000, _("%s min")), (1000, _("%s s")), (1, _("%s ms"))]


def _rounded(milliseconds: float | None) -> int | str:
    if milliseconds == MAX_LAG_MS:
        return format_html("{} {}", _("at least"), MAX_LAG_MS)
    return "" if milliseconds is None else round(milliseconds)


def _latency_bucket(milliseconds: float | None) -> int | None:
    """Round a latency up to its bucket."""
    if milliseconds is None:
        return None
    index = bisect.bisect_left(_LATENCY_BUCKETS_MS, milliseconds)
    return _LATENCY_BUCKETS_MS[min(index, len(_LATENCY_BUCKETS_MS) - 1)]
