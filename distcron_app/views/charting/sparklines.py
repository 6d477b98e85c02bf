"""Sparklines of a schedule's recent runs."""

import functools
import math
from collections import Counter
from collections.abc import Iterable, Sequence

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.models import Run
from distcron_app.queries.history.runs import BriefRun

SPARKLINE_RUNS = 40

_PITCH, _BAR_WIDTH = 4, 3
_MAX_BAR_HEIGHT, _MIN_BAR_HEIGHT = 20, 4
_HEIGHT = _MAX_BAR_HEIGHT + 6  # room for the failure marker
# Fallback colours, legible on light and dark backgrounds.
_FILLS = {"good": "#2f9d5f", "bad": "#e0483e", "idle": "#8a93a3", "open": "none"}
_STYLES: dict[str, str] = {
    Run.State.SUCCEEDED: "good",
    Run.State.FAILED: "bad",
    Run.State.LOST: "bad",
    Run.State.CANCELLED: "idle",
    Run.State.SKIPPED: "idle",
}
_LABELS = dict(Run.State.choices)


def sparkline(runs: Iterable[BriefRun]) -> SafeString:
    """Return a 160 x 26 SVG of the latest runs, or "" if there are none.

    ``runs`` are newest first and drawn from the right. Height shows duration, and shape shows
    state:

    - succeeded: a solid bar
    - failed or lost: a solid bar above a triangle
    - cancelled or skipped: a dot
    - unfinished: a hollow bar

    The ``<title>`` is a summary for tooltips and screen readers. Stylesheets can override the
    colours through the ``dc-spark__*`` classes.
    """
    recent = list(runs)[:SPARKLINE_RUNS]
    if not recent:
        return SafeString("")
    durations = [run.duration_seconds or 0.0 for run in recent]
    scale = _MAX_BAR_HEIGHT / (max(durations) or math.inf)
    shapes: dict[str, list[str]] = {}
    for index, run in enumerate(recent):
        style = _STYLES.get(run.state, "open")
        height = max(_MIN_BAR_HEIGHT, round(scale * durations[index]))
        shapes.setdefault(style, []).append(_shape(style, index, height))
    paths = format_html_join(
        "",
        '<path class="dc-spark__{}" fill="{}"{} d="{}"/>',
        (
            (style, _FILLS[style], _OUTLINE if style == "open" else "", "".join(parts))
            for style, parts in shapes.items()
        ),
    )
    return format_html(
        '<svg class="dc-spark" width="{0}" height="{1}" viewBox="0 0 {0} {1}" role="img">'
        "<title>{2}</title>{3}</svg>",
        SPARKLINE_RUNS * _PITCH,
        _HEIGHT,
        _summary(recent),
        paths,
    )


_OUTLINE = SafeString(' stroke="#3d83d6"')


@functools.cache
def _shape(style: str, index: int, height: int) -> str:
    """Return the path data of one run. ``index`` 0 is the newest.

    There are about 2,000 possible shapes, which bounds the cache.
    """
    left = (SPARKLINE_RUNS - 1 - index) * _PITCH
    if style == "idle":
        return f"M{left} {_MAX_BAR_HEIGHT - 1.5}a1.5 1.5 0 1 0 3 0a1.5 1.5 0 1 0 -3 0z"
    if style == "open":
        return f"M{left + 0.5} {_MAX_BAR_HEIGHT - 0.5}v{1 - height}h{_BAR_WIDTH - 1}v{height - 1}z"
    bar = f"M{left} {_MAX_BAR_HEIGHT}v{-height}h{_BAR_WIDTH}v{height}z"
    return bar if style == "good" else f"{bar}m-0.5 5l2 -3.5l2 3.5z"


def _summary(recent: Sequence[BriefRun]) -> str:
    counts = Counter([run.state for run in recent])
    listed = ", ".join([f"{count} {_LABELS[state]}" for state, count in counts.most_common()])
    text = ngettext("Last run: %(states)s.", "Last %(count)d runs: %(states)s.", len(recent))
    summary = text % {"count": len(recent), "states": listed}
    if len(recent) == 1:
        return summary
    newest = _("Latest: %s.") % _LABELS[recent[0].state]
    return f"{summary} {newest}"
