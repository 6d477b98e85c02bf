"""Template tags and filters for times, durations, states, URLs and job data."""

import json
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any
from urllib.parse import urlencode

from django import template
from django.conf import settings
from django.urls import NoReverseMatch
from django.utils import formats
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString, mark_safe
from django.utils.text import capfirst
from django.utils.translation import get_language, get_language_info, pgettext_lazy
from django.utils.translation import gettext as _

from distcron_app.conf.routes import admin_url, page_url, period_query
from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.commands import command_names
from distcron_app.models import Run
from distcron_app.models.zones import zone_or_default
from distcron_app.queries.history.shutdowns import translate_error
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.text.formatting import (
    LATENESS_LABELS,
    STATE_ICONS,
    format_approximate,
    format_attempt,
    format_duration,
    format_logged_errors,
    format_relative,
    labelled_error,
    split_command,
    state_icon,
)
from distcron_app.text.language import page_language, site_language
from distcron_app.timetable.text.phrases import data_size, format_day, group_digits
from distcron_app.workers.output.redraws import apply_redraws
lazy from distcron_app.lifecycle import nodes as node_states
lazy from distcron_app.locks.base import LockInfo
lazy from distcron_app.queries.run_explanations import output, states, tasks, upcoming

register = template.Library()
register.simple_tag(page_language, name="own_language")
register.simple_tag(site_language)

_MINUTE = 60
# Relative times are rounded to this step, because a finer one would change the ETag on every poll.
_STEP_SECONDS = 10
# A time less than this far ahead is shown as "now". A page reads its rows after it reads ``now``,
# so such a time may belong to an event that has already happened.
_READ_SECONDS = 3
# Within this distance, a weekday identifies the date in every time zone.
_NEAR = timedelta(days=5)
_LINE_LENGTH = 88
_PART_ENDS = re.compile(r"(?<=[._/])(?=\w)")

_TRANSLATED_LANGUAGES = ("en", "id")
# Labels of computed states, which have no model choices.
_STATE_LABELS = {
    "silent": pgettext_lazy("state", "unresponsive"),
    **LATENESS_LABELS,
    "blocked": pgettext_lazy("state", "blocked"),
    "pause_ended": pgettext_lazy("state", "pause ended"),
    "elsewhere": pgettext_lazy("state", "other environment"),
    "late": pgettext_lazy("state", "reported late"),
    "over_limit": pgettext_lazy("state", "timeout exceeded"),
    "dropped": pgettext_lazy("state", "runs dropped"),
    "healthy": pgettext_lazy("state", "healthy"),
    "expires": pgettext_lazy("state", "expiring"),
    "stuck": pgettext_lazy("state", "stuck"),
}


@register.simple_tag(takes_context=True)
def instant(
    context: template.Context,
    at: datetime | None,
    zone: str = "",
    full: bool = False,
    brief: bool = False,
    age: bool = True,
    day: str = "",
) -> str:
    """Render a time in ``zone`` (default: the project's), or a dash for None.

    If the user has selected a display zone, the time is shown in that zone, and the tooltip has the
    time in ``zone`` as well as UTC. With ``full``, the text also shows a second time: that in
    ``zone`` if the zones differ, otherwise UTC. ``age`` adds the relative time, and ``brief``
    renders only that. A list passes a date format as ``day``, so that all its times look alike.
    """
    if at is None:
        return format_html('<span class="dc-none">{}</span>', "–")
    schedule_tz, tz, now = (
        zone_or_default(zone),
        zone_or_default(_display_zone(context) or zone),
        context["now"],
    )
    local, utc, distance = _format_local(at, tz, now, day=day), _format_utc(at), relative(at, now)
    secondary = ""
    if full or (zone and tz != schedule_tz):
        second = UTC if tz == schedule_tz else schedule_tz
        is_same_day = at.astimezone(tz).date() == at.astimezone(second).date()
        shown = _format_local(at, second, now, has_day=not is_same_day)
        secondary = "" if local.endswith(shown) else shown
    if brief:
        return _time_element(at, distance, title=" · ".join(filter(None, (local, secondary, utc))))
    title = f"{secondary} · {utc}" if secondary and not full else utc
    parts = [_time_element(at, local, title=title)]
    if secondary and full:
        parts.append(format_html('<span class="dc-utc">{}</span>', secondary))
    if age:
        parts.append(format_html('<span class="dc-relative">{}</span>', distance))
    return SafeString(" ".join(parts))


