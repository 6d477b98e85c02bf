"""The charts of the last hour.

The server renders a table with a row per minute, from which overview.js draws each chart.
"""

import dataclasses
import json
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta, tzinfo
from typing import NamedTuple

from django.utils.html import escape, format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.lifecycle.history.totals import MAX_LAG_MS, Totals, per_minute
from distcron_app.models import Deployment
from distcron_app.queries.cluster.nodes import Membership, deployments_since
from distcron_app.queries.history.statistics import with_stored_failures
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.views.cache import QueryCache
from distcron_app.views.page import DEFAULT_POLL_SECONDS

_MINUTES = 60


class Column(NamedTuple):
    """One data series of a chart. overview.js selects its style by ``name``."""

    name: str
    heading: str
    legend: str
    value: Callable[[Totals], int | str]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Chart:
    """A chart of the last hour, with one value per minute in each series.

    ``units`` is JSON that lists the units of a duration axis. ``cap_seconds`` is the largest delay
    that can be recorded, and is set only if a value has reached it.
    """

    title: str
    columns: Sequence[Column]
    minutes: Sequence[Totals]
    deployments: Sequence[Deployment]
    tz: tzinfo
    is_empty: bool
    units: str = ""
    cap_seconds: float | None = None

    @property
    def rows(self) -> SafeString:
        """Render the table's rows. A template loop would double the page's render time."""
        releases: dict[datetime, list[str]] = {}
        for deployment in self.deployments:
            start = deployment.at.replace(second=0, microsecond=0)
            releases.setdefault(start, []).append(deployment.release)
        labels = [escape(column.heading) for column in self.columns]
        rows = []
        for minute in self.minutes:
            cells = _release_cell(releases.get(minute.start, ())) if releases else ""
            for label, column in zip(labels, self.columns, strict=True):
                cells += f'<td class="dc-number" data-label="{label}">{column.value(minute)}</td>'
            at, time = int(minute.start.timestamp()), f"{minute.start.astimezone(self.tz):%H:%M}"
            rows.append(f'<tr data-at="{at}"><th scope="row">{time}</th>{cells}</tr>')
        return SafeString("\n".join(rows))


def runs_chart(members: Membership, tz: tzinfo) -> Chart:
    """Return the chart of succeeded, failed and skipped runs."""
    minutes, deployments = _last_hour.get(members, changed=members.changed).value
    return Chart(
        title=_("Runs per minute (last hour)"),
        columns=[
            Column("ended", _("Succeeded"), _("Succeeded"), lambda minute: minute.succeeded),
            Column("failed", _("Failed"), _("Failed"), lambda minute: minute.failed + minute.lost),
            Column("skipped", _("Skipped"), _("Skipped"), lambda minute: minute.skipped),
        ],
        minutes=minutes,
        deployments=deployments,
        tz=tz,
        is_empty=not any(minute.ran - minute.cancelled or minute.skipped for minute in minutes),
    )


def delay_chart(members: Membership, tz: tzinfo) -> Chart:
    """Return the chart of the median and p99 start delays."""
    minutes, deployments = _last_hour.get(members, changed=members.changed).value
    is_capped = any(minute.lag_p99_ms == MAX_LAG_MS for minute in minutes)
    units = [(3_600_000, _("%s h")), (60_000, _("%s min")), (1000, _("%s s")), (1, _("%s ms"))]
    return Chart(
        title=_("Start delay (last hour)"),
        columns=[
            Column("p50", _("Median (ms)"), _("Median"), lambda minute: _delay(minute.lag_p50_ms)),
            Column("p99", _("p99 (ms)"), "p99", lambda minute: _delay(minute.lag_p99_ms)),
        ],
        minutes=minutes,
        deployments=deployments,
        tz=tz,
        is_empty=not any(any(minute.lags) for minute in minutes),
        units=json.dumps(units),
        cap_seconds=MAX_LAG_MS / 1000 if is_capped else None,
    )


def _read_last_hour(members: Membership) -> tuple[Sequence[Totals], Sequence[Deployment]]:
    since = members.now - timedelta(minutes=_MINUTES)
    minutes = with_stored_failures(per_minute(members.now, _MINUTES))
    return minutes, deployments_since(members, since)


_last_hour = QueryCache(_read_last_hour, DEFAULT_POLL_SECONDS * 0.75)


def _release_cell(releases: Sequence[str]) -> str:
    names = escape_control_characters(", ".join(releases))
    marker = format_html("<bdi>▲ {}</bdi>", names) if names else ""
    return format_html('<td data-label="{}">{}</td>', _("Release"), marker)


def _delay(milliseconds: float | None) -> int | str:
    if milliseconds == MAX_LAG_MS:
        return format_html("{} {}", _("at least"), MAX_LAG_MS)
    return "" if milliseconds is None else round(milliseconds)
