"""The heatmap of daily failure rates."""

import dataclasses
from collections.abc import Sequence
from datetime import date, timedelta

from django.utils.dates import WEEKDAYS_ABBR
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.conf.routes import daily_runs_urls
from distcron_app.timetable.text.phrases import format_day, group_digits
from distcron_app.views.charting.labels import LEGEND_SVG, outcome_text

_CELL = 20  # row height
# A day's failure rate is shown as one of five severity steps. These are the highest rates of steps
# 0 to 3; any higher rate is step 4.
_FAILURE_RATES = (0.0, 0.01, 0.05, 0.2)
# The fill height of a cell at each step.
_FILL_HEIGHTS = (0, 5, 9, 13, 17)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Day:
    """The runs that finished on a UTC day. ``bad`` counts failed and lost runs."""

    day: date
    count: int
    bad: int

    @property
    def step(self) -> int | None:
        """Return the severity from 0 (no failures) to 4, or None if nothing ran."""
        if not self.count:
            return None
        return sum(self.bad / self.count > share for share in _FAILURE_RATES)

    @property
    def text(self) -> str:
        summary = outcome_text(self.count, self.bad) if self.count else _("no runs")
        return f"{format_day(self.day, 'D j M Y')} · {summary}"


def heatmap(weeks: Sequence[Sequence[Day | None]], schedule: str = "") -> SafeString:
    """Return the heatmap as SVG, with a column per week and Monday at the top.

    Each day links to its runs, limited to the schedule with the key ``schedule`` if given. The fill
    height shows the failure rate. ``None`` in ``weeks`` is a future day.
    """
    width = 100 / len(weeks)
    cells, months = [], []
    for number, week in enumerate(weeks):
        x = f"{number * width:.3f}"
        days = [day for day in week if day]
        if days and days[0].day.day <= 7 and number < len(weeks) - 1:
            months.append((x, format_day(days[0].day, "M")))
        for weekday, day in enumerate(week):
            if day:
                cells.append((day, x, _CELL * weekday))
    runs = daily_runs_urls((day.day for day, _x, _top in cells), schedule)
    shapes = format_html_join(
        "",
        '<a href="{}" tabindex="-1"><title>{}</title>{}</a>',
        (
            (runs[day.day], day.text, _cell(day.step, x, top, f"{width * 0.86:.3f}"))
            for day, x, top in cells
        ),
    )
    return format_html(
        '<svg class="dc-days" width="100%" height="{}" aria-hidden="true">{}'
        '<g transform="translate(0 18)">{}</g></svg>',
        18 + 7 * _CELL,
        format_html_join(
            "", '<text class="dc-axis dc-axis--start" x="{}%" y="12">{}</text>', months
        ),
        shapes,
    )


def weeks_table(
    monday: date, weeks: Sequence[Sequence[Day | None]], schedule: str = ""
) -> SafeString:
    """Return the HTML rows of the table that is the heatmap's accessible alternative.

    The newest week comes first. ``monday`` is the first day of the oldest week.
    """
    none, names = SafeString('<span class="dc-none">–</span>'), [*map(str, WEEKDAYS_ABBR.values())]
    runs = daily_runs_urls((day.day for week in weeks for day in week if day), schedule)
    rows = []
    for number, week in reversed([*enumerate(weeks)]):
        cells = (
            (name, format_html(_RAN, runs[day.day], *_day_counts(day)))
            if day and day.count
            else (name, none)
            for name, day in zip(names, week, strict=True)
        )
        begin = format_day(monday + timedelta(weeks=number), "j M Y")
        rows.append((begin, format_html_join("", _WEEKDAY, cells)))
    return format_html_join("\n", '<tr><th scope="row">{}</th>{}</tr>', rows)


_WEEKDAY = '<td class="dc-number" data-label="{}">{}</td>'
_RAN = '<a href="{}">{}{}</a>'


def _day_counts(day: Day) -> tuple[str, str]:
    if not day.bad:
        return group_digits(day.count), ""
    failed = _("%s failed") % group_digits(day.bad)
    return group_digits(day.count), format_html('<span class="dc-bad"> · {}</span>', failed)


def day_legend() -> list[tuple[SafeString, str]]:
    """Return the heatmap's legend: a sample cell and a label for each range of failure rates."""
    labels = [_("no runs"), _("none failed")]
    labels += [_("up to %d %% failed") % round(100 * share) for share in _FAILURE_RATES[1:]]
    labels.append(_("higher failure rate"))
    steps = (None, *range(len(_FILL_HEIGHTS)))
    return [
        (format_html(LEGEND_SVG, "dc-days", 17, 17, _cell(step, "0", 0, "100")), text)
        for step, text in zip(steps, labels, strict=True)
    ]


def _cell(step: int | None, x: str, top: int, width: str) -> SafeString:
    side = _FILL_HEIGHTS[-1]
    boxes = [("dc-days__none" if step is None else "dc-days__ran", x, top, width, side)]
    if step:
        filled = _FILL_HEIGHTS[step]
        boxes.append(("dc-days__bad", x, top + side - filled, width, filled))
    shape = '<rect class="{}" x="{}%" y="{}" width="{}%" height="{}" rx="2"/>'
    return format_html_join("", shape, boxes)