@register.filter
def day_format(rows: Iterable[Any], now: datetime) -> str:
    """Return the date format for upcoming times: only the weekday, if every ``row.at`` is near."""
    return "D" if all(abs(row.at - now) < _NEAR for row in rows) else "D j M"


@register.simple_tag(takes_context=True)
def timed_rows(context: template.Context, rows: Iterable[Any], zone: str) -> SafeString:
    """Render the duration table's rows; a template loop is too slow for hundreds of them."""
    tz, now = zone_or_default(_display_zone(context) or zone), context["now"]
    due, length, slow = _("Due"), _("Duration"), " · " + _("slow")
    runs = page_url("runs")
    cells = []
    for row in rows:
        run, names = row.run, output.escape_control_characters(row.releases)
        label = "" if run.state == "succeeded" else f" {run.get_state_display()}"
        releases = row.releases and format_html('<span class="dc-sub">▲ {}</span>', names)
        local = _format_local(run.due_at, tz, now)
        at = _time_element(run.due_at, local, title=_format_utc(run.due_at))
        took = duration(run.duration_seconds) + (slow if row.is_slow else "")
        cells.append((f"{runs}{run.pk}/", run.pk, label, releases, due, at, length, took))
    return format_html_join(
        "",
        '<tr><th scope="row"><a href="{}">#{}</a>{}{}</th><td data-label="{}">{}</td>'
        '<td class="dc-number" data-label="{}">{}</td></tr>',
        cells,
    )


@register.simple_tag(takes_context=True)
def clock(context: template.Context) -> str:
    """Render the server clock, which distcron.js keeps ticking."""
    local = context["now"].astimezone(zone_or_default(_display_zone(context)))
    as_if_utc = local.replace(tzinfo=UTC).timestamp() * 1000
    return format_html(
        '<span class="dc-clock"><span data-dc-clock="{}"></span> {}</span>',
        round(as_if_utc),
        _abbreviation(local),
    )


@register.simple_tag
def languages() -> list[tuple[str, str, bool]]:
    """Return ``(code, local name, is_current)`` for each project language with a translation."""
    current = _base_language(get_language() or "")
    available = {_base_language(code): code for code, _name in reversed(settings.LANGUAGES)}
    return [
        (available[family], capfirst(get_language_info(family)["name_local"]), family == current)
        for family in _TRANSLATED_LANGUAGES
        if family in available
    ]


@register.simple_tag
def command(text: str) -> str:
    """Render a shell command with a copy button."""
    return format_html(
        '<span class="dc-copyable"><code class="dc-command">{}</code>'
        '<button type="button" class="dc-copy" data-dc-copy="{}">{}</button></span>',
        text,
        _("Copied"),
        _("Copy"),
    )


@register.filter
def labelled(rows: Sequence[Any], headers: Sequence[Mapping[str, Any]]) -> Sequence[Any]:
    """Add ``data-label`` and ``data-empty`` to the cells of an admin change list.

    On narrow screens, the style sheet hides the table header, so it needs each cell's label. It
    also hides the empty cells.
    """
    texts = [str(header["text"]) for header in headers]
    # The checkbox column has a checkbox instead of a label.
    names = [
        "" if "<input" in text else format_html(' data-label="{}"', capfirst(text))
        for text in texts
    ]
    for row in rows:
        for number, (cell, name) in enumerate(zip(row, names, strict=False)):
            tag = cell.partition(">")[0]
            if name and tag.startswith(("<td", "<th")) and "data-label" not in tag:
                empty = " data-empty" if cell.endswith(">–</td>") else ""
                row[number] = SafeString(f"{cell[:3]}{empty}{name}{cell[3:]}")
    return rows


