"""The timeline chart: runs per node or per schedule."""

import dataclasses
import functools
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta, tzinfo
from html import escape
from urllib.parse import urlencode

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.clock import EPOCH
from distcron_app.conf.routes import page_url
from distcron_app.models import Run
from distcron_app.queries.history.timeline import Bar, Period, Row, Timeline, TimeRange
from distcron_app.views.charting.labels import LEGEND_SVG, outcome_text

_AXIS, _GAP = 24, 9  # height of the time axis; space below each row
# Heights in pixels of a row's name, of a lane (one line of bars within a row) and of a bar.
_NAME, _LANE, _THICKNESS = 19, 12, 8
# The maximum height of a column. Columns of run counts replace the bars if there are too many runs
# to draw.
_COLUMN = 30
_MIN_BAR_PERCENT = 0.25  # keeps short runs visible and clickable
# The axis uses the first interval that gives at most _MAX_TICKS ticks.
_TICK_INTERVALS = [timedelta(minutes=minutes) for minutes in (3, 10, 60, 240)]
_MAX_TICKS = 7
_STYLES: dict[str, SafeString] = {
    Run.State.SUCCEEDED: SafeString("good"),
    Run.State.FAILED: SafeString("bad"),
    Run.State.LOST: SafeString("lost"),
    Run.State.CANCELLED: SafeString("idle"),
}
_OPEN = SafeString("open")
# Markers at the end of a bar, so that states do not depend on colour alone.
_MARKS = {
    "bad": SafeString('<path d="M0 7l-4 5h8z"/>'),
    "lost": SafeString('<path d="M0 0l5 2-5 2 5 2-5 2z"/>'),
}
_HATCH = SafeString(
    '<defs><pattern id="dc-hatch" width="4" height="4" patternUnits="userSpaceOnUse" '
    'patternTransform="rotate(45)"><path d="M0 0v4"/></pattern></defs>'
)


def timeline(
    data: Timeline, captioned_rows: Iterable[tuple[Row, list[Caption]]], tz: tzinfo
) -> SafeString:
    """Return the timeline as SVG. ``captioned_rows`` is the result of ``captions()``.

    Each run is a linked bar: failed runs have a triangle, lost runs a jagged end, active runs are
    hollow, and overlapping runs are hatched. In an aggregated timeline, the red base of a column
    counts failed and lost runs.
    """
    peak = max((period.count for row in data.rows for period in row.periods), default=1)
    top, rows = _AXIS, []
    for row, row_captions in captioned_rows:
        if data.is_counted:
            shapes, height = _columns(row, row_captions, data.time_range, peak), _COLUMN
        else:
            shapes, height = _bars(row, row_captions, data.time_range), row.lanes * _LANE
        rows.append((top, row.name, _NAME, shapes))
        top += _NAME + height + _GAP
    return format_html(
        '<svg class="dc-timeline" width="100%" height="{}" aria-hidden="true">{}{}{}{}</svg>',
        top,
        _HATCH,
        _time_axis(data.time_range, tz, top),
        format_html_join(
            "",
            '<g transform="translate(0 {})"><line class="dc-grid" x2="100%" y1="-3" y2="-3"/>'
            '<text class="dc-timeline__name" y="13">{}</text>'
            '<g transform="translate(0 {})">{}</g></g>',
            rows,
        ),
        _now_marker(data.time_range, top),
    )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Caption:
    """The escaped description of a bar or column, for its tooltip and table row."""

    url: SafeString
    name: SafeString
    status: SafeString
    time_range: SafeString


def captions(data: Timeline, tz: tzinfo) -> Iterator[tuple[Row, list[Caption]]]:
    """Yield each timeline row with a ``Caption`` for each of its bars or columns."""
    runs = page_url("runs")
    # Cache the labels, because most of them repeat.
    state_label = functools.cache(_state)
    period_query = functools.cache(lambda start, end: urlencode(data.period_filter(start, end)))
    for row in data.rows:
        if data.is_counted:
            row_url = f"{runs}?{urlencode(data.filter_of(row), doseq=True)}"
            lines = [
                _period_caption(each, row, f"{row_url}&{period_query(each.start, each.end)}", tz)
                for each in row.periods
            ]
        else:
            lines = [
                _bar_caption(bar, state_label(bar.state, bar.overlaps), runs, tz)
                for bar in row.bars
            ]
        yield row, lines


def _bar_caption(bar: Bar, status: SafeString, runs: str, tz: tzinfo) -> Caption:
    began = f"{bar.started_at.astimezone(tz):%H:%M:%S}"
    ended = f"{bar.ended_at.astimezone(tz):%H:%M:%S}" if bar.ended_at else _("now")
    return Caption(
        url=SafeString(f"{runs}{bar.run_id}/"),
        name=SafeString(f"{escape(bar.schedule_name)} #{bar.run_id}"),
        status=status,
        time_range=SafeString(f"{began} – {ended}"),
    )


def _state(state: str, overlaps: bool) -> SafeString:
    label = str(_STATES[state])
    return SafeString(escape(_("%s, overlaps") % label if overlaps else label))


def table(captioned_rows: Iterable[tuple[Row, list[Caption]]]) -> SafeString:
    """Return the HTML rows of the table that is the timeline's accessible alternative."""
    return format_html_join(
        "\n",
        '<tr><th scope="row"><bdi>{}</bdi></th><td><a href="{}"><bdi>{}</bdi></a></td>'
        "<td>{}</td><td>{}</td></tr>",
        (
            (row.name, line.url, line.name, line.status, line.time_range)
            for row, row_captions in captioned_rows
            for line in row_captions
        ),
    )


