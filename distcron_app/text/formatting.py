"""Durations, state icons, hints and errors, shared by the pages and the command line."""

import re
from datetime import datetime
from typing import Any, NamedTuple

from django.conf import settings
from django.utils import formats
from django.utils.translation import gettext as _
from django.utils.translation import ngettext, pgettext_lazy

from distcron_app.text.language import in_own_language

_MINUTE, _HOUR, _DAY, _WEEK = 60, 3_600, 86_400, 604_800
_MONTH, _YEAR = 30.44 * _DAY, 365.25 * _DAY
# What can forge a line, move the cursor or reorder the text in a terminal, and lone surrogates.
# JSON escapes the first 32 control characters by itself.
_RAW_IN_JSON = "\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_CONTROLS = re.compile(f"[\x00-\x1f{_RAW_IN_JSON}]")
_JSON_CONTROLS = re.compile(f"[{_RAW_IN_JSON}]")
_COMMAND = re.compile(r"(?<=: )(?:python manage\.py|celery) .+$")


class StateIcon(NamedTuple):
    """A state's text symbol, terminal color and SVG markup (stroked, 16 by 16)."""

    symbol: str
    color: str
    svg: str


_CHECK = '<path d="M3.5 8.5l3 3 6-7"/>'
_CROSS = '<path d="M4 4l8 8M12 4l-8 8"/>'
_RING = '<circle cx="8" cy="8" r="5.5"/>'
_TRIANGLE = '<path d="M8 2L14.5 13.5h-13zM8 6.5v3M8 11.5v.2"/>'
_CLOCK = '<circle cx="8" cy="8" r="6"/><path d="M8 4.5V8l2.5 1.5"/>'

_OK = StateIcon("✔", "green", _CHECK)
_ERROR = StateIcon("✖", "red", _CROSS)
_WARNING = StateIcon("⚠", "yellow", _TRIANGLE)
_WAITING = StateIcon("○", "cyan", _CLOCK)
_DELAYED = StateIcon("○", "yellow", _CLOCK)
_PAUSED = StateIcon("⏸", "yellow", '<path d="M5.5 3.5v9M10.5 3.5v9"/>')
_UNKNOWN = StateIcon("○", "grey", _RING)

LATENESS_LABELS = {
    "overdue": pgettext_lazy("state", "overdue"),
    "in_turn": pgettext_lazy("state", "waiting its turn"),
    "in_maintenance": pgettext_lazy("state", "in maintenance"),
}
STATE_ICONS = {
    # Schedules and backfills
    "active": StateIcon("●", "green", _CHECK),
    "paused": _PAUSED,
    "pause_ended": _WAITING,
    "exhausted": StateIcon("■", "grey", '<path d="M4 3v10M4 3.5h8l-2 2.5 2 2.5H4"/>'),
    "invalid": StateIcon("⚠", "red", _CROSS),
    "failing": _ERROR,
    "overdue": _WARNING,
    "in_turn": _WAITING,
    "in_maintenance": _PAUSED,
    "blocked": _WARNING,
    "dropped": _WARNING,
    "elsewhere": StateIcon("○", "grey", f'{_RING}<path d="M5.5 8h5"/>'),
    "done": _OK,
    # Runs
    "queued": _WAITING,
    "claimed": StateIcon("○", "cyan", _RING),
    "running": StateIcon("▶", "cyan", '<path d="M5 3.5l7 4.5-7 4.5z"/>'),
    "over_limit": StateIcon("⚠", "yellow", _CLOCK),
    "succeeded": _OK,
    "failed": _ERROR,
    "cancelled": StateIcon("■", "grey", f'{_RING}<path d="M4.2 4.2l7.6 7.6"/>'),
    "lost": StateIcon("✖", "red", _TRIANGLE),
    "skipped": StateIcon("⤼", "yellow", '<path d="M3 4l4 4-4 4M8.5 4l4 4-4 4"/>'),
    "late": _DELAYED,
    # Nodes
    "alive": _OK,
    "suspect": _WARNING,
    "silent": _WARNING,
    "draining": _PAUSED,
    "sleeping": _OK,
    "left": StateIcon("■", "grey", '<path d="M9 3H4v10h5M7 8h6M10.5 5.5L13 8l-2.5 2.5"/>'),
    "dead": _ERROR,
    # Locks
    "healthy": _OK,
    "expires": _DELAYED,
    "stuck": StateIcon("✖", "red", _TRIANGLE),
    # Notifications
    "waiting": _WAITING,
    "sent": _OK,
    "put_off": _DELAYED,
    "given_up": _ERROR,
    # Health checks
    "ok": _OK,
    "warn": _WARNING,
    "bad": _ERROR,
}