def relative(at: datetime, now: datetime) -> str:
    """Format a time relative to ``now``, in steps of ten seconds."""
    seconds = (at - now).total_seconds()
    if 0 < seconds < _READ_SECONDS:
        return _("now")
    if abs(seconds) < _STEP_SECONDS:
        return _("just now") if seconds <= 0 else _("in a moment")
    rounded = timedelta(seconds=int(seconds / _STEP_SECONDS) * _STEP_SECONDS)
    return format_relative(now + rounded, now)


duration = register.filter("duration", format_duration)


@register.filter
def signed(number: int) -> str:
    """Return a number with its sign: ``+4``, ``−1,003``, ``0``."""
    sign = "−" if number < 0 else "+" if number else ""
    return f"{sign}{group_digits(abs(number))}"


@register.filter
def percent(share: float) -> str:
    """Format a percentage: ``41.5 %``, or ``41,5%`` in Indonesian."""
    shown = round(share, 1)
    return _("%s %%") % formats.number_format(shown, int(shown % 1 > 0))


@register.simple_tag
def offset(at: datetime | None, start: datetime | None) -> str:
    """Return how long after ``start`` the time ``at`` is, or "" if it is earlier or unknown."""
    if at is None or start is None or at < start:
        return ""
    return f"+{duration((at - start).total_seconds())}"


@register.simple_tag
def state(value: str, label: str = "") -> str:
    """Render a state as a coloured icon and label."""
    return format_html(
        '<span class="dc-state dc-state--{}"><svg class="dc-icon" viewBox="0 0 16 16" '
        'aria-hidden="true" focusable="false">{}</svg>{}</span>',
        value if value in STATE_ICONS else "unknown",
        mark_safe(state_icon(value).svg),  # noqa: S308 - a constant
        label or (node_states.STATE_LABELS | _STATE_LABELS).get(value, value),
    )


@register.simple_tag(takes_context=True)
def next_run(context: template.Context, at: datetime | None, zone: str = "", day: str = "") -> str:
    """Render a predicted time like ``instant``, but without a countdown if maintenance holds it."""
    maintenance = context["membership"].maintenance
    if not (at and maintenance and maintenance.holds(at)):
        return instant(context, at, zone, day=day)
    time = instant(context, at, zone, age=False, day=day)
    return format_html('{} <span class="dc-sub">{}</span>', time, _("Held by maintenance mode."))


@register.simple_tag
def age(milliseconds: int | None) -> str:
    """Format a duration in whole seconds, or a dash if it is unknown."""
    if milliseconds is None:
        return "–"
    seconds = milliseconds // 1000
    return format_approximate(seconds) if seconds < _MINUTE else format_duration(seconds)


@register.simple_tag
def ttl(info: LockInfo | None) -> str:
    """Render a lock's remaining TTL, with a progress bar if the granted TTL is known."""
    if info is None:
        return "–"
    if info.ttl_ms is None:
        return _("no TTL")
    left = math.ceil(info.ttl_ms / 1000)
    granted = info.granted_ms
    if granted is None or granted < info.ttl_ms:
        return _("%s s") % left
    params = {"left": left, "granted": f"{granted / 1000:g}"}
    return format_html(
        '<span class="dc-short">{}</span> '
        '<progress class="dc-progress" max="{}" value="{}" aria-hidden="true"></progress>',
        _("%(left)s s of %(granted)s s") % params,
        granted,
        info.ttl_ms,
    )


@register.simple_tag
def runs_url(**filters: Any) -> str:
    """Return the URL of the filtered run list. ``state`` takes space-separated values."""
    params = {
        name: value.split() if name == "state" else value
        for name, value in filters.items()
        if value not in (None, "")
    }
    query = urlencode(params, doseq=True)
    return f"{page_url('runs')}?{query}" if query else page_url("runs")


