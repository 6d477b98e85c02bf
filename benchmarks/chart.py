"""Draw a horizontal bar chart as SVG.

The chart has its own background, so it is readable on light and dark pages. Labels stand above
their bars, so it fits a phone's screen.
"""

from collections.abc import Iterator, Sequence
from html import escape
from typing import NamedTuple

from benchmarks.verdicts import format_number

WIDTH = 420
MARGIN = 14
TITLE_HEIGHT = 40
ROW_HEIGHT = 42
BAR_HEIGHT = 14
# Leaves room for a value of six digits after the longest bar.
MAX_BAR_WIDTH = WIDTH - 2 * MARGIN - 64


class Bar(NamedTuple):
    label: str
    value: float
    is_highlighted: bool


def bar_chart(title: str, bars: Sequence[Bar]) -> str:
    """Return an SVG document. The bars are in the given order, on a linear scale from zero."""
    height = TITLE_HEIGHT + ROW_HEIGHT * len(bars) + MARGIN // 2
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
        f'viewBox="0 0 {WIDTH} {height}" role="img" '
        'font-family="Helvetica, Arial, sans-serif" font-size="15" fill="#1f2328">',
        f"<title>{escape(alt_text(title, bars))}</title>",
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" '
        'fill="#ffffff" stroke="#d1d9e0"/>',
        f'<text x="{MARGIN}" y="26" font-weight="bold">{escape(title)}</text>',
        *_rows(bars),
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def alt_text(title: str, bars: Sequence[Bar]) -> str:
    """Return the chart's content as text.

    >>> alt_text("Runs per second", [Bar("A", 1200, True), Bar("B", 80, False)])
    'Bar chart. Runs per second. A: 1,200. B: 80.'
    """
    values = " ".join(f"{bar.label}: {format_number(bar.value)}." for bar in bars)
    return f"Bar chart. {title}. {values}"


def _rows(bars: Sequence[Bar]) -> Iterator[str]:
    largest = max(bar.value for bar in bars)
    for number, bar in enumerate(bars):
        top = TITLE_HEIGHT + ROW_HEIGHT * number
        width = round(MAX_BAR_WIDTH * bar.value / largest)
        colour = "#0969da" if bar.is_highlighted else "#8c959f"
        yield f'<text x="{MARGIN}" y="{top + 13}">{escape(bar.label)}</text>'
        yield (
            f'<rect x="{MARGIN}" y="{top + 19}" width="{width}" height="{BAR_HEIGHT}" '
            f'fill="{colour}"/>'
        )
        yield (
            f'<text x="{MARGIN + width + 6}" y="{top + 31}" font-weight="bold">'
            f"{format_number(bar.value)}</text>"
        )