def state_icon(state: str) -> StateIcon:
    """Return the icon of a state, or a neutral one if the state is unknown."""
    return STATE_ICONS.get(state, _UNKNOWN)


def format_duration(seconds: float | None) -> str:
    """Format a measured duration in at most two units, or None as a dash.

    >>> [format_duration(seconds) for seconds in (0.04, 12.44, 119, 7500)]
    ['40 ms', '12.4 s', '1 min 59 s', '2 h 5 min']
    """
    if seconds is None:
        return "–"
    if seconds < 0:
        return f"−{format_duration(-seconds)}"
    if round(seconds, 3) < 1:
        return _("%s ms") % round(seconds * 1000)
    if round(seconds, 1) < _MINUTE:
        return _("%s s") % formats.number_format(round(seconds, 1), 1)
    return _two_units(round(seconds))


@in_own_language()
def format_approximate(seconds: float) -> str:
    """Format an age or a remaining time, rounded down.

    >>> [format_approximate(seconds) for seconds in (45.9, 119, 7500, 900_000)]
    ['45 s', '1 min', '2 h 5 min', '10 days']
    """
    if seconds < _MINUTE:
        return _("%s s") % int(seconds)
    if seconds < 2 * _MONTH:
        step = _MINUTE if seconds < _WEEK else _DAY
        return _two_units(int(seconds // step * step))
    if seconds < 2 * _YEAR:
        months = int(seconds // _MONTH)
        return ngettext("%d month", "%d months", months) % months
    years = int(seconds // _YEAR)
    return ngettext("%d year", "%d years", years) % years


def format_relative(at: datetime, now: datetime) -> str:
    """Format a time relative to ``now``: "in 6 min" or "4 min ago"."""
    seconds = (at - now).total_seconds()
    return (_("%s ago") if seconds < 0 else _("in %s")) % format_approximate(abs(seconds))


def _two_units(seconds: int) -> str:
    if seconds >= _DAY:
        days, rest = divmod(seconds // _HOUR, 24)
        major, minor = _("1 day") if days == 1 else _("%s days") % days, _("%s h")
    elif seconds >= _HOUR:
        hours, rest = divmod(seconds // _MINUTE, 60)
        major, minor = _("%s h") % hours, _("%s min")
    else:
        minutes, rest = divmod(seconds, _MINUTE)
        major, minor = _("%s min") % minutes, _("%s s")
    return f"{major} {minor % rest}" if rest else major


def split_command(hint: str) -> tuple[str, str]:
    """Split a hint into its sentence and the shell command that ends it, if any.

    >>> split_command("Run: python manage.py migrate")
    ('Run: ', 'python manage.py migrate')
    """
    match = _COMMAND.search(hint)
    return (hint[: match.start()], match[0]) if match else (hint, "")


def labelled_error(label: object, message: object, *, synonym: object = "") -> str:
    """Put a field's label before its error, so that the field is named once.

    Many errors start with their subject, because they are also shown without a label.

    >>> labelled_error("Time zone", "Time zone 'Mars': unknown.")
    "Time zone 'Mars': unknown."
    >>> labelled_error("cron", "Cron expression: too long.", synonym="cron expression")
    'cron: too long.'
    """
    text = str(message)
    if not label or text.startswith((f"{label}: ", f"{label} ")):
        return text
    subject = rf"(?i)^{re.escape(str(synonym or label))}(: | (?=['\"]))"
    return f"{label}: {re.sub(subject, '', text)}"


def field_error(model: Any, name: str, message: object) -> str:
    """Prefix a model field's error with the field's name, as code and files spell it."""
    titles = (field.verbose_name for field in model._meta.fields if field.name == name)
    return labelled_error(name, message, synonym=next(titles, ""))


def zone_to_name(schedule: Any, words: str) -> str:
    """Return the time zone that a schedule's timing in ``words`` leaves unclear, or ""."""
    zone: str = schedule.timezone
    return "" if zone == settings.TIME_ZONE or zone in words or not schedule.has_timetable else zone


def format_attempt(run: Any) -> str:
    """Return "attempt 3" for the attempt that a run has reached or waits for, unless the first."""
    number = run.attempt + run.is_waiting
    return _("attempt %d") % number if number > 1 else ""


def format_logged_errors(count: int | None) -> str:
    """Return "logged 2 errors", or "" if there are none."""
    return ngettext("logged %d error", "logged %d errors", count) % count if count else ""


def escape_controls(text: str) -> str:
    r"""Return text on one line, with control and bidirectional characters escaped.

    >>> print(escape_controls("a\x1b[31m\u202e\n"))
    a\x1b[31m\u202e\n
    """
    return _CONTROLS.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def escape_json_controls(text: str) -> str:
    """Return JSON text with the same value, and without raw control or bidirectional characters."""
    return _JSON_CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)