@register.simple_tag
def href(allowed: bool, url: str, query: str = "") -> str:
    """Return an ``href`` attribute if ``allowed``. Without one, a link is styled as text."""
    return format_html('href="{}{}"', url, query) if allowed else ""


@register.simple_tag(takes_context=True)
def runs_href(context: Mapping[str, Any], **filters: Any) -> str:
    """Return an ``href`` to the filtered run list if the user may view runs."""
    return href(True, runs_url(**filters)) if context["can"]["view_run"] else ""


@register.simple_tag(takes_context=True)
def page_href(context: Mapping[str, Any], name: str, *args: Any) -> str:
    """Return an ``href`` for the details of a run, which the admin may show without a dashboard."""
    return href(True, page_url(name, *args)) if context["can"]["view_run"] else ""


@register.simple_tag(takes_context=True)
def admin_address(context: Mapping[str, Any], name: str, *args: Any) -> str:
    """Return the URL of the admin view ``name``, preferring an admin site the user can open."""
    return admin_url(name, *args, sites=context.get("admin_sites") or None)


@register.simple_tag
def optional_address(name: str) -> str:
    """Return the URL of a dashboard page, or "" if the project does not route it."""
    try:
        return page_url(name)
    except NoReverseMatch:  # an admin site without the dashboard
        return ""


@register.simple_tag
def alert_test_url(schedule_id: int | None) -> str:
    """Return the page that sends a test alert, or "" if the project does not route it."""
    url = optional_address("test_alert")
    return f"{url}?schedule={schedule_id}" if url and schedule_id else url


@register.simple_tag(takes_context=True)
def admin_form_url(context: Mapping[str, Any], name: str, *args: Any) -> str:
    """Return the URL of an admin form, with a ``?next=`` that leads back to the current page.

    Return "" if the user has no access to the admin.
    """
    url = admin_url(name, *args, sites=context.get("admin_sites", ()))
    return url and f"{url}?{urlencode({'next': context['return_url']}, safe='/')}"


@register.simple_tag
def explain_url(run: Run) -> str:
    """Return the URL of the page that explains what happened at a run's scheduled time.

    Load the run with ``select_related("schedule")`` to avoid a query.
    """
    at = run.scheduled_time.astimezone(UTC).isoformat().replace("+00:00", "Z")
    key = run.schedule.key if run.schedule else ""
    return f"{page_url('explain')}?{urlencode({'schedule': key, 'at': at})}"


@register.filter
def before_at(address: str) -> SafeString:
    """Allow a line break before the "@" of an email address."""
    parts = ((part,) for part in address.split("@"))
    return format_html_join(mark_safe("<wbr>@"), "{}", parts)


@register.filter
def breakable(name: str) -> SafeString:
    """Allow line breaks after the separators of a dotted name."""
    parts = ((part,) for part in _PART_ENDS.split(name))
    joined = format_html_join(mark_safe("<wbr>"), "{}", parts)
    return format_html('<span translate="no">{}</span>', joined)


@register.filter
def unbroken(text: str) -> SafeString:
    """Prevent line breaks after hyphens, and mark up a trailing shell command as code."""
    sentence, command = split_command(text)
    if not command:
        return _protect_hyphens(text)
    return format_html("{}<code>{}</code>", _protect_hyphens(sentence), _protect_hyphens(command))


def _protect_hyphens(text: str) -> SafeString:
    words = (
        format_html('<span class="dc-whole">{}</span>' if "-" in word else "{}", word)
        for word in text.split(" ")
    )
    return SafeString(" ".join(words))


@register.filter
def masked(arguments: Any, job: str | None = None) -> str:
    """Return arguments as indented JSON with secrets masked, or "" if there are none."""
    return as_json(registry.masked_value(arguments, job)) if arguments else ""


@register.filter
def command_line(row: Any) -> str:
    """Return the masked ``manage.py`` line of a schedule or run, or "" for another job."""
    return command_names.command_line(row.job, row.arguments)


