"""The duration and outcome charts of the schedule page.

Labels are HTML outside the SVG, so that they keep their size on narrow screens.
"""

import dataclasses
import itertools
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, date, datetime
from typing import Any

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.conf.routes import daily_runs_urls, page_url
from distcron_app.models import Deployment, Run
from distcron_app.queries.history.durations import PeriodMedian
from distcron_app.queries.history.statistics import DayCounts
from distcron_app.text.formatting import format_approximate, format_duration
from distcron_app.timetable.text.phrases import format_day

# A run is slow if it takes longer than this multiple of the median.
_SLOW_FACTOR = 3
_WIDTH, _HEIGHT, _PADDING = 600, 220, 9
# The y axis is scaled to at most this multiple of the p95, so that outliers do not flatten the
# other points.
_MAX_P95_FACTOR = 3
_ROUND_COUNTS = (1, 2, 3, 5, 10, 15, 20, 30, 45, 60, 100, 200, 300, 500, 1000)
_DAY_HEIGHT = 44
_MARK_HEIGHT = 9  # the release marker below a chart
# Point markers, centred on the origin: a dot, a ringed dot and a cross.
_DOT = "M-3 0a3 3 0 1 0 6 0a3 3 0 1 0 -6 0z"
_MARKS = {
    "good": _DOT,
    "slow": f"{_DOT}M-7 0a7 7 0 1 0 14 0a7 7 0 1 0 -14 0z",
    "bad": "M-4 -4l8 8m0 -8l-8 8",
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TimedRun:
    """One run in the duration chart, with the releases deployed since the previous run."""

    run: Run
    is_slow: bool
    releases: str = ""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Durations:
    """Duration statistics in seconds. ``rows`` are newest first."""

    median: float
    p95: float
    slow_threshold: float
    rows: Sequence[TimedRun]

    @property
    def slow_count(self) -> int:
        return sum(row.is_slow for row in self.rows)

    @property
    def has_failures(self) -> bool:
        return any(row.run.state != Run.State.SUCCEEDED for row in self.rows)

    @property
    def has_releases(self) -> bool:
        return any(row.releases for row in self.rows)

    @property
    def chart(self) -> SafeString:
        """Return a scatter plot with median and p95 lines and release markers.

        The newest run is on the right. Failed runs are crosses and slow runs have a ring.
        """
        longest = max((_seconds(row.run) for row in self.rows), default=0.0)
        scale = _Scale(min(longest, self.p95 * _MAX_P95_FACTOR))
        pitch = (_WIDTH - 2 * _PADDING) / max(len(self.rows) - 1, 1)

        runs = page_url("runs")
        levels = [("p50", scale.y(self.median), _WIDTH), ("p95", scale.y(self.p95), _WIDTH)]
        dots, releases = [], []
        for index, row in enumerate(self.rows):
            x, y = round(_WIDTH - _PADDING - index * pitch, 1), scale.y(_seconds(row.run))
            style = _style(row)
            dots.append((f"{runs}{row.run.pk}/", _title(row.run), style, x, y, _MARKS[style]))
            if row.releases:
                x = round(_WIDTH - _PADDING - (index + 0.5) * pitch, 1)
                triangle = _triangle(x, _HEIGHT - _MARK_HEIGHT)
                releases.append((_("New release: %s") % row.releases, x, _HEIGHT, triangle))
        shapes = format_html_join("", '<path class="dc-level dc-level--{}" d="M0 {}H{}"/>', levels)
        shapes += format_html_join(
            "",
            '<g class="dc-release"><title>{}</title><path class="dc-level" d="M{} {}V0"/>{}</g>',
            releases,
        )
        shapes += format_html_join(
            "",
            '<a href="{}" tabindex="-1"><title>{}</title>'
            '<path class="dc-dot dc-dot--{}" transform="translate({} {})" d="{}"/></a>',
            dots,
        )
        return scale.chart("dc-durations", _("Run durations"), shapes, longest)


@dataclasses.dataclass(frozen=True, slots=True)
class Drift:
    """The trend of a schedule's median duration.

    ``points`` has the medians of at least two periods, oldest first.
    """

    points: Sequence[PeriodMedian]

    @property
    def chart(self) -> SafeString:
        """Return a line chart on a time axis."""
        scale = _Scale(max(point.seconds for point in self.points))
        start, length = self.points[0].at, self.points[-1].at - self.points[0].at
        places = [
            (
                round(_PADDING + (at - start) / length * (_WIDTH - 2 * _PADDING), 1),
                scale.y(seconds),
                format_duration(seconds),
            )
            for at, seconds in self.points
        ]
        line = format_html('<polyline points="{}"/>', format_html_join(" ", "{},{}", places))
        dots = format_html_join(
            "", '<circle class="dc-dot" cx="{}" cy="{}" r="4"><title>{}</title></circle>', places
        )
        return scale.chart("dc-drift", _("Trend"), line + dots)


class _Scale:
    """A duration axis from zero, with two equal steps of a round length."""

    def __init__(self, seconds: float) -> None:
        half = max(seconds / 2, 0.001)
        unit = next(each for each in (86_400, 3600, 60, 1, 0.001) if each <= half)
        count = next(
            (each for each in _ROUND_COUNTS if each * unit >= half), math.ceil(half / unit)
        )
        self.top = 2 * count * unit

    def y(self, seconds: float) -> float:
        share = min(seconds / self.top, 1.0)
        return round(_HEIGHT - _PADDING - share * (_HEIGHT - 2 * _PADDING), 1)

    def chart(self, name: str, label: str, content: SafeString, longest: float = 0.0) -> SafeString:
        """Wrap the SVG shapes in ``content`` in a chart with grid lines and axis labels.

        ``name`` is its CSS class and ``label`` its accessible name. If ``longest`` (in seconds) is
        beyond the axis, the top label starts with "≥".
        """
        ticks = (self.top, self.top / 2)
        top, middle = (
            format_approximate(each) if 1 <= each < 60 else format_duration(each) for each in ticks
        )
        lines = ((self.y(each), _WIDTH) for each in (*ticks, 0))
        grid = format_html_join("", '<path class="dc-grid" d="M0 {}H{}"/>', lines)
        return format_html(
            '<div class="dc-scaled"><p class="dc-scale"><span>{}</span> <span>{}</span> '
            "<span>0</span></p>{}</div>",
            f"≥ {top}" if longest > self.top else top,
            middle,
            # Use role="group", because an element with role="img" must not contain links.
            _svg(name, _HEIGHT, label, grid + content, role="group"),
        )


def durations(runs: Sequence[Run], deployments: Sequence[Deployment] = ()) -> Durations:
    """Return the duration statistics of finished ``runs``, which are newest first.

    ``deployments`` are oldest first, and provide the chart's release markers.
    """
    seconds = sorted(map(_seconds, runs)) or [0.0]
    median, p95 = (seconds[(len(seconds) * share - 1) // 100] for share in (50, 95))
    slow_threshold = median * _SLOW_FACTOR
    return Durations(
        median=median,
        p95=p95,
        slow_threshold=slow_threshold,
        rows=[
            TimedRun(
                run=run,
                is_slow=_seconds(run) > slow_threshold,
                releases=_releases(deployments, before.started_at, run.started_at),
            )
            for run, before in zip(runs, [*runs[1:], *runs[-1:]], strict=True)
        ],
    )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StateCount:
    state: str
    label: str
    count: int


def outcomes(days: Iterable[DayCounts]) -> list[StateCount]:
    """Return the number of runs per state, omitting zeros."""
    totals = Counter[str]()
    for day in days:
        totals.update(day.states)
    return [
        StateCount(state=state, label=str(label), count=totals[state])
        for state, label in Run.State.choices
        if totals.get(state)
    ]


def outcomes_bar(counts: Sequence[StateCount]) -> SafeString:
    """Return a stacked bar of the outcomes, without labels."""
    total = sum(each.count for each in counts)
    parts, left = [], 0.0
    for each in counts:
        width = _WIDTH * each.count / total
        parts.append((each.state, round(left, 1), round(max(width, 2), 1)))
        left += width
    bars = format_html_join(
        "", '<rect class="dc-part dc-part--{}" x="{}" width="{}" height="14"/>', parts
    )
    label = ", ".join(f"{each.count} {each.label}" for each in counts)
    return _svg("dc-outcomes", 14, label, bars)


def releases_by_day(
    deployments: Iterable[Deployment], days: Iterable[DayCounts]
) -> dict[date, str]:
    """Return the releases deployed on each UTC day since the schedule's first run."""
    shown = {day.day for day in itertools.dropwhile(lambda day: not day.count, days)}
    by_day: dict[date, list[str]] = {}
    for each in deployments:
        day = each.at.astimezone(UTC).date()
        if day in shown:
            by_day.setdefault(day, []).append(each.release)
    return {day: ", ".join(releases) for day, releases in by_day.items()}


def daily_strip(
    days: Sequence[DayCounts], schedule_id: int, releases: Mapping[date, str] | None = None
) -> SafeString:
    """Return an SVG chart of outcomes, with a stacked column per day that links to its runs.

    Triangles mark releases. The days share a fixed width, so that the chart's height does not
    depend on their number.
    """
    pitch, runs = _WIDTH / len(days), daily_runs_urls((day.day for day in days), schedule_id)
    columns, marks = [], []
    for number, day in enumerate(days):
        columns.append((runs[day.day], *_column(number, pitch, day)))
        if releases and day.day in releases:
            title = f"{format_day(day.day, 'j M')}: {_('New release: %s') % releases[day.day]}"
            x = round((number + 0.5) * pitch - 0.5, 1)
            marks.append((title, _triangle(x, _DAY_HEIGHT + 1)))
    shapes = format_html_join("", '<a href="{}" tabindex="-1"><title>{}</title>{}</a>', columns)
    shapes += format_html_join("", '<g class="dc-release"><title>{}</title>{}</g>', marks)
    height = _DAY_HEIGHT + _MARK_HEIGHT + 1
    return _svg("dc-strip", height, _("Outcomes per day"), shapes, role="group")


def _column(number: int, pitch: float, day: DayCounts) -> tuple[str, SafeString]:
    """Return a day's tooltip and bars."""
    left, width, top = round(number * pitch, 1), round(pitch - 1, 1), 0.0
    parts: list[tuple[Any, ...]] = []
    # Failures go on top, with a minimum height so that they stay visible.
    for state in (*Run.BROKEN_STATES, "cancelled", "skipped", "succeeded"):
        if count := day.states.get(state, 0):
            height = min(max(_DAY_HEIGHT * count / day.count, 3), _DAY_HEIGHT - top)
            parts.append((state, left, round(top, 1), width, round(height, 1)))
            top += height
    if not parts:
        parts = [("none", left, _DAY_HEIGHT - 2, width, 2)]
    bars = format_html_join(
        "", '<rect class="dc-part dc-part--{}" x="{}" y="{}" width="{}" height="{}"/>', parts
    )
    ended = [f"{each.count} {each.label}" for each in outcomes([day])] or [_("no runs")]
    return f"{format_day(day.day, 'j M')}: {', '.join(ended)}", bars


def _releases(
    deployments: Iterable[Deployment], after: datetime | None, until: datetime | None
) -> str:
    """Return the releases deployed in ``(after, until]``."""
    if after is None or until is None:
        return ""
    return ", ".join(each.release for each in deployments if after < each.at <= until)


def _triangle(x: float, y: float) -> SafeString:
    """Return an upward triangle with its tip at ``(x, y)``."""
    return format_html('<path d="M{} {}l5 {}h-10z"/>', x, y, _MARK_HEIGHT)


def _style(row: TimedRun) -> str:
    if row.run.state != Run.State.SUCCEEDED:
        return "bad"
    return "slow" if row.is_slow else "good"


def _title(run: Run) -> str:
    return f"#{run.pk} {Run.State(run.state).label}, {format_duration(_seconds(run))}"


def _seconds(run: Run) -> float:
    return run.duration_seconds or 0.0


def _svg(name: str, height: int, label: str, content: SafeString, role: str = "img") -> SafeString:
    return format_html(
        '<svg class="dc-chart {}" viewBox="0 0 {} {}" role="{}" aria-label="{}">{}</svg>',
        *(name, _WIDTH, height, role, label, content),
    )
