"""The chart of expected starts over the next 24 hours, and its table."""

import itertools
from collections.abc import Iterable, Sequence
from datetime import datetime, tzinfo

from django.utils import formats
from django.utils.html import escape, format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.conf.routes import period_query
from distcron_app.queries.scheduling.forecast import Load, local_hour
from distcron_app.timetable.text.phrases import group_digits

MINUTE_COLUMNS = [f"{minute:02}" for minute in range(0, 60, 5)]
_TOP_MARGIN = 24
_MAX_LOAD_HEIGHT = 110


def load_chart(
    intervals: Sequence[Load], slots: int, tz: tzinfo, chosen: tuple[datetime, datetime] | None
) -> SafeString:
    """Return the SVG bar chart of expected starts. Each interval's column links to its runs.

    ``chosen`` is the period selected in the filters, which is shaded. ``slots`` is the number of
    runs that the cluster can execute at once, or 0 if unknown. If more than ``slots`` schedules
    start together, their column has a triangle, and that capacity is drawn as a line.
    """
    top = max([1, *(period.most for period in intervals)])
    width = 100 / len(intervals)
    columns, marks, axis = [], [], []
    for number, period in enumerate(intervals):
        x, height = f"{number * width:.3f}", max(1, round(_MAX_LOAD_HEIGHT * period.most / top, 1))
        local = period.start.astimezone(tz)
        if period.most:
            is_over = bool(slots) and period.together > slots
            style = "dc-load--over" if is_over else "dc-load"
            text = f"{local:%H:%M} · {period.most}"
            box = (
                f'x="{x}%" y="{_TOP_MARGIN + _MAX_LOAD_HEIGHT - height}" width="{width * 0.8:.3f}%"'
            )
            columns.append(
                f'<a href="{escape(period_query(period.start, period.end))}" tabindex="-1">'
                f'<title>{text}</title><rect class="dc-load__target" x="{x}%" y="{_TOP_MARGIN}" '
                f'width="{width:.3f}%" height="{_MAX_LOAD_HEIGHT}"/>'
                f'<rect class="{style}" {box} height="{height}"/></a>'
            )
            if is_over:
                middle = f"{(number + 0.4) * width:.3f}"
                marks.append((middle, _TOP_MARGIN + _MAX_LOAD_HEIGHT - height - 8))
        if local.minute == 0 and local.hour % 3 == 0 and 2 < number * width < 98:
            axis.append((x, f"{local:%H:%M}"))
    line = ""
    if marks:
        y = round(_TOP_MARGIN + _MAX_LOAD_HEIGHT * (1 - slots / top), 1)
        line = format_html('<rect class="dc-load__slots" width="100%" height="1.5" y="{}"/>', y)
    return format_html(
        '<svg class="dc-loads" width="100%" height="{}" aria-hidden="true">'
        '<text class="dc-axis dc-axis--start" y="{}">{}</text>{}{}{}{}{}</svg>',
        _TOP_MARGIN + _MAX_LOAD_HEIGHT + 20,
        _TOP_MARGIN - 8,
        _("Peak: %s") % group_digits(top),
        _band(intervals, *chosen) if chosen else "",
        # The columns are safe without escaping: they contain only numbers, constants and an escaped
        # URL.
        SafeString("".join(columns)),
        line,
        format_html_join(
            "",
            '<svg class="dc-load--over" x="{}%" y="{}" overflow="visible">'
            '<path d="M-4 5h8l-4 -6z"/></svg>',
            marks,
        ),
        format_html_join(
            "",
            '<text class="dc-axis" x="{}%" y="{}">{}</text>',
            ((x, _TOP_MARGIN + _MAX_LOAD_HEIGHT + 15, text) for x, text in axis),
        ),
    )


def _band(intervals: Sequence[Load], start: datetime, end: datetime) -> str:
    """Return the SVG rectangle that shades the columns from ``start`` to ``end``, or ""."""
    inside = [n for n, period in enumerate(intervals) if period.start < end and start < period.end]
    if not inside:
        return ""
    return format_html(
        '<rect class="dc-load__chosen" x="{}%" width="{}%" y="{}" height="{}"/>',
        f"{100 * inside[0] / len(intervals):.3f}",
        f"{100 * len(inside) / len(intervals):.3f}",
        _TOP_MARGIN - 4,
        _MAX_LOAD_HEIGHT + 4,
    )


def hour_rows(loads: Iterable[Load], tz: tzinfo) -> SafeString:
    """Render one table row per hour: the peak of each five minutes, then the run total.

    A template loop is too slow for this many cells.
    """

    rows = []
    for (begin, _offset), group in itertools.groupby(loads, lambda x: local_hour(x.start, tz)):
        hour_loads = list(group)
        cells: dict[str, int | str] = {f":{five}": "" for five in MINUTE_COLUMNS}
        for load in hour_loads:
            cells[f":{MINUTE_COLUMNS[load.start.astimezone(tz).minute // 5]}"] = load.most
        cells[escape(_("Runs"))] = sum(load.count for load in hour_loads)
        row = "".join(
            f'<td class="dc-number" data-label="{label}">{number}</td>'
            for label, number in cells.items()
        )
        name = f"{escape(formats.date_format(begin, 'D j M'))} {begin:%H:%M}"
        url = escape(period_query(hour_loads[0].start, hour_loads[-1].end))
        rows.append(f'<tr><th scope="row"><a href="{url}">{name}</a></th>{row}</tr>')
    return SafeString("\n".join(rows))
