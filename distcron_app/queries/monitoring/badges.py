"""A schedule's status badge (SVG) and iCalendar feed, and the signatures for their URLs."""

import unicodedata
from datetime import datetime
from urllib.parse import quote

from django.core.signing import BadSignature, Signer
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import pgettext
lazy import icalendar

from distcron_app.models import Schedule
from distcron_app.models.predictions import Prediction
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.history.last_outcomes import read_last_outcomes
from distcron_app.queries.history.runs import newest_runs
from distcron_app.queries.history.statistics import count_consecutive_failures
from distcron_app.text.formatting import LATENESS_LABELS

_RUNS_READ = 20
_FEED_RUNS = 50
# Each color has a contrast ratio of at least 4.5:1 with white text.
_GREEN, _RED, _AMBER, _GREY = "#1a7a41", "#c02a25", "#955800", "#596170"
_MAX_NAME_LENGTH = 40
_HEIGHT, _PADDING = 20, 6
# Approximate character widths in an 11 px sans serif; textLength fits the text to their sum.
_NARROW, _NORMAL, _WIDE, _EAST_ASIAN = 3.8, 6.6, 8.8, 11.0


def signature(name: str, schedule: Schedule) -> str:
    """Return the signature in the URL of a schedule's badge or feed. It depends on SECRET_KEY.

    ``name`` is "badge" or "feed".
    """
    return _signer(name).signature(str(schedule.pk))


def is_signed(name: str, schedule: Schedule, candidate: str) -> bool:
    """Return whether the signature is valid, also accepting SECRET_KEY_FALLBACKS."""
    try:
        _signer(name).unsign(f"{schedule.pk}:{candidate}")
    except BadSignature:
        return False
    return True


def badge(schedule: Schedule, verdict: str = "") -> SafeString:
    """Render the schedule's name and status as SVG, in three queries.

    ``verdict`` says whether the schedule is blocked or late, and comes from
    ``Verdicts.state_of()``.
    """
    state, colour = _state(schedule, verdict)
    name = schedule.name
    if len(name) > _MAX_NAME_LENGTH:
        name = f"{name[: _MAX_NAME_LENGTH - 1]}…"
    left, right = _width(name) + 2 * _PADDING, _width(state) + 2 * _PADDING
    return format_html(
        '<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" role="img" '
        'aria-label="{name}: {state}"><title>{name}: {state}</title>'
        '<rect width="{width}" height="{height}" rx="3" fill="{colour}"/>'
        '<path d="M3 0H{left}V{height}H3a3 3 0 0 1 -3 -3V3a3 3 0 0 1 3 -3z" fill="#3b414d"/>'
        '<g fill="#fff" font-family="Verdana,DejaVu Sans,Geneva,sans-serif" font-size="11">'
        '<text x="{padding}" y="14" textLength="{name_width}">{name}</text>'
        '<text x="{state_x}" y="14" textLength="{state_width}">{state}</text></g></svg>',
        width=left + right,
        height=_HEIGHT,
        padding=_PADDING,
        left=left,
        name=name,
        name_width=left - 2 * _PADDING,
        state=state,
        state_x=left + _PADDING,
        state_width=right - 2 * _PADDING,
        colour=colour,
    )


def feed(schedule: Schedule, now: datetime) -> str:
    """Render the next runs as iCalendar (RFC 5545), with a stable UID per scheduled time."""
    calendar = icalendar.Calendar(version="2.0", prodid="-//distcron//EN")
    delayed = Prediction(schedule, now).catch_up
    for at in schedule.upcoming(_FEED_RUNS):
        if schedule.excluded(at):
            continue
        event = icalendar.Event()
        event.add("uid", f"{quote(schedule.key, safe='')}-{at:%Y%m%dT%H%M%SZ}@distcron")
        event.add("dtstamp", now)
        event.add("dtstart", delayed.get(at, at))
        event.add("summary", " ".join(schedule.name.split()))
        calendar.add_component(event)
    return str(calendar.to_ical(), "utf-8")


def _state(schedule: Schedule, verdict: str) -> tuple[str, str]:
    """Return the most important status and its color."""
    if verdict == "blocked":
        return pgettext("state", "blocked"), _RED
    if not schedule.runs_here:
        return pgettext("state", "other environment"), _GREY
    if schedule.state == Schedule.State.INVALID:
        return str(schedule.get_state_display()), _RED
    if schedule.state == Schedule.State.PAUSED:
        return str(schedule.state_label), _GREY
    last = read_last_outcomes(schedule.pk)
    if last.is_failing:
        runs = newest_runs([schedule.pk], _RUNS_READ).get(schedule.pk, [])
        failures = count_consecutive_failures(runs)
        text = pgettext("state", "failing")
        return (f"{text} ×{failures}" if failures > 1 else text), _RED
    if verdict:
        return str(LATENESS_LABELS[verdict]), _AMBER if verdict == "overdue" else _GREY
    if find_dropped([schedule.pk]):
        return pgettext("state", "runs dropped"), _AMBER
    if schedule.state == Schedule.State.EXHAUSTED:
        return str(schedule.get_state_display()), _GREY
    return (_("ok"), _GREEN) if last.success or last.failure else (_("never ran"), _GREY)


def _width(text: str) -> int:
    """Estimate the text's width in pixels."""
    return round(sum(map(_character_width, text)))


def _character_width(character: str) -> float:
    if unicodedata.east_asian_width(character) in "FW":
        return _EAST_ASIAN
    if character in " .,:;!|'`()[]/ijlftrI":
        return _NARROW
    return _WIDE if character in "mwMW@%×" or character.isupper() else _NORMAL


def _signer(name: str) -> Signer:
    return Signer(salt=f"distcron.{name}")