@register.filter
def job_name(row: Any) -> str:
    """Return the job of a schedule or run, or ``manage.py NAME`` without the options."""
    return command_names.command_label(row.arguments["command"]) if command_line(row) else row.job


@register.filter
def takes_arguments(schedule: Any) -> bool:
    """Return whether a user can give a schedule's job arguments; True if the job is unknown."""
    if not schedule.workload.allows("run"):
        return False
    try:
        job = registry.get(schedule.job)
    except UnknownJob:
        return True
    return bool(job.parameters) or job.accepts_extra


@register.filter
def call(run: Any) -> str:
    """Format a job and its arguments as a command line or a Python call, with secrets masked."""
    if line := command_line(run):
        return line
    if task := isinstance(run, Run) and tasks.task_call(run):
        function, arguments = task.path, task.arguments
    else:
        shown = registry.masked_arguments(run.arguments or {}, run.job)
        function, arguments = run.job, [f"{name}={value!r}" for name, value in shown.items()]
    text = f"{function}({', '.join(arguments)})"
    if len(text) <= _LINE_LENGTH:
        return text
    return "\n".join([f"{function}(", *(f"    {each}," for each in arguments), ")"])


@register.filter
def as_json(value: Any) -> str:
    """Return indented JSON with control characters escaped."""
    return output.escape_control_characters(
        json.dumps(value, indent=2, ensure_ascii=False, default=str)
    )


register.simple_tag(page_url, name="address")
register.simple_tag(period_query)
register.simple_tag(lambda *args: upcoming.describe_unserved_queue(*args), name="unserved_queue")
register.filter("with_label", lambda error, label: labelled_error(label, error))
register.filter("inert", lambda text: output.escape_control_characters(text))
register.filter("node_label", lambda row: states.node_label(row))
register.filter("node_among", lambda row, rows: states.node_name_among(row, rows))
register.filter("redrawn", apply_redraws)
register.filter("reworded", translate_reason)
register.filter("error_text", translate_error)
register.filter("attempt", format_attempt)
register.filter("logged_errors", format_logged_errors)
register.filter("grouped", group_digits)
register.filter("data_size", data_size)
register.filter("app_frames", lambda text: output.app_frames(text))
register.filter("chain_words", lambda start: states.describe_chain_parent(start))


def _base_language(code: str) -> str:
    """Return the language code without its region."""
    return code.partition("-")[0].lower()


def _display_zone(context: template.Context) -> str:
    """Return the user's display time zone, or "" to use each schedule's own."""
    display = context.get("display")
    return display.zone if display else ""


def _time_element(at: datetime, text: str, *, title: str) -> SafeString:
    iso = at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    # tabindex lets a tap focus the time, which shows the title, without adding a tab stop.
    markup = '<time class="dc-time" tabindex="-1" datetime="{}" title="{}">{}</time>'
    return format_html(markup, iso, title, text)


def _format_utc(at: datetime) -> str:
    return f"{at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def _format_local(
    at: datetime, tz: tzinfo, now: datetime, *, has_day: bool = True, day: str = ""
) -> str:
    local = at.astimezone(tz)
    of_day = f"{local:%H:%M:%S}".removesuffix(":00")
    time = f"{of_day} {_abbreviation(local)}"
    if not has_day:
        return time
    # By default, show the weekday only for future times. Allow a margin, because the page reads
    # ``now`` before its rows, so a past event can be slightly later than ``now``.
    day = day or ("D j M" if (at - now).total_seconds() > _STEP_SECONDS else "j M")
    year = " Y" if "M" in day and now.astimezone(tz).year != local.year else ""
    return f"{format_day(local.date(), day + year)} {time}"


def _abbreviation(local: datetime) -> str:
    name = local.tzname() or ""
    # Some zones, such as America/Sao_Paulo, have only an offset as their abbreviation.
    return f"UTC{name}" if name[:1] in "+-" else name