def _period_caption(period: Period, row: Row, url: str, tz: tzinfo) -> Caption:
    begins, ends = (at.astimezone(tz) for at in (period.start, period.end))
    return Caption(
        url=SafeString(escape(url)),
        name=SafeString(escape(row.name)),
        status=SafeString(escape(outcome_text(period.count, period.bad))),
        time_range=SafeString(f"{begins:%H:%M} – {ends:%H:%M}"),
    )


_STATES = {state.value: state.label for state in Run.State}


def _bars(row: Row, row_captions: Sequence[Caption], time_range: TimeRange) -> SafeString:
    return format_html_join(
        "",
        '<a href="{}" tabindex="-1" class="dc-bar dc-bar--{}"><title>{} · {} · {}</title>'
        '<rect x="{}%" y="{}" width="{}%" height="{}"/>{}{}</a>',
        (_bar(bar, line, time_range) for bar, line in zip(row.bars, row_captions, strict=True)),
    )


def _bar(bar: Bar, line: Caption, time_range: TimeRange) -> tuple[str | float, ...]:
    start = 100 * time_range.position(bar.started_at)
    end = max(start + _MIN_BAR_PERCENT, 100 * time_range.position(bar.ended_at or time_range.now))
    style, y = _STYLES.get(bar.state, _OPEN), bar.lane * _LANE
    box = (round(start, 2), y, round(end - start, 2), _THICKNESS)
    overlay = mark = ""
    if bar.overlaps:
        overlay = format_html(_OVERLAP, *box)
    if style in _MARKS:
        mark = format_html(_MARK, f"{end:.2f}", y, _MARKS[style])
    return line.url, style, line.name, line.status, line.time_range, *box, overlay, mark


_OVERLAP = '<rect fill="url(#dc-hatch)" x="{}%" y="{}" width="{}%" height="{}"/>'
_MARK = '<svg x="{}%" y="{}" overflow="visible">{}</svg>'


def bar_legend() -> list[tuple[SafeString, str]]:
    """Return a sample bar and a label for each state."""
    box = ("2", 2, "80", _THICKNESS)
    shape = '<g class="dc-bar dc-bar--{}"><rect x="{}%" y="{}" width="{}%" height="{}"/>{}</g>'
    bars = []
    for state, style in [*_STYLES.items(), (Run.State.RUNNING, _OPEN)]:
        mark = format_html(_MARK, "82", 2, _MARKS[style]) if style in _MARKS else ""
        bars.append((format_html(shape, style, *box, mark), str(_STATES[state])))
    overlapping = format_html(shape, "good", *box, format_html(_OVERLAP, *box))
    bars.append((overlapping, _("overlaps an earlier run")))
    return [(format_html(LEGEND_SVG, "dc-timeline", 30, 15, bar), label) for bar, label in bars]


def _columns(
    row: Row, row_captions: Sequence[Caption], time_range: TimeRange, peak: int
) -> SafeString:
    parts = []
    for period, line in zip(row.periods, row_captions, strict=True):
        start, end = (100 * time_range.position(at) for at in (period.start, period.end))
        height = max(2, round(_COLUMN * period.count / peak))
        bad = min(height, max(3, round(_COLUMN * period.bad / peak))) if period.bad else 0
        width = max(_MIN_BAR_PERCENT, end - start - 0.1)
        column = _column_segment("good", start, _COLUMN - height, width, height - bad)
        if bad:
            column += _column_segment("bad", start, _COLUMN - bad, width, bad)
        parts.append((line.url, line.name, line.status, line.time_range, column))
    shape = '<a href="{}" tabindex="-1"><title>{} · {} · {}</title>{}</a>'
    return format_html_join("", shape, parts)


def _column_segment(style: str, x: float, y: int, width: float, height: int) -> SafeString:
    """Return the SVG rectangle for the failed or other runs of an aggregated column.

    The values are numbers and constants, so they need no escaping.
    """
    box = f'x="{x:.2f}%" y="{y}" width="{width:.2f}%" height="{height}"'
    return SafeString(f'<rect class="dc-bar--{style}" {box}/>')


def _time_axis(time_range: TimeRange, tz: tzinfo, height: int) -> SafeString:
    """Return grid lines and labels at round local times."""
    length = time_range.end - time_range.start
    step = next(step for step in _TICK_INTERVALS if length / step <= _MAX_TICKS)
    offset = time_range.start.astimezone(tz).utcoffset() or timedelta()
    at = time_range.start - (time_range.start - EPOCH + offset) % step + step
    lines = []
    while at < time_range.end:
        x = 100 * time_range.position(at)
        # Omit a label near the edge, where it would be clipped.
        text = f"{at.astimezone(tz):%H:%M}" if 3 < x < 97 else ""
        lines.append((f"{x:.2f}", _AXIS - 6, height, f"{x:.2f}", text))
        at += step
    return format_html_join(
        "",
        '<svg x="{}%" overflow="visible"><path class="dc-grid" d="M0 {}V{}"/></svg>'
        '<text class="dc-axis" x="{}%" y="12">{}</text>',
        lines,
    )


def _now_marker(time_range: TimeRange, height: int) -> SafeString:
    if not time_range.start < time_range.now < time_range.end:
        return SafeString("")
    return format_html(
        '<svg class="dc-now" x="{}%" overflow="visible"><path d="M0 {}V{}"/>'
        '<path d="M-4 {}h8l-4 5z"/></svg>',
        f"{100 * time_range.position(time_range.now):.2f}",
        *(_AXIS - 4, height, _AXIS - 9),
    )
