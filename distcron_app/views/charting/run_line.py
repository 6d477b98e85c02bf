"""A chart of one run's attempts, to scale, from its due time to its end."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.models import Attempt, Run

_WIDTH, _HEIGHT = 1000, 26
_MIN_BAR_WIDTH = 3  # keeps a short attempt visible next to a long one
# The bar of a running attempt grows in steps, so that the ETag does not change on every poll.
_STEP = timedelta(seconds=5)
_STYLES = {
    Run.State.SUCCEEDED: "good",
    Run.State.FAILED: "bad",
    Run.State.LOST: "bad",
    Run.State.RUNNING: "busy",
}


class _Span(NamedTuple):
    """The bar of one attempt."""

    start: datetime
    end: datetime
    style: str
    label: str


def run_line(run: Run, attempts: Sequence[Attempt], now: datetime) -> SafeString:
    """Return the chart as SVG, or "" if the run has not started.

    ``attempts`` are the finished attempts; those before a manual retry are omitted. Each is a bar,
    half as high if it failed. The thin line is waiting time.
    """
    spans = list(_spans(run, attempts, now))
    if not spans:
        return SafeString("")
    begin = min(run.due_at, spans[0].start)
    total: timedelta = max(max(span.end for span in spans) - begin, timedelta(milliseconds=1))

    def to_x(at: datetime) -> int:
        share: float = (at - begin) / total
        return round(_WIDTH * share)

    bars = format_html_join(
        "",
        '<rect class="dc-line__{}" x="{}" y="{}" width="{}" height="{}"><title>{}</title></rect>',
        (
            (
                span.style,
                min(to_x(span.start), _WIDTH - _MIN_BAR_WIDTH),
                _HEIGHT // 2 if span.style == "bad" else 0,
                max(_MIN_BAR_WIDTH, to_x(span.end) - to_x(span.start)),
                _HEIGHT // 2 if span.style == "bad" else _HEIGHT,
                span.label,
            )
            for span in spans
        ),
    )
    return format_html(
        '<svg class="dc-line" viewBox="0 0 {0} {1}" preserveAspectRatio="none" role="img" '
        'aria-label="{2}"><rect class="dc-line__wait" x="0" y="{3}" width="{0}" height="2"/>{4}'
        "</svg>",
        _WIDTH,
        _HEIGHT,
        "; ".join(span.label for span in spans),
        _HEIGHT - 2,
        bars,
    )


def _spans(run: Run, attempts: Sequence[Attempt], now: datetime) -> Iterator[_Span]:
    first = run.first_started_at
    for attempt in attempts:
        if attempt.started_at and (first is None or attempt.started_at >= first):
            label = _label(attempt.number, str(attempt.get_reason_display()))
            yield _Span(attempt.started_at, attempt.ended_at, "bad", label)
    # Draw no bar for a requeued run: its start time is still that of its previous attempt.
    if run.started_at is None or run.is_waiting:
        return
    end = run.finished_at or max(run.started_at, now - (now - run.started_at) % _STEP)
    style = _STYLES.get(Run.State(run.state), "idle")
    yield _Span(run.started_at, end, style, _label(run.attempt, str(run.get_state_display())))


def _label(number: int, outcome: str) -> str:
    return _("Attempt %(number)d: %(ending)s") % {"number": number, "ending": outcome}
